"""The client port on real sockets with mutual TLS, used by grpcio, http.client, OpenSSL and our own client."""

import http.client
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IProtocol
from twisted.internet.task import Clock, deferLater
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.support.security.pki import ensure_certificates
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles
from twistedkv.client.transport.connection import GrpcClient, connect
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb import rpc_pb2
from twistedkv.pb.methods import OPEN, Method, StreamingKind
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse, FixedHandler, RequestHead, Route
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext

reactor: Any = trial_reactor
BIG = bytes(range(256)) * 4096  # 1 MiB


class Hello:
    """Responds to every HTTP request."""

    def find(self, head: RequestHead, secure: bool) -> Route:
        """The response contains details of the request."""
        return Route(
            FixedHandler(CompleteResponse(200, NO_FIELDS, b"secure" if secure else b"plain")), NO_FIELDS, 0, None
        )

    def date(self) -> bytes:
        """A fixed date."""
        return b"Thu, 01 Jan 1970 00:00:00 GMT"


class ToyServer:
    """A client port with methods of all four kinds."""

    def __init__(self, context: ServerContext | None) -> None:
        self.peers: list[CallPeer] = []
        self.held: list[Call] = []
        self.on_held: Deferred[None] = Deferred()
        self.port = HTTPPort(reactor, self._grpc, self._http1, WriteBatch(reactor))
        self.number: int = self.port.listen("127.0.0.1", 0, context).getHost().port
        self._table = MethodTable(
            ServerMethod(
                Method(f"/test.Toy/{name}", rpc_pb2.PutRequest, rpc_pb2.PutRequest, access=OPEN, kind=kind), handler
            )
            for name, kind, handler in (
                ("Echo", StreamingKind.UNARY, self.echo),
                ("Hold", StreamingKind.UNARY, self.hold),
                ("Count", StreamingKind.SERVER_STREAM, self.count),
                ("Sum", StreamingKind.CLIENT_STREAM, self.sum),
                ("Chat", StreamingKind.BIDI, self.chat),
                ("Flood", StreamingKind.SERVER_STREAM, self.flood),
                ("Probe", StreamingKind.BIDI, self.hold),
            )
        )

    def _grpc(self, peer: CallPeer) -> GrpcServerConnection:
        return GrpcServerConnection(self._table, peer, HTTP2Limits(), 4 << 20, self._failed)

    def _failed(self, error: BaseException, path: str) -> None:
        raise AssertionError(path) from error

    def _http1(self, peer: CallPeer) -> IProtocol:
        return HTTP1Server(reactor, Hello(), self.port.write_batch).connection(peer)

    def echo(self, call: Call) -> None:
        self.peers.append(call.peer)
        call.reply(call.message)

    def hold(self, call: Call) -> None:
        call.on_message = lambda message: None
        self.held.append(call)
        self.on_held.callback(None)

    def count(self, call: Call) -> None:
        for number in range(int(call.message)):
            call.send(b"%d" % number)
        call.finish()

    def sum(self, call: Call) -> None:
        numbers: list[int] = []
        call.on_message = lambda message: numbers.append(int(message))
        call.on_half_close = lambda: call.reply(b"%d" % sum(numbers))

    def chat(self, call: Call) -> None:
        call.on_message = lambda message: call.send(message.upper())
        call.on_half_close = call.finish

    def flood(self, call: Call) -> None:
        call.send(BIG)
        call.finish()


