"""What a client's open calls get when a port stops. Some clients give up if the connection is merely lost."""

from __future__ import annotations

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.errors import StoppedError
from twistedkv.pb.methods import LEASE_KEEP_ALIVE, LOCK, OBSERVE, WATCH, StreamingKind
from twistedkv.protocols.port import STOP_TIMEOUT_S
from twistedkv.protocols.rpc import ServerMethod


class StopTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        for method in (WATCH, LEASE_KEEP_ALIVE, OBSERVE, LOCK):
            self.cluster.replace(ServerMethod(method, lambda _: None))

    def test_endless_calls(self) -> None:
        """Watches, keepalives and observers are told at once that the server has stopped."""
        channel, responses = self.channel(), []
        for method in (WATCH, LEASE_KEEP_ALIVE, OBSERVE):
            stream = self.run_now(channel.stream(method))
            stream.send(method.request())
            if method.kind is StreamingKind.SERVER_STREAM:
                stream.half_close()
            responses.append(self.begin(anext(stream)))
        self.cluster.shut_down(1)
        for each in responses:
            self.failureResultOf(each, StoppedError)

    def test_a_handover_ends_only_endless_calls_and_lets_them_return(self) -> None:
        channel = self.channel()
        locking = self.begin(channel.unary(LOCK, LOCK.request()))
        (connection,) = self.cluster._ports[1].connections()
        for _ in range(2):
            self.assertFalse(connection.has_endless_call)
            stream = self.run_now(channel.stream(WATCH))
            stream.send(WATCH.request())
            response = self.begin(anext(stream))
            self.assertTrue(connection.has_endless_call)
            connection.end_endless_calls()
            self.cluster.pump()
            self.failureResultOf(response, StoppedError)
        self.assertNoResult(locking)
        locking.cancel()
        self.failureResultOf(locking)

    def test_other_calls_may_finish_until_the_timeout(self) -> None:
        """Calls other than streams may finish, and are told that the server has stopped when the time is over."""
        locking = self.begin(self.channel().unary(LOCK, LOCK.request()))
        self.cluster.shut_down(1)
        self.assertNoResult(locking)
        self.cluster.advance(STOP_TIMEOUT_S)
        self.failureResultOf(locking, StoppedError)
