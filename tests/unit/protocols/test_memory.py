"""The limits for all connections of a port together, with the real protocols on a simulated network."""

from collections.abc import Callable
from functools import partial
from itertools import count

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cgroup import FakeCgroup
from tests.support.protocols.fakes import Recorder, Wire
from twistedkv.config.memory import MemoryLimit
from twistedkv.protocols import memory, requestturns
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
    """Answers ``/N`` with N bytes, and ``/never`` not at all. The test answers ``/later``."""

    def __init__(self) -> None:
        self.writers: list[ResponseWriter] = []

    def date(self) -> bytes:
        return b""

    def find(self, head: RequestHead, secure: bool) -> Route:
        return Route(
            SizedResponder(head.target[1:], self.writers),
            NO_FIELDS,
            10 * LIMIT_BYTES,
            lambda _: CompleteResponse(413, NO_FIELDS, b""),
        )


class SizedResponder:
    def __init__(self, size: str, writers: list[ResponseWriter]) -> None:
        self._size = size
        self._writers = writers

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        if self._size == "later":
            self._writers.append(writer)
        elif self._size != "never":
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


class PortCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(memory, "MAX_REQUEST_MEMORY_BYTES", LIMIT_BYTES)
        self.patch(memory, "MAX_STALLED_BYTES", LIMIT_BYTES)
        self.reactor = MemoryReactorClock()
        write_batch = WriteBatch(self.reactor)
        self.site, self.limits = SizedSite(), HTTP2Limits()
        http1 = HTTP1Server(self.reactor, self.site, write_batch)
        self.port = HTTPPort(self.reactor, self.open_http2, http1.connection, write_batch)
        self.port.listen("127.0.0.1", 0, None)
        ((_, self.factory, _, _),) = self.reactor.tcpServers
        self.wires: list[Wire] = []
        self.clients: list[Recorder] = []

    def open_http2(self, peer: CallPeer) -> GrpcServerConnection:
        return GrpcServerConnection(MethodTable([]), peer, self.limits, LIMIT_BYTES, self.fail, site=self.site)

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


class MemoryTests(PortCase):
    def test_requests(self) -> None:
        """If no call can be refused, the connection with the most is closed, and not the one that reaches the limit."""
        for request in (http1_incomplete, h2_calls):
            with self.subTest(request.__name__):
                self.setUp()
                for size_bytes in (200_000, 500_000, 200_000):
                    self.connect(request(size_bytes))
                self.assertEqual(self.closed(), [False, False, False])
                self.connect(request(200_000))
                self.assertEqual(self.closed(), [False, True, False, False])
                self.assertApproximates(self.port.request_memory.size_bytes, 600_000, 20_000)
                self.assertEqual(self.port.limits.counts, {"open_requests": 1})

    def test_incomplete_calls_are_refused(self) -> None:
        """Those of the connection with the most, which stays open."""
        for size_bytes in (200_000, 500_000, 200_000, 200_000):
            self.connect(h2_incomplete(size_bytes))
        self.assertEqual(self.closed(), 4 * [False])
        self.assertEqual([each.held_bytes for each in self.port.connections()], [200_000, 0, 200_000, 200_000])
        self.assertEqual(self.port.limits.counts, {"open_requests": 1})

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

    def test_many_large_responses_may_not(self) -> None:
        self.limits = HTTP2Limits(unsent_bytes=LIMIT_BYTES)
        self.connect(H2_OPENING + b"".join(h2_head("/later", 2 * number + 1) for number in range(10)))
        for writer in self.site.writers:
            writer.respond(CompleteResponse(200, NO_FIELDS, bytes(LIMIT_BYTES)))
        self.wait(2 * STALLED_CHECKS)
        self.assertEqual((self.closed(), self.port.limits.counts), ([True], {"unread_responses": 1}))

    def test_connections_share_the_room_for_responses(self) -> None:
        """One that is alone has all of it."""
        self.patch(memory, "SHARED_RESPONSE_BYTES", LIMIT_BYTES)
        self.setUp()
        built_bytes = []
        for _ in range(4):
            self.site.writers.clear()
            wire = self.connect(H2_OPENING)
            wire.server.room = LIMIT_BYTES
            wire.client.write(b"".join(h2_head("/later", 2 * number + 1) for number in range(60)))
            wire.pump()
            built_bytes.append([])
            for writer in self.site.writers:
                writer.when_room(50_000, partial(built_bytes[-1].append, 50_000))
            self.wait(1)
        self.assertEqual(list(map(sum, built_bytes)), [1_000_000, 500_000, 350_000, 250_000])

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
        self.assertEqual(self.port.limits.counts, {"connections": 1})
        wire.client.abortConnection()
        wire.pump()
        self.assertIsNotNone(self.factory.buildProtocol(None))


