"""A channel finds a server that responds, however many others are dead and however short its timeout is."""

from itertools import product

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.client import Client
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.errors import Code, KVError, NotServingError, RPCError
from twistedkv.pb.methods import AUTHENTICATE, PUT, RANGE
from twistedkv.pb.rpc_pb2 import AuthenticateResponse, PutRequest, RangeRequest, WatchCreateRequest
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.rpc import ServerMethod

HEALTHY = 99
TIMEOUTS_S = (0.2, 2.0, 5.0)


class DeadServerTests(MemoryClusterCase):
    def put(self, channel):
        return self.begin(channel.unary(PUT, PutRequest(key=b"k")))

    def after(self, seconds, call):
        """The call after that time. If it is still running, it is cancelled, as by a caller's own timeout."""
        self.cluster.advance(seconds)
        call.cancel()
        return call

    def connected_to_all(self, dead, **options):
        """A channel that uses the first server and has idle connections to the others, when all but the last die."""
        self.cluster.silent.clear()
        channel = self.channel(*dead, HEALTHY, **options)
        self.cluster.silent |= {*dead[1:], HEALTHY}
        first = Deferred.fromCoroutine(channel.unary(RANGE, RangeRequest(key=b"k")))
        first.cancel()
        self.failureResultOf(first)
        self.successResultOf(self.put(channel))
        self.cluster.silent.clear()
        self.cluster.pump()
        self.assertEqual(self.cluster.accepted[-1], HEALTHY)
        self.cluster.silent |= set(dead)
        return channel

    def test_first_write_succeeds_despite_dead_servers(self):
        """Even the first write succeeds, whether the dead servers drop packets or accept connections and hang."""
        kinds = (self.cluster.dropping, self.cluster.silent)
        for kind, count, timeout_s in product(kinds, (1, 2, 10), TIMEOUTS_S):
            kind.update(range(1, count + 1))
            channel = self.channel(*range(1, count + 1), HEALTHY, timeout_s=timeout_s)
            self.successResultOf(self.after(min(timeout_s, 0.3), self.put(channel)))
            kind.clear()

    def test_caller_with_a_shorter_timeout(self):
        """The search continues after a call was cancelled, so that the next one succeeds."""
        self.cluster.dropping |= set(range(1, 11))
        channel = self.channel(*range(1, 11), HEALTHY)
        self.failureResultOf(self.after(0.05, self.put(channel)))
        self.successResultOf(self.after(0.05, self.put(channel)))

    def test_dead_connections_fail_only_one_call(self):
        """When connected servers die, one call fails and names its server.

        No later call is sent on another dead connection.
        """
        for timeout_s in TIMEOUTS_S:
            channel = self.connected_to_all([1, 2, 3], timeout_s=timeout_s)
            text = str(self.failureResultOf(self.after(timeout_s + 0.05, self.put(channel)), KVError).value)
            self.assertEqual([port for port in (1, 2, 3, HEALTHY) if f"127.0.0.1:{port}" in text], [1])
            for call in [self.put(channel) for _ in range(3)]:
                self.successResultOf(self.after(0.05, call))

    def test_death_while_callers_cancel(self):
        """A call or a watch that is cancelled before any answer makes the next call check the server first."""
        for begin in (self.put, lambda channel: self.begin(Client.over(channel).watch("k").__aenter__())):
            channel = self.connected_to_all([1, 2, 3])
            self.failureResultOf(self.after(0.1, begin(channel)))
            self.successResultOf(self.after(0.1, self.put(channel)))

    def test_cancelling_keeps_a_healthy_server(self):
        """Calls that are cancelled again and again cost neither the connection nor the server."""
        self.cluster.replace(ServerMethod(RANGE, lambda call: None))
        channel = self.channel(1, 2)
        for _ in range(20):
            self.failureResultOf(self.after(0.1, self.begin(channel.unary(RANGE, RangeRequest(key=b"k")))))
        self.successResultOf(self.put(channel))
        self.assertEqual(self.cluster.accepted, [1])

    def test_all_are_dead(self):
        """The call ends at its timeout with an error that names all servers, and none of them has got the write."""
        written = []
        self.cluster.replace(ServerMethod(PUT, written.append))
        self.cluster.dropping.add(1)
        self.cluster.silent.add(2)
        self.cluster.down.add(3)
        for timeout_s in TIMEOUTS_S:
            call = self.after(timeout_s + 0.05, self.put(self.channel(1, 2, 3, timeout_s=timeout_s)))
            text = str(self.failureResultOf(call, ConnectError).value)
            for port in (1, 2, 3):
                self.assertIn(f"127.0.0.1:{port}", text)
        self.cluster.silent.clear()
        self.cluster.pump()
        self.assertEqual(written, [])

    def test_standby_that_takes_over(self):
        """While a dead server is still being tried, the one that has refused the call is asked again."""
        is_serving = []
        self.cluster.replace(
            ServerMethod(PUT, lambda call: call.reply(b"") if is_serving else call.fail(NotServingError()))
        )
        self.cluster.dropping.add(1)
        call = self.put(self.channel(1, 2, timeout_s=2.0))
        self.cluster.advance(1.0)
        is_serving.append(True)
        self.successResultOf(self.after(0.9, call))

    def test_login_that_outlasts_the_timeout(self):
        """Concurrent calls share one login, which continues after their timeout."""
        logins = []
        self.cluster.replace(ServerMethod(AUTHENTICATE, logins.append))
        self.cluster.silent.add(1)
        channel = self.channel(1, 2, user="ada", password="secret", timeout_s=0.2)
        calls = [self.put(channel), self.put(channel)]
        self.cluster.advance(0.25)
        for call in calls:
            self.failureResultOf(call, KVError)
        (login,) = logins
        login.reply(AuthenticateResponse(token="token").SerializeToString())
        self.successResultOf(self.after(0.1, self.put(channel)))

    def test_new_watch(self):
        """A watch that a dead server does not confirm is created on another one."""
        channel = self.connected_to_all([1, 2], timeout_s=0.2)
        with Watcher(channel, WatchCreateRequest(key=b"k")) as watcher:
            self.assertTrue(self.successResultOf(self.after(0.5, self.begin(anext(watcher)))).created)

    def test_running_watch(self):
        """After a call has found the server dead, a watch moves on without waiting for pings."""
        channel = self.channel(1, 2, timeout_s=0.2)
        with Watcher(channel, WatchCreateRequest(key=b"k")) as watcher:
            self.run_now(anext(watcher))
            change = self.begin(anext(watcher))
            self.cluster.silent.add(1)
            self.failureResultOf(self.after(0.25, self.put(channel)), KVError)
            self.successResultOf(self.after(0.1, self.put(channel)))
            self.assertTrue(self.successResultOf(self.after(3.0, change)).events)

    def test_lease(self):
        """A lease is renewed in time, although ten servers have died."""
        lease = Client.over(self.connected_to_all(range(1, 11))).lease(3)
        dead, self.cluster.silent = self.cluster.silent, set()
        self.run_now(lease.grant())
        self.cluster.silent = dead
        self.cluster.advance(10.0)
        self.assertTrue(lease.is_alive)
        self.run_now(lease.revoke())

    def test_closed_during_the_search(self):
        """Closing the channel ends the call, and leaves no attempt to connect behind."""
        self.cluster.silent |= {1, 2, 3}
        channel = self.channel(1, 2, 3)
        call = self.put(channel)
        self.run_now(channel.close())
        self.failureResultOf(call, KVError)


class GoawayTests(MemoryClusterCase):
    """The server closes a connection with a GOAWAY that has an error code."""

    def setUp(self):
        super().setUp()
        self.goaway = frames.goaway(101, frames.ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")

    def assertHasReason(self, call, kind):
        error = self.failureResultOf(call, kind).value
        self.assertEqual(error.code, Code.UNAVAILABLE)
        self.assertRegex(str(error), "ENHANCE_YOUR_CALM.*too_many_pings")

    def test_write_fails_with_the_reason(self):
        self.cluster.replace(ServerMethod(PUT, lambda call: None))
        call = self.begin(self.channel().unary(PUT, PutRequest(key=b"k")))
        self.cluster.send(1, self.goaway)
        self.cluster.disconnect(1)
        self.assertHasReason(call, RPCError)

    def test_new_connection_fails_with_the_reason(self):
        self.cluster.silent.add(1)
        call = self.begin(self.channel(wait_for_ready=False).unary(PUT, PutRequest(key=b"k")))
        self.cluster.send(1, frames.settings(()) + self.goaway)
        self.assertHasReason(call, ConnectError)
