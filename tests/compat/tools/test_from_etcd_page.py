"""The commands in ``docs/from-etcd.md`` work."""

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase
from tests.support.servers.launchers.processes import EtcdProcess
from twistedkv.pb.rpc_pb2 import PutRequest


class FromEtcdPageTests(DocumentationCase):
    def test_import(self) -> None:
        """A member starts with the data of a stopped etcd."""
        (etcd,) = self.start(EtcdProcess)
        self.client(etcd).call(PutRequest(key=b"greeting", value=b"hello"))
        etcd.stop()
        (self.directory / "var" / "lib" / "etcd").symlink_to(etcd.directory / "data")
        self.run_page((ROOT / "docs" / "from-etcd.md").read_text())
        self.run_block(Block("", "console", "$ tkv get greeting\ngreeting\nhello\n"))
