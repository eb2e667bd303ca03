"""The limits for all connections of a port together, with the real protocols on a simulated network."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import Recorder, Wire
from twistedkv.protocols import memory
from twistedkv.protocols import port as port_module
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse, RequestHead, ResponseWriter, Route
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.hpack import encode_block
from twistedkv.protocols.http2.limits import CALL_BYTES, HTTP2Limits
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.memory import CHECK_INTERVAL_S, STALLED_CHECKS
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import CallPeer, MethodTable
from twistedkv.protocols.sockets.writebatch import WriteBatch

LIMIT_BYTES = 1_000_000
H2_OPENING = frames.PREFACE + frames.settings([])


class SizedSite:
    """Answers ``/N`` with N bytes, and ``/never`` not at all."""

    def date(self) -> bytes:
        return b""

    def find(self, head: RequestHead, secure: bool) -> Route:
        return Route(
            SizedResponder(head.target[1:]),
            NO_FIELDS,
            10 * LIMIT_BYTES,
            lambda _: CompleteResponse(413, NO_FIELDS, b""),
        )


class SizedResponder:
    def __init__(self, size: str) -> None:
        self._size = size

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        if self._size != "never":
            writer.respond(CompleteResponse(200, NO_FIELDS, bytes(int(self._size))))


def h2_head(path: str, stream_id: int = 1, flags: int = frames.END_STREAM) -> bytes:
    fields = ((b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"x"), (b":path", path.encode()))
    return frames.frame(frames.HEADERS, frames.END_HEADERS | flags, stream_id, encode_block(fields))


def h2_request(size_bytes: int) -> bytes:
    return H2_OPENING + h2_head(f"/{size_bytes}")


def h2_incomplete(size_bytes: int) -> bytes:
    return H2_OPENING + h2_head("/0", flags=0) + frames.frame(frames.DATA, 0, 1, bytes(10_000)) * (size_bytes // 10_000)


def h2_calls(size_bytes: int) -> bytes:
    return H2_OPENING + b"".join(h2_head("/never", 2 * number + 1) for number in range(size_bytes // CALL_BYTES))


def http1_request(size_bytes: int) -> bytes:
    return b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % size_bytes


def http1_incomplete(size_bytes: int) -> bytes:
    return b"POST /0 HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (size_bytes + 1) + bytes(size_bytes)


class MemoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(memory, "MAX_REQUEST_MEMORY_BYTES", LIMIT_BYTES)
        self.patch(memory, "MAX_STALLED_BYTES", LIMIT_BYTES)
        self.reactor = MemoryReactorClock()
        write_batch = WriteBatch(self.reactor)
        http1 = HTTP1Server(self.reactor, SizedSite(), write_batch)
        self.port = HTTPPort(self.reactor, self.open_http2, http1.connection, write_batch)
        self.port.listen("127.0.0.1", 0, None)
        ((_, self.factory, _, _),) = self.reactor.tcpServers
        self.wires: list[Wire] = []
        self.clients: list[Recorder] = []

    def open_http2(self, peer: CallPeer) -> GrpcServerConnection:
        return GrpcServerConnection(MethodTable([]), peer, HTTP2Limits(), LIMIT_BYTES, self.fail, site=SizedSite())

    def connect(self, data: bytes) -> Wire:
        """A client that sends ``data``, and reads nothing."""
        self.clients.append(Recorder())
        wire = Wire(self.reactor, self.clients[-1], self.factory.buildProtocol(None), 65536)
        self.wires.append(wire)
        wire.server.room = 0
        wire.client.write(data)
        wire.pump()
        return wire

    def closed(self) -> list[bool]:
        for wire in self.wires:
            wire.pump()
        return [bool(client.lost) for client in self.clients]

    def wait(self, checks: int, meanwhile: Callable[[], None] = lambda: None) -> None:
        for _ in range(checks):
            meanwhile()
            self.closed()
            self.reactor.advance(CHECK_INTERVAL_S)

    def test_requests(self) -> None:
        """The connection with the most is closed, and not the one that reaches the limit."""
        for request in (http1_incomplete, h2_incomplete, h2_calls):
            with self.subTest(request.__name__):
                self.setUp()
                for size_bytes in (200_000, 500_000, 200_000):
                    self.connect(request(size_bytes))
                self.assertEqual(self.closed(), [False, False, False])
                self.connect(request(200_000))
                self.assertEqual(self.closed(), [False, True, False, False])
                self.assertApproximates(self.port.request_memory.size_bytes, 600_000, 20_000)

    def test_completed_requests_do_not_count(self) -> None:
        """Completed requests do not count towards the limit, although their connections stay open."""
        for _ in range(5):
            wire = self.connect(http1_incomplete(500_000))
            wire.client.write(b"!")
            wire.pump()
        self.assertEqual(self.closed(), 5 * [False])

    def test_largest_stalled_clients_are_closed(self) -> None:
        """The stalled clients with the most unread data are closed, until the others fit the limit."""
        for request in (http1_request, h2_request):
            with self.subTest(request.__name__):
                self.setUp()
                for size_bytes in (400_000, 900_000, 400_000, 800_000):
                    self.connect(request(size_bytes))
                self.wait(STALLED_CHECKS)
                self.assertEqual(self.closed(), 4 * [False])
                self.wait(1)
                self.assertEqual(self.closed(), [False, True, False, True])

    def test_one_large_response_may_exceed_the_limit(self) -> None:
        """A single large response may exceed the limit."""
        self.connect(http1_request(3 * LIMIT_BYTES))
        self.wait(2 * STALLED_CHECKS)
        self.assertEqual(self.closed(), [False])

    def test_clients_that_read_slowly_stay_connected(self) -> None:
        """The connections of clients that read slowly are not closed."""

        def read() -> None:
            for wire in self.wires:
                wire.server.room = 200_000

        for _ in range(3):
            self.connect(http1_request(3 * LIMIT_BYTES))
        self.wait(3 * STALLED_CHECKS, read)
        self.assertEqual(self.closed(), 3 * [False])
        self.assertLess(len(self.clients[0].received), 2 * LIMIT_BYTES)

    def test_clients_that_keep_up_stay_connected(self) -> None:
        """Clients that read as much as they ask for are not closed, although their backlog does not become smaller."""
        stream_ids = count(3, 2)

        def read_and_ask() -> None:
            stream_id = next(stream_ids)
            credit = b"".join(frames.window_update(each, 20_000) for each in (0, 1))
            for wire in self.wires:
                wire.server.room = 200_000
                wire.client.write(credit + h2_head("/30000", stream_id))

        for _ in range(3):
            self.connect(h2_request(LIMIT_BYTES))
        self.wait(3 * STALLED_CHECKS, read_and_ask)
        self.assertEqual(self.closed(), 3 * [False])

    def test_number_of_connections(self) -> None:
        """A further connection is not accepted, until another one is closed."""
        self.patch(port_module, "MAX_CONNECTIONS", 1)
        wire = self.connect(http1_request(0))
        self.assertIsNone(self.factory.buildProtocol(None))
        wire.client.abortConnection()
        wire.pump()
        self.assertIsNotNone(self.factory.buildProtocol(None))