class ClientPortCase(TestCase):
    made: CertificateFiles

    def setUp(self) -> None:
        self.made = ensure_certificates(self.mktemp())
        self.clock = Clock()  # of the certificates' reload only
        pair = self.made.server
        config = TLSConfig(str(pair.certificate), str(pair.key), str(self.made.ca.certificate))
        self.server = ToyServer(ServerContext(config, self.clock))
        self.addCleanup(self.server.port.stop, 0.5)

    def in_grpcio(self, work: Callable[[grpc.Channel], Any], pair: KeyPairFiles) -> Deferred[Any]:
        """Run ``work`` in a thread, with a channel of grpcio."""
        files = (self.made.ca.certificate, pair.key, pair.certificate)
        credentials = grpc.ssl_channel_credentials(*(each.read_bytes() for each in files))

        def run() -> Any:
            with grpc.secure_channel(f"localhost:{self.server.number}", credentials) as channel:
                return work(channel)

        return deferToThread(run)

    def in_socket(self, work: Callable[[ssl.SSLSocket], Any], context: ssl.SSLContext) -> Deferred[Any]:
        """Run ``work`` in a thread, with a TLS connection of OpenSSL."""

        def run() -> Any:
            with (
                socket.create_connection(("127.0.0.1", self.server.number), HANG_S) as plain,
                context.wrap_socket(plain, server_hostname="localhost") as secure,
            ):
                return work(secure)

        return deferToThread(run)

    def openssl(self, pair: KeyPairFiles | None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=str(self.made.ca.certificate))
        if pair is not None:
            context.load_cert_chain(pair.certificate, pair.key)
        return context

    def our_client(self) -> Deferred[GrpcClient]:
        pair = self.made.client
        config = TLSConfig(str(pair.certificate), str(pair.key), str(self.made.ca.certificate))
        return connect(
            reactor, Endpoint.parse(f"https://localhost:{self.server.number}"), ClientContext(config, self.clock)
        )


def echo(channel: grpc.Channel) -> bytes:
    reply: bytes = channel.unary_unary("/test.Toy/Echo")(b"hello", timeout=HANG_S)
    return reply


def refusal(channel: grpc.Channel) -> grpc.StatusCode:
    try:
        channel.unary_unary("/test.Toy/Echo")(b"", timeout=HANG_S)
    except grpc.RpcError as error:
        code: grpc.StatusCode = error.code()
        return code
    raise AssertionError("the call was served")


class GrpcioTests(ClientPortCase):
    async def test_all_four_kinds(self) -> None:
        """grpcio makes all kinds of calls over mutual TLS, and the server identifies the client by its certificate."""

        def work(channel: grpc.Channel) -> tuple[Any, ...]:
            chat = channel.stream_stream("/test.Toy/Chat")(iter([b"a", b"b"]), timeout=HANG_S)
            return (
                echo(channel),
                list(channel.unary_stream("/test.Toy/Count")(b"100", timeout=HANG_S)),
                channel.stream_unary("/test.Toy/Sum")((b"%d" % n for n in range(100)), timeout=HANG_S),
                list(chat),
            )

        echoed, counted, added, chatted = await self.in_grpcio(work, self.made.client)
        self.assertEqual((echoed, added, chatted), (b"hello", b"4950", [b"A", b"B"]))
        self.assertEqual(counted, [b"%d" % n for n in range(100)])
        self.assertEqual(self.server.peers[0].common_name, "twistedkv-client")

    async def test_megabytes_both_ways(self) -> None:
        """Messages larger than all windows and buffers arrive complete."""

        def work(channel: grpc.Channel) -> bool:
            echo = channel.unary_unary("/test.Toy/Echo")
            return all(echo(BIG, timeout=HANG_S) == BIG for _ in range(5))

        self.assertTrue(await self.in_grpcio(work, self.made.client))

    async def test_rotation(self) -> None:
        """New certificate files apply to new connections. Existing connections continue with the old ones."""
        client = await self.our_client()
        other = ensure_certificates(self.mktemp())
        for name in ("server.crt", "server.key", "ca.crt"):
            Path(other.ca.certificate.parent, name).replace(Path(self.made.ca.certificate.parent, name))
        self.clock.advance(1)
        self.assertEqual(await self.in_grpcio(echo, other.client), b"hello")
        self.assertEqual(await self.in_grpcio(refusal, self.made.client), grpc.StatusCode.UNAVAILABLE)
        self.assertEqual(await client.unary("/test.Toy/Echo", b"still here"), b"still here")
        await client.close()

    async def test_graceful_stop(self) -> None:
        """When the server stops, a call in progress is completed, and later calls are refused."""

        def work(channel: grpc.Channel) -> Any:
            return channel.unary_unary("/test.Toy/Hold")(b"", timeout=HANG_S)

        call = self.in_grpcio(work, self.made.client)
        await self.server.on_held
        stopped = self.server.port.stop(HANG_S)
        await deferLater(reactor, 0, lambda: None)
        self.server.held[0].reply(b"the last answer")
        self.assertEqual(await call, b"the last answer")
        await stopped
        code = await self.in_grpcio(refusal, self.made.client)
        self.assertEqual(code, grpc.StatusCode.UNAVAILABLE)


