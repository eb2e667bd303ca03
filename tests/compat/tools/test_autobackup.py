"""etcd restores the backups that a member writes by itself."""

import subprocess

from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import Etcd37Process, TwistedkvProcess
from tests.support.servers.launchers.production import ENCRYPTION
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest


class AutoBackupTests(ServerCase):
    not_preset = (ENCRYPTION,)

    def test_restore(self) -> None:
        """etcdutl restores a backup, and etcd then has its keys."""
        backups = self.directory / "backups"
        backups.mkdir()
        (ours,) = self.start(TwistedkvProcess, options=(f"--backup-dir={backups}", "--backup-every=1s"), plaintext=True)
        revision = self.client(ours).call(PutRequest(key=b"k", value=b"v")).message.header.revision
        until("the value is in a backup", lambda: any(backups.glob(f"*-r{revision}-*.db")))
        ours.stop()
        etcd = Etcd37Process(self.directory / "etcd")
        self.addCleanup(etcd.kill9)
        restore = [etcd_binary("etcdutl", V3_7), "snapshot", "restore", max(backups.glob("*.db")), "--name", etcd.name]
        places = [f"--initial-cluster={etcd.name}={etcd.peer_url}", f"--initial-advertise-peer-urls={etcd.peer_url}"]
        done = subprocess.run(
            [*restore, *places, "--data-dir", etcd.directory / "data"], capture_output=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        etcd.start()
        self.assertEqual([each.value for each in self.client(etcd).call(RangeRequest(key=b"k")).message.kvs], [b"v"])
