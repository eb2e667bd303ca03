"""`storage import` takes the data directory of an etcd member into PostgreSQL."""

from tests.postgresql.membercase import DisklessProcess, LogInStorageCase
from tests.support.etcd import V3_7
from tests.support.servers.launchers.processes import EtcdProcess


class ImportTests(LogInStorageCase):
    def test_etcd(self) -> None:
        """The data of an etcd member, with its log, is imported into the database."""
        etcd, member = self.directory / "etcd", DisklessProcess(self.directory / "member", options=self.options())
        source = EtcdProcess(etcd)
        source.version = V3_7
        self.addCleanup(source.kill9)
        self.addCleanup(member.kill9)
        source.start()
        self.put(source, b"key", b"value")
        identity = self.member_id(source)
        source.kill9()
        data = str(member.directory / "data")
        self.run_command("storage", "import", str(etcd / "data"), data, "--log-in-storage", "--storage", self.url())
        member.start()
        self.assertEqual((self.member_id(member), self.get(member, b"key")), (identity, [b"value"]))
