"""A connection that stays silent is given up, so that work resumes soon after an outage."""

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.client import Client
from twistedkv.errors import KVError
from twistedkv.pb.methods import RANGE
from twistedkv.protocols.rpc import ServerMethod


class SilenceTests(MemoryClusterCase):
    def connections_after_timeout(self, kv: Client) -> int:
        failing = self.begin(kv.get("k"))
        self.cluster.advance(kv.channel.timeout_s + 0.2)
        self.failureResultOf(failing, KVError)
        self.cluster.silent.clear()
        self.run_now(kv.put("k", "v"))
        return len(self.cluster.accepted)

    def test_call(self) -> None:
        """The call after one that has met only silence gets a new connection."""
        kv = Client.over(self.channel())
        self.run_now(kv.get("k"))
        self.cluster.silent.add(1)
        self.assertEqual(self.connections_after_timeout(kv), 2)

    def test_slow_call(self) -> None:
        """A connection stays if only one call is slow, while others are answered."""
        self.cluster.replace(ServerMethod(RANGE, lambda call: None))
        kv = Client.over(self.channel())
        self.cluster.reactor.callLater(4, kv.put, "k", "v")
        self.assertEqual(self.connections_after_timeout(kv), 1)

    def test_lease(self) -> None:
        """A lease survives a connection that has died silently, although the client knows only one server."""
        lease = Client.over(self.channel()).lease(10)
        self.run_now(lease.grant())
        self.cluster.silent.add(1)
        self.cluster.advance(7)
        self.assertEqual(len(self.cluster.accepted), 2)
        self.cluster.silent.clear()
        self.cluster.advance(10)
        self.assertTrue(lease.is_alive)
        self.run_now(lease.revoke())
