"""The switch that gives the members of all tests the features of a production cluster."""

from tests.support.security.encryption import MARKER, files_with
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LIST_QUOTAS
from twistedkv.pb.v3lock_pb2 import LockRequest


class SwitchTests(ServerCase):
    def test_all_features_are_on(self) -> None:
        self.patch(production, "features", production.ALL)
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        client = self.client(member := cluster.members[1])
        for request in (pb.PutRequest(key=b"k", value=MARKER), LockRequest(name=b"job")):
            self.assertEqual(client.call(request).code, 0)
        self.assertTrue(client.call(pb.AuthStatusRequest()).message.enabled)
        self.assertEqual(len(LIST_QUOTAS.decode(client.call_raw(LIST_QUOTAS.path, b"")[2]).quotas), 2)
        until("the lock is in the audit log", lambda: bool(files_with(member.directory, b"Lock/Lock")))
        until("there is a backup", lambda: any(cluster.directory.glob("production-backups/*.db")))
        for each in cluster.members:
            each.stop()
        self.assertEqual(files_with(cluster.directory, MARKER), [])
