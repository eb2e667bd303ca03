"""Galera nodes that leave their cluster, and clusters that only seem to be one."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import Server, galera, run
from tests.support.storage.primaries import fails
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Batch, DatabaseUnavailableError
from twistedkv.storage.contract import put


def _url(*nodes: Server) -> str:
    return f"mysql://root@{','.join(f'127.0.0.1:{node.port}' for node in nodes)}/kv"


class GaleraRoleTests(SynchronousTestCase):
    def setUp(self) -> None:
        cluster = galera(2)
        self.first, self.second = cluster.__enter__()
        self.addCleanup(cluster.__exit__, None, None, None)
        run(self.first.url, "CREATE DATABASE kv")
        until("both nodes can be used", lambda: not fails(lambda: self.opened(self.second).close()))

    def opened(self, *nodes: Server) -> Any:
        backend = open_backend(_url(*nodes))
        self.addCleanup(backend.close)
        backend.open()
        return backend

    def test_unsafe_node(self) -> None:
        """The member leaves a node that stops replicating or ignores a split, and goes on with a healthy one."""
        backend = self.opened(self.first, self.second)
        run(self.first.url, "SET GLOBAL wsrep_provider_options = 'pc.ignore_sb=true'")
        self.assertRaises(DatabaseUnavailableError, backend.size)
        backend.write(Batch([put(1, b"a")]))
        run(self.first.url, "SET GLOBAL wsrep_provider_options = 'pc.ignore_sb=false'")
        run(self.second.url, "SET GLOBAL wsrep_on = OFF")
        self.assertRaises(DatabaseUnavailableError, backend.size)
        backend.write(Batch([put(2, b"b")]))
        self.assertEqual(run(_url(self.first), "SELECT COUNT(*) FROM revisions"), [(2,)])

    def test_separate_clusters(self) -> None:
        """A node that is bootstrapped by itself keeps the cluster's UUID, but counts as a second primary."""
        backend = self.opened(self.first, self.second)
        self.second.process.terminate()
        self.second.process.wait()
        state = self.second.data / "grastate.dat"
        state.write_text(state.read_text().replace("safe_to_bootstrap: 0", "safe_to_bootstrap: 1"))
        self.second.settings = [*self.second.settings, "--wsrep-cluster-address=gcomm://", "--wsrep-new-cluster"]
        self.second.start()
        until("it is noticed", lambda: not fails(backend.size) and backend.has_several_primaries())
        backend.write(Batch([put(1, b"a")]))
        self.assertIn(
            "writable", str(self.assertRaises(DatabaseUnavailableError, self.opened, self.second, self.first))
        )
        self.opened(self.second)  # a rival, when the row has stood still there
        until("the rival is noticed", lambda: fails(backend.size))
