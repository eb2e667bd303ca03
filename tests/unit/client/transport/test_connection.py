"""Tests of the Twisted gRPC client with a real client port, connected in memory."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionAborted, ConnectionRefusedError
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import FakeSocket, Wire, record_http1
from tests.support.security.pki import ensure_certificates
from twistedkv.client.transport.connection import CALL_TIMEOUT_S, GrpcClient, connect
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import Code, EmptyKeyError, RPCError
from twistedkv.pb import rpc_pb2
from twistedkv.pb.methods import OPEN, Method, StreamingKind
from twistedkv.protocols.grpc.client import MessageLimits
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext

ECHO, WAIT, FAIL, CHAT = "/test.Toy/Echo", "/test.Toy/Wait", "/test.Toy/Fail", "/test.Toy/Chat"


class ClientTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.waiting: list[Call] = []
        table = MethodTable(
            ServerMethod(Method(path, rpc_pb2.PutRequest, rpc_pb2.PutRequest, access=OPEN, kind=kind), handler)
            for path, kind, handler in (
                (ECHO, StreamingKind.UNARY, lambda call: call.reply(call.message)),
                (WAIT, StreamingKind.UNARY, self.waiting.append),
                (FAIL, StreamingKind.UNARY, lambda call: call.fail(EmptyKeyError())),
                (CHAT, StreamingKind.BIDI, self.chat),
            )
        )

        def make_grpc(peer: CallPeer) -> GrpcServerConnection:
            return GrpcServerConnection(table, peer, HTTP2Limits(), 1 << 20, self.failed)

        self.port = HTTPPort(self.reactor, make_grpc, record_http1, WriteBatch(self.reactor))

    def failed(self, error: BaseException, path: str) -> None:
        raise AssertionError(path) from error

    def chat(self, call: Call) -> None:
        call.on_message = lambda message: call.send(message.upper())
        call.on_half_close = call.finish

    def connected(self, context: ClientContext | None = None, server: ServerContext | None = None) -> tuple[Any, Wire]:
        client = connect(self.reactor, Endpoint.parse("127.0.0.1:2379", context is not None), context)
        host, port, factory, _, _ = self.reactor.tcpClients[-1]
        self.assertEqual((host, port), ("127.0.0.1", 2379))
        wire = Wire(self.reactor, factory.buildProtocol(None), self.port.build(server))
        wire.pump()
        return client, wire

    def plain(self) -> tuple[GrpcClient, Wire]:
        client, wire = self.connected()
        return self.successResultOf(client), wire

    def pumped(self, wire: Wire, reply: Deferred[bytes]) -> Deferred[bytes]:
        wire.pump()
        return reply

    def assertRefusal(self, reply: Deferred[bytes], code: Code, text: str) -> None:
        error = self.failureResultOf(reply, RPCError).value
        self.assertEqual((error.code, error.text), (code, text))

    def test_unary_call(self) -> None:
        """A call fires with the reply and leaves no delayed calls."""
        client, wire = self.plain()
        self.assertEqual(self.successResultOf(self.pumped(wire, client.unary(ECHO, b"hello"))), b"hello")
        self.port.stop()
        wire.pump()
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_timeout_is_sent_in_whole_milliseconds(self) -> None:
        """Calls with almost the same time left have the same headers, which the server parses only once."""
        client, wire = self.plain()
        for timeout_s in (4.99991, 4.99997):
            self.pumped(wire, client.unary(WAIT, b"", timeout_s))
        first, second = self.waiting
        self.assertIs(first.head, second.head)
        self.assertEqual(first.head.timeout_s, 5.0)

    def test_refusal_is_an_error(self) -> None:
        """An error status fails the call with the server's code and text."""
        client, wire = self.plain()
        refused = self.pumped(wire, client.unary(FAIL, b""))
        self.assertRefusal(refused, Code.INVALID_ARGUMENT, "etcdserver: key is not provided")

    def test_silence_is_an_error(self) -> None:
        """A call without a response ends after its timeout, also on the server."""
        client, wire = self.plain()
        reply = self.pumped(wire, client.unary(WAIT, b""))
        self.assertNoResult(reply)
        self.reactor.advance(CALL_TIMEOUT_S)
        wire.pump()
        self.assertEqual(self.failureResultOf(reply, RPCError).value.code, Code.DEADLINE_EXCEEDED)
        self.assertTrue(self.waiting[0].done)

    def test_cancelled_call_is_cancelled_at_the_server(self) -> None:
        """Cancelling the Deferred cancels the call on the server."""
        client, wire = self.plain()
        reply = self.pumped(wire, client.unary(WAIT, b""))
        reply.cancel()
        wire.pump()
        self.failureResultOf(reply, CancelledError)
        self.assertTrue(self.waiting[0].done)

    def test_lost_connection_fails_calls(self) -> None:
        """When the connection is lost, calls in progress fail, and later ones fail immediately."""
        client, wire = self.plain()
        reply = self.pumped(wire, client.unary(WAIT, b""))
        lost = client.when_lost()
        wire.server.abortConnection()
        wire.pump()
        self.successResultOf(lost)
        self.assertRefusal(reply, Code.UNAVAILABLE, "transport is closing")
        self.assertRefusal(client.unary(ECHO, b""), Code.UNAVAILABLE, "transport is closing")
        self.successResultOf(client.when_lost())

    def test_calls_of_one_turn_leave_together(self) -> None:
        """The calls of one reactor turn are sent as soon as there are 16, and the rest at the end of the turn."""
        client, wire = self.plain()
        before = wire.client.sends
        replies = [client.unary(ECHO, b"%d" % number) for number in range(20)]
        self.assertEqual(wire.client.sends, before + 1)
        self.reactor.advance(0)
        self.assertEqual(wire.client.sends, before + 2)
        wire.pump()
        self.assertEqual([self.successResultOf(reply) for reply in replies], [b"%d" % number for number in range(20)])

    def test_calls_from_callbacks(self) -> None:
        """Calls that are made, and sent, while responses are being read get their own responses."""
        client, wire = self.plain()
        messages = [b"%d" % number for number in range(50)]
        replies = [client.unary(ECHO, message) for message in messages]
        for reply in replies * 3:
            reply.addCallback(lambda message: client.unary(ECHO, message + b"+"))
        wire.pump()
        self.assertEqual([self.successResultOf(reply) for reply in replies], [each + b"+++" for each in messages])

    def test_ended_calls_leave_no_timers(self) -> None:
        """A call's timer ends with its response, its error or its cancellation, and also if it is never sent."""
        client, wire = self.plain()
        replies = [client.unary(path, b"", 77) for path in (ECHO, FAIL, WAIT)]
        replies.append(client.unary(ECHO, b"large", 77, limits=MessageLimits(request_bytes=1)))
        timers = [call for call in self.reactor.getDelayedCalls() if call.getTime() == 77]
        self.assertEqual(len(timers), 3)
        wire.pump()
        for reply in replies:
            reply.addErrback(lambda _: None).cancel()
        self.assertEqual([timer for timer in timers if timer.active()], [])

    def test_stream(self) -> None:
        """A stream has messages in both directions and ends with a status."""
        client, wire = self.plain()
        messages: list[bytes] = []
        ends: list[tuple[int, str]] = []
        stream = client.open_stream(CHAT, messages.append, lambda code, text: ends.append((code, text)))
        stream.send(b"a")
        stream.send(b"b")
        wire.pump()
        self.assertEqual((messages, ends), ([b"A", b"B"], []))
        stream.half_close()
        wire.pump()
        self.assertEqual(ends, [(0, "")])

    def test_big_message_waits_for_the_server(self) -> None:
        """A message larger than the socket's buffer is sent completely."""
        client, wire = self.plain()
        wire.client.room = 10_000
        data = bytes(range(256)) * 2000
        reply = self.pumped(wire, client.unary(ECHO, data))
        wire.client.room = 1 << 40
        wire.pump()
        self.assertEqual(self.successResultOf(reply), data)

    def test_close(self) -> None:
        """Closing the client also closes the server's connection."""
        client, wire = self.plain()
        closed = client.close()
        wire.pump()
        self.successResultOf(closed)
        self.assertFalse(wire.server.connected)

    def test_server_that_stops_takes_no_more_calls(self) -> None:
        """When the server shuts down, calls in progress complete before the connection closes."""
        client, wire = self.plain()
        reply = self.pumped(wire, client.unary(WAIT, b""))
        stopped = self.port.stop()
        wire.pump()
        self.assertNoResult(stopped)
        self.waiting[0].reply(b"late")
        wire.pump()
        self.assertEqual(self.successResultOf(reply), b"late")
        self.successResultOf(stopped)
        self.successResultOf(client.when_lost())

    def test_server_stops_although_a_client_ignores_it(self) -> None:
        """A client that ignores the shutdown is disconnected after one second."""
        _, wire = self.plain()
        stopped = self.port.stop()
        wire.client.stopReading()
        self.reactor.pump([0.3] * 5)
        wire.pump()
        self.successResultOf(stopped)

    def test_mutual_tls(self) -> None:
        """With mutual TLS, the server knows the name in the client's certificate."""
        made = ensure_certificates(self.mktemp())
        ca = str(made.ca.certificate)
        server = ServerContext(TLSConfig(str(made.server.certificate), str(made.server.key), ca), self.reactor)
        context = ClientContext(TLSConfig(str(made.client.certificate), str(made.client.key), ca), self.reactor)
        connecting, wire = self.connected(context, server)
        client: GrpcClient = self.successResultOf(connecting)
        self.pumped(wire, client.unary(WAIT, b""))
        self.assertEqual(self.waiting[0].peer.common_name, "twistedkv-client")
        self.waiting[0].reply(b"known")
        wire.pump()

    def test_failed_handshake_fails_the_connection(self) -> None:
        """Connecting to an untrusted server fails."""
        made, other = ensure_certificates(self.mktemp()), ensure_certificates(self.mktemp())
        server = ServerContext(TLSConfig(str(made.server.certificate), str(made.server.key)), self.reactor)
        context = ClientContext(TLSConfig(trusted_ca_file=str(other.ca.certificate)), self.reactor)
        connecting, _ = self.connected(context, server)
        self.assertIn("CERTIFICATE_VERIFY_FAILED", str(self.failureResultOf(connecting).value))

    def test_server_that_hangs(self) -> None:
        """If the machine accepts the connection, but the server does not answer, the client gives up."""
        made = ensure_certificates(self.mktemp())
        context = ClientContext(TLSConfig(trusted_ca_file=str(made.ca.certificate)), self.reactor)
        connecting = connect(self.reactor, Endpoint.parse("https://127.0.0.1:2379"), context, timeout_s=2)
        FakeSocket(self.reactor, self.reactor.tcpClients[-1][2].buildProtocol(None)).connect()
        self.reactor.pump([1, 1, 0])
        self.failureResultOf(connecting, ConnectionAborted)

    def test_refused_connection(self) -> None:
        """Connecting to a closed port fails."""
        connecting = connect(self.reactor, Endpoint.parse("[::1]:2379"), None)
        _, _, factory, _, _ = self.reactor.tcpClients[-1]
        factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.failureResultOf(connecting, ConnectionRefusedError)

    def test_connecting_can_be_cancelled(self) -> None:
        """Cancelling during the handshake closes the connection."""
        made = ensure_certificates(self.mktemp())
        context = ClientContext(TLSConfig(trusted_ca_file=str(made.ca.certificate)), self.reactor)
        connecting = connect(self.reactor, Endpoint.parse("127.0.0.1:2379", context is not None), context)
        socket = FakeSocket(self.reactor, self.reactor.tcpClients[-1][2].buildProtocol(None))
        socket.connect()
        connecting.cancel()
        self.reactor.advance(0)
        self.failureResultOf(connecting, CancelledError)
        self.assertFalse(socket.connected)
        self.assertEqual(self.reactor.getDelayedCalls(), [])