class SocketTests(ClientPortCase):
    async def test_http1(self) -> None:
        """HTTP/1.1 clients can use the same port, and send several requests on one connection."""
        context = self.openssl(self.made.client)

        def work() -> list[bytes]:
            connection = http.client.HTTPSConnection("localhost", self.server.number, context=context, timeout=HANG_S)
            answers = []
            for _ in range(3):
                connection.request("GET", "/health")
                answers.append(connection.getresponse().read())
            connection.close()
            return answers

        self.assertEqual(await deferToThread(work), [b"secure"] * 3)

    async def test_alpn(self) -> None:
        """The server chooses HTTP/2 if the client offers it, and HTTP/1.1 otherwise."""
        chosen = []
        for offer in (["http/1.1", "h2"], ["http/1.1"]):
            context = self.openssl(self.made.client)
            context.set_alpn_protocols(offer)
            chosen.append(await self.in_socket(lambda secure: secure.selected_alpn_protocol(), context))
        self.assertEqual(chosen, ["h2", "http/1.1"])

    async def test_garbage_is_refused(self) -> None:
        """Bytes of an unknown protocol get a 400, as from etcd, and the server continues."""

        def work(secure: ssl.SSLSocket) -> bytes:
            secure.sendall(b"SSH-2.0-OpenSSH_9.2\r\n")
            return secure.recv(100)

        self.assertIn(b" 400 ", await self.in_socket(work, self.openssl(self.made.client)))
        self.assertEqual(await self.in_grpcio(echo, self.made.client), b"hello")

    async def test_plaintext_on_a_tls_port_is_closed(self) -> None:
        """A client that does not use TLS is rejected."""

        def work() -> bytes:
            with socket.create_connection(("127.0.0.1", self.server.number), HANG_S) as plain:
                plain.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                return b"".join(iter(lambda: plain.recv(4096), b""))

        self.assertNotIn(b"HTTP", await deferToThread(work))

    async def test_old_tls_is_refused(self) -> None:
        """A client that only supports TLS 1.1 receives an alert about the protocol version."""
        context = self.openssl(self.made.client)
        context.set_ciphers("ALL:@SECLEVEL=0")
        context.minimum_version, context.maximum_version = ssl.TLSVersion.TLSv1, ssl.TLSVersion.TLSv1_1
        error = await self.assertFailure(self.in_socket(lambda secure: None, context), ssl.SSLError)
        self.assertIn("ALERT_PROTOCOL_VERSION", str(error))

    async def test_refusal_says_why(self) -> None:
        """A client without a certificate receives an alert that says so."""
        reading = self.in_socket(lambda secure: secure.recv(1), self.openssl(None))
        error = await self.assertFailure(reading, ssl.SSLError)
        self.assertIn("CERTIFICATE_REQUIRED", str(error))


class OurClientTests(ClientPortCase):
    async def test_many_calls_at_once(self) -> None:
        """Our own client gets a thousand responses on one connection."""
        client = await self.our_client()
        messages = [b"%d" % number for number in range(1000)]
        replies = await gatherResults([client.unary("/test.Toy/Echo", message) for message in messages])
        self.assertEqual(replies, messages)
        await client.close()

    async def test_client_that_does_not_read(self) -> None:
        """If a client does not read, the server's streams are paused, and no data is lost."""
        client = await self.our_client()
        streams = 14  # below the connection's window, above what the sockets buffer
        received: list[int] = []
        ends: list[Deferred[int]] = []
        client.transport.pauseProducing()
        for _ in range(streams):
            ended: Deferred[int] = Deferred()
            ends.append(ended)
            stream = client.open_stream(
                "/test.Toy/Flood",
                lambda message: received.append(len(message)),
                lambda code, text, ended=ended: ended.callback(code),  # type: ignore[misc]
            )
            stream.send(b"go")
            stream.half_close()
        client.open_stream("/test.Toy/Probe", received.append, lambda code, text: None)  # type: ignore[arg-type]
        await self.server.on_held
        probe = self.server.held[0]
        while probe.writable:  # the socket still takes something
            await deferLater(reactor, 0, lambda: None)
        room: Deferred[None] = Deferred()
        probe.on_writable = lambda: room.called or room.callback(None)
        client.transport.resumeProducing()
        self.assertEqual(await gatherResults(ends), [0] * streams)
        self.assertEqual(received, [len(BIG)] * streams)
        await room
        await client.close()
