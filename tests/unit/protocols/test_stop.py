"""What a client's open calls get when a port stops. Some clients give up if the connection is merely lost."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.errors import StoppedError
from twistedkv.pb.methods import (
    AUTHENTICATE,
    LEASE_KEEP_ALIVE,
    LOCK,
    OBSERVE,
    PUT,
    SNAPSHOT,
    WATCH,
    Method,
    StreamingKind,
)
from twistedkv.protocols.handover import MAX_HANDOVER_S
from twistedkv.protocols.port import STOP_TIMEOUT_S, AcceptedConnection
from twistedkv.protocols.rpc import Call, ServerMethod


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
        """The client has dialed the member's own URL, so a new connection would not reach another member."""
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


class HandoverTests(MemoryClusterCase):
    """The client knows only the address of a load balancer."""

    def setUp(self) -> None:
        super().setUp()
        self.held: list[Call] = []
        for method in (WATCH, LEASE_KEEP_ALIVE, OBSERVE, LOCK, SNAPSHOT):
            self.cluster.replace(ServerMethod(method, self.held.append))
        self.client = self.channel()

    def open(self, method: Method[Any, Any] = WATCH) -> Deferred[Any]:
        """Start a stream, and return its first response."""
        stream = self.run_now(self.client.stream(method))
        stream.send(method.request())
        if method.kind is StreamingKind.SERVER_STREAM:
            stream.half_close()
        return self.begin(anext(stream))

    def connections(self) -> list[AcceptedConnection]:
        self.cluster.pump()
        return self.cluster._ports[1].connections()

    def test_ends_the_connection_of_each_endless_call(self) -> None:
        """The next call needs a new connection, for which a load balancer can choose another member."""
        for method in (WATCH, LEASE_KEEP_ALIVE, OBSERVE):
            response = self.open(method)
            (connection,) = self.connections()
            self.assertEqual((connection.has_endless_call, connection.authority), (True, b"127.0.0.1:1"))
            connection.end_endless_calls(close=True)
            self.assertEqual(self.connections(), [])
            self.failureResultOf(response, StoppedError)
        self.assertEqual(self.cluster.accepted, [1, 1, 1])

    def test_a_client_that_comes_back_is_served_until_the_stop(self) -> None:
        first = self.open()
        self.connections()[0].end_endless_calls(close=True)
        self.cluster.pump()
        self.failureResultOf(first, StoppedError)
        second = self.open()
        self.cluster.advance(MAX_HANDOVER_S)
        self.run_now(self.client.unary(PUT, PUT.request(key=b"a")))
        self.assertNoResult(second)
        self.cluster.shut_down(1)
        self.failureResultOf(second, StoppedError)

    def test_other_calls_finish_on_the_old_connection(self) -> None:
        """That includes a download, and a write that crosses the GOAWAY. The connection closes after the last one."""
        locking, download, watch = self.begin(self.client.unary(LOCK, LOCK.request())), self.open(SNAPSHOT), self.open()
        (connection,) = self.connections()
        connection.end_endless_calls(close=True)
        self.run_now(self.client.unary(PUT, PUT.request(key=b"a")))
        self.failureResultOf(watch, StoppedError)
        self.cluster.advance(2 * STOP_TIMEOUT_S)
        self.held[0].reply(b"")
        self.held[1].send(b"")
        self.held[1].finish()
        self.assertEqual((self.connections(), self.cluster.accepted), ([], [1]))
        self.successResultOf(locking)
        self.successResultOf(download)

    def test_a_client_that_does_not_answer_is_not_waited_for(self) -> None:
        watch = self.open()
        (connection,) = self.connections()
        self.cluster.silent.add(1)
        connection.end_endless_calls(close=True)
        self.cluster.advance(MAX_HANDOVER_S)
        self.assertTrue(connection._grpc.closing)
        self.cluster.silent.clear()
        self.cluster.pump()
        self.failureResultOf(watch, StoppedError)

    def test_a_connection_without_an_endless_call_stays(self) -> None:
        """Its watch may have ended since the handover began."""
        self.run_now(self.client.unary(PUT, PUT.request(key=b"a")))
        (connection,) = self.connections()
        self.assertFalse(connection.has_endless_call)
        connection.end_endless_calls(close=True)
        self.assertEqual(self.connections(), [connection])

    def test_a_write_whose_login_crosses_the_goaway_uses_a_new_connection(self) -> None:
        logins: list[Call] = []
        self.cluster.replace(ServerMethod(AUTHENTICATE, logins.append))
        self.cluster.replace(ServerMethod(PUT, lambda call: call.reply(b"")))
        put = self.begin(self.channel(user="ada", password="secret").unary(PUT, PUT.request(key=b"a")))
        self.connections()[0].go_away()
        self.cluster.pump()
        logins[0].reply(AUTHENTICATE.response(token="t").SerializeToString())
        self.cluster.advance(1)
        self.successResultOf(put)
        self.assertEqual(self.cluster.accepted, [1, 1])