class CgroupTests(PortCase):
    """Requests may have 4 MB, and at least 500 kB while the cgroup is nearly full."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(memory, "MAX_REQUEST_MEMORY_BYTES", 32 * LIMIT_BYTES)
        self.patch(memory, "_MEASURED_EVERY_BYTES", 1)
        self.cgroup = FakeCgroup(256 << 20)
        self.port.request_memory = memory.RequestMemory(self.cgroup.limit)

    def held(self) -> list[int]:
        return [each.held_bytes for each in self.port.connections()]

    def test_calls_are_refused_only_without_the_reserve(self) -> None:
        """As many as make up for what is lacking, beginning with the largest connection."""
        self.cgroup.free_bytes = memory.RESERVE_BYTES
        for size_bytes in (300_000, 900_000, 300_000):
            self.connect(h2_incomplete(size_bytes))
        self.assertEqual(self.held(), [300_000, 900_000, 300_000])
        self.cgroup.free_bytes -= 1
        self.connect(h2_incomplete(130_000))
        self.assertEqual((self.held(), self.closed()), ([300_000, 0, 300_000, 130_000], 4 * [False]))

    def test_full_cgroup(self) -> None:
        """A large request is still served, and no connection is closed."""
        self.cgroup.free_bytes = 0
        self.connect(h2_incomplete(400_000))
        self.assertEqual(self.held(), [400_000])
        self.connect(h2_incomplete(200_000))
        self.assertEqual(self.held(), [0, 200_000])
        for _ in range(2):
            self.connect(http1_incomplete(600_000))
        self.assertEqual(self.closed(), 4 * [False])


class TurnTests(PortCase):
    """Two connections are read at a time, once the requests exceed 300 kB."""

    def setUp(self) -> None:
        self.patch(requestturns, "PAUSE_BYTES", 300_000)
        self.patch(requestturns, "TURNS", 2)
        super().setUp()
        self.port.request_memory = memory.RequestMemory()
        self.port.request_memory._limit_bytes = 100 * LIMIT_BYTES

    def upload(self, path: bytes = b"/0") -> Wire:
        wire = self.connect(http1_incomplete(LIMIT_BYTES).replace(b"/0", path, 1) + b"!")
        wire.server.room = LIMIT_BYTES
        return wire

    def run_for(self, seconds: float) -> None:
        for _ in range(round(seconds / requestturns.CHECK_S)):
            self.reactor.advance(requestturns.CHECK_S)
            self.closed()

    def answered(self) -> list[bool]:
        return [b" 200 " in client.received for client in self.clients]

    def test_uploads_wait_in_their_sockets(self) -> None:
        for _ in range(10):
            self.upload()
        self.assertLess(sum(each.request_bytes for each in self.port.connections()), 3 * LIMIT_BYTES)
        self.run_for(1)
        self.assertEqual((self.answered(), self.closed()), (10 * [True], 10 * [False]))
        self.assertEqual(self.port.request_turns.size_bytes, 0)

    def test_fewer_turns_under_a_memory_limit(self) -> None:
        """At an eighth of the limit for full buffers, 32 turns become four."""
        self.patch(requestturns, "TURNS", 32)
        self.patch(requestturns, "PAUSE_BYTES", 8 * 300_000)
        self.port.request_turns = requestturns.RequestTurns(self.reactor, MemoryLimit(256 << 20, "cgroup"))
        for _ in range(10):
            self.upload()
        before = self.answered().count(True)
        self.run_for(requestturns.CHECK_S)
        self.assertEqual(self.answered().count(True) - before, 4)

    def test_uploads_wait_for_a_slow_member(self) -> None:
        """Meanwhile no client counts as stalled, and small requests are served."""
        for _ in range(10):
            self.upload(b"/later")
        self.connect(http1_request(1)).server.room = LIMIT_BYTES
        self.run_for(requestturns.STALLED_S + 1)
        self.assertLess(len(self.site.writers), 7)
        self.assertEqual((self.answered()[-1], self.closed()), (True, 11 * [False]))

    def test_stalled_uploads_delay_others_only_briefly(self) -> None:
        """They are closed only while the memory is short."""
        for request in (http1_incomplete, h2_incomplete):
            with self.subTest(request.__name__):
                self.setUp()
                self.connect(request(250_000))
                self.run_for(2 * requestturns.STALLED_S)
                self.assertEqual(self.closed(), [False])
                for _ in range(5):
                    self.connect(request(500_000))
                self.upload()
                self.run_for(1)
                self.assertTrue(self.answered()[-1])
                self.run_for(requestturns.STALLED_S)
                self.assertEqual(self.closed(), 6 * [True] + [False])
                self.assertEqual(self.port.limits.counts, {"incomplete_requests": 6})

    def test_other_frames_are_no_progress(self) -> None:
        wire = self.connect(h2_incomplete(500_000))
        for _ in range(round(requestturns.STALLED_S) + 2):
            wire.client.write(3 * frames.frame(0x77, 0, 0, bytes(10_000)))
            self.run_for(1)
        self.assertEqual(self.closed(), [True])

    def test_slow_senders_do_not_delay_others(self) -> None:
        """They make enough progress to stay connected, and there are so many that their turns take seconds."""
        slow = [self.connect(http1_incomplete(LIMIT_BYTES)[:150_000]) for _ in range(60)]
        for step in range(20):
            for wire in slow:
                wire.client.write(bytes(5_000))
            if step == 19:
                self.upload()
            self.run_for(0.5)
        self.assertEqual((self.answered()[-1], any(self.closed())), (True, False))
