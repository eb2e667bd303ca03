"""The limits for all connections of a port together, with the real protocols on a simulated network."""

import os
import resource
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import FakeSocket, Recorder, Wire
from twistedkv.config.memory import MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.protocols import memory, requestturns
from twistedkv.protocols import port as port_module
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse, RequestHead, ResponseWriter, Route
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.hpack import encode_block
from twistedkv.protocols.http2.limits import CALL_BYTES, HTTP2Limits
from twistedkv.protocols.httpserver import REFUSAL_DELAY_S, HTTP1Server
from twistedkv.protocols.memory import CHECK_INTERVAL_S, STALLED_CHECKS
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import CallPeer, MethodTable
from twistedkv.protocols.sockets.descriptors import has_spare_descriptor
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


def h2_head(path: str, stream_id: int = 1, flags: int = frames.END_STREAM, length: int = 0) -> bytes:
    fields = ((b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"x"), (b":path", path.encode()))
    if length:
        fields += ((b"content-length", b"%d" % length),)
    return frames.frame(frames.HEADERS, frames.END_HEADERS | flags, stream_id, encode_block(fields))


def h2_request(size_bytes: int) -> bytes:
    return H2_OPENING + h2_head(f"/{size_bytes}")


def h2_data(size_bytes: int) -> bytes:
    return frames.frame(frames.DATA, 0, 1, bytes(10_000)) * (size_bytes // 10_000)


def h2_incomplete(size_bytes: int) -> bytes:
    return H2_OPENING + h2_head("/0", flags=0) + h2_data(size_bytes)


def h2_calls(size_bytes: int) -> bytes:
    return H2_OPENING + b"".join(h2_head("/never", 2 * number + 1) for number in range(size_bytes // CALL_BYTES))


def window_of(client: Recorder) -> int:
    """The window in the first SETTINGS."""
    size = int.from_bytes(client.received[:3])
    return dict(frames.parse_settings(bytes(client.received[9 : 9 + size])))[frames.INITIAL_WINDOW_SIZE]


def http1_request(size_bytes: int) -> bytes:
    return b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % size_bytes


def http1_incomplete(size_bytes: int) -> bytes:
    return b"POST /0 HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (size_bytes + 1) + bytes(size_bytes)


class PortCase(SynchronousTestCase):
    memory_limit = MemoryLimit()
    request_limit_bytes = LIMIT_BYTES

    def setUp(self) -> None:
        self.patch(requestturns, "MAX_REQUEST_MEMORY_BYTES", self.request_limit_bytes)
        self.patch(memory, "MAX_STALLED_BYTES", LIMIT_BYTES)
        self.account = MemoryAccount(self.memory_limit)
        self.reactor = MemoryReactorClock()
        write_batch = WriteBatch(self.reactor)
        self.site, self.limits = SizedSite(), HTTP2Limits()
        http1 = HTTP1Server(self.reactor, self.site, write_batch)
        self.port = HTTPPort(self.reactor, self.open_http2, http1.connection, write_batch, account=self.account)
        self.port.listen("127.0.0.1", 0, None)
        ((_, self.factory, _, _),) = self.reactor.tcpServers
        self.wires: list[Wire] = []
        self.clients: list[Recorder] = []
        self.patch(port_module, "has_input", self.has_input)

    def has_input(self, socket: FakeSocket) -> bool:
        return any(wire.client.wire for wire in self.wires if wire.server is socket)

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

    def held(self) -> list[int]:
        return [each.measure_requests().held for each in self.port.connections()]

    def send(self, wire: Wire, data: bytes) -> None:
        """Send more, and read from now on."""
        wire.server.room = LIMIT_BYTES
        wire.client.write(data)
        wire.pump()

    def wait(self, checks: int, meanwhile: Callable[[], None] = lambda: None) -> None:
        for _ in range(checks):
            meanwhile()
            self.closed()
            self.reactor.advance(CHECK_INTERVAL_S)


class ActivityTests(PortCase):
    """What a port tells those who hold memory for the calls of a connection."""

    def listen(self, request: bytes):
        """A client that does not read, its connection, and what remained unsent at each notification."""
        wire, seen = self.connect(request), []
        connection = self.port.connections()[-1]
        connection.sender.listeners[self] = lambda: seen.append(connection.blocked_bytes)
        return wire, connection, seen

    def test_a_client_reads_again(self) -> None:
        wire, connection, seen = self.listen(http1_request(900_000))
        self.wait(1)
        self.assertEqual(seen, [])
        before_bytes, wire.server.room = connection.sent_bytes, 1 << 30
        self.wait(1)
        self.assertGreater(connection.sent_bytes, before_bytes)
        self.assertNotEqual(seen, [])

    def test_a_connection_ends(self) -> None:
        for request in (http1_request, h2_request):
            wire, connection, seen = self.listen(request(900_000))
            connection.abort()
            wire.pump()
            self.assertEqual(seen[-1:], [0])

    def test_many_calls_end_over_several_turns(self) -> None:
        wire, connection, _ = self.listen(h2_calls(300 * CALL_BYTES))
        slicer = self.port.write_batch.slicer
        slicer.budget_s, slicer.pause_s = 0, 0.5
        connection.abort()
        wire.pump()
        self.assertGreater(connection.sender.dropped_calls, 0)
        self.wait(5)
        self.assertEqual(connection.sender.dropped_calls, 0)


class MemoryTests(PortCase):
    def test_incomplete_requests_are_refused(self) -> None:
        """Those of the connection with the most, which stays open, and not the one that reaches the limit."""
        for request in (http1_incomplete, h2_incomplete):
            with self.subTest(request.__name__):
                self.setUp()
                for size_bytes in (200_000, 500_000, 200_000, 200_000):
                    self.connect(request(size_bytes))
                self.assertEqual((self.held(), self.closed()), ([200_000, 0, 200_000, 200_000], 4 * [False]))
                self.assertEqual(self.port.limits.counts, {"open_requests": 1})

    def test_a_refused_upload_gets_its_response_at_its_end(self) -> None:
        wire = self.connect(http1_incomplete(2 * LIMIT_BYTES))
        self.send(wire, b"!")
        self.reactor.advance(REFUSAL_DELAY_S)
        self.closed()
        self.assertIn(b" 429 ", self.clients[0].received)

    def test_small_incomplete_requests_add_up(self) -> None:
        head = b"GET /0 HTTP/1.1\r\nHost: " + 10_000 * b"x"
        for request in (http1_incomplete(10_000), h2_incomplete(10_000), head):
            with self.subTest(request[:10]):
                self.setUp()
                for _ in range(150):
                    self.connect(request)
                self.assertApproximates(sum(self.held()), 0.75 * LIMIT_BYTES, 0.25 * LIMIT_BYTES)

    def test_calls_leave_room_for_others(self) -> None:
        """Calls that have begun cannot be refused, so new ones are."""
        for _ in range(2):
            wire = self.connect(H2_OPENING)
            for number in range(LIMIT_BYTES // CALL_BYTES):
                self.send(wire, h2_head("/never", 2 * number + 1))
        first, second = (each.measure_requests().calls for each in self.port.connections())
        self.assertApproximates(first, LIMIT_BYTES * 3 // 4, CALL_BYTES)
        self.assertApproximates(second, LIMIT_BYTES * 3 // 16, CALL_BYTES)
        self.assertEqual(self.closed(), [False, False])

    def test_only_the_first_connections_get_a_wide_window(self) -> None:
        self.port.wide_windows = 1
        for _ in range(2):
            self.send(self.connect(H2_OPENING), b"")
        self.assertEqual(list(map(window_of, self.clients)), [self.limits.stream_window_bytes, 65_535])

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

    def test_open_files(self) -> None:
        """Clients are refused while the member can still open files, but not the first few."""
        self.patch(port_module, "MIN_CONNECTIONS", 2)
        before = resource.getrlimit(resource.RLIMIT_NOFILE)
        with open(os.devnull) as lowest_free:
            limit = lowest_free.fileno() + 64
        self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, before[1]))
        with ExitStack() as files:
            while has_spare_descriptor():
                files.enter_context(open(os.devnull))
            for _ in range(2):
                self.connect(b"")
            self.assertIsNone(self.factory.buildProtocol(None))
            self.assertEqual(files.enter_context(open(os.devnull)).read(), "")
        self.assertEqual(self.port.limits.counts, {"open_files": 1})
        self.assertIsNotNone(self.factory.buildProtocol(None))


class AccountTests(PortCase):
    """Requests may have 4 MB, and at least 500 kB."""

    memory_limit = MemoryLimit(256 << 20, "ulimit -d")
    request_limit_bytes = 32 * LIMIT_BYTES

    def test_requests_get_half_of_what_is_left(self) -> None:
        for free_bytes, held in ((4 * LIMIT_BYTES, [400_000, 300_000]), (0, [0, 300_000])):
            with self.subTest(free_bytes=free_bytes):
                self.setUp()
                self.account.add(Part.KEYS, partial(int, self.account.room_bytes - free_bytes))
                for size_bytes in (400_000, 300_000):
                    self.connect(http1_incomplete(size_bytes))
                self.wait(1)
                self.assertEqual((self.held(), self.closed()), (held, [False, False]))

    def test_the_account_returns_to_zero(self) -> None:
        for request in (http1_incomplete(60_000), h2_incomplete(60_000), http1_request(500_000), h2_request(500_000)):
            self.connect(request)
        self.wait(1)
        self.assertApproximates(self.account.used_bytes(Part.REQUESTS), 120_000, 10_000)
        self.assertApproximates(self.account.used_bytes(Part.RESPONSES), 800_000, 200_000)
        self.assertEqual(self.account.used_bytes(Part.CONNECTIONS), (2 + 2 * 2) * port_module.CONNECTION_BYTES)
        for wire in self.wires:
            wire.client.abortConnection()
        self.closed()
        self.assertEqual(self.account.used_bytes(), 0)

    def test_connections_need_room(self) -> None:
        """Except on the port for metrics."""
        self.account.add(Part.CONNECTIONS, lambda: self.account.room_bytes)
        self.assertIsNone(self.factory.buildProtocol(None))
        self.assertEqual(self.port.limits.counts, {"connections": 1})
        metrics = HTTPPort(self.reactor, None, self.fail, self.port.write_batch, account=self.account, admits_all=True)
        metrics.listen("127.0.0.1", 0, None)
        self.assertIsNotNone(self.reactor.tcpServers[-1][1].buildProtocol(None))

    def test_the_window_is_small_from_the_start(self) -> None:
        self.send(self.connect(H2_OPENING), b"")
        self.assertEqual(window_of(self.clients[0]), 65_535)


class TurnTests(PortCase):
    """Two connections continue at a time, once the requests exceed 300 kB."""

    request_limit_bytes = 100 * LIMIT_BYTES

    def setUp(self) -> None:
        self.patch(requestturns, "PAUSE_BYTES", 300_000)
        self.patch(requestturns, "TURNS", 2)
        super().setUp()

    def upload(self, path: bytes = b"/0") -> Wire:
        wire = self.connect(http1_incomplete(LIMIT_BYTES).replace(b"/0", path, 1) + b"!")
        wire.server.room = LIMIT_BYTES
        return wire

    def run_for(self, seconds: float) -> None:
        for _ in range(round(seconds / requestturns.TURN_CHECK_S)):
            self.reactor.advance(requestturns.TURN_CHECK_S)
            self.closed()

    def answered(self) -> list[bool]:
        return [b" 200 " in client.received for client in self.clients]

    def test_uploads_wait_in_their_sockets(self) -> None:
        for _ in range(10):
            self.upload(b"/later")
        self.assertLess(self.port.request_turns.size_bytes, 3 * LIMIT_BYTES)
        for _ in range(10):
            self.site.writers.pop().respond(CompleteResponse(200, NO_FIELDS, b""))
            self.reactor.advance(0)
            self.closed()
        self.assertEqual((self.answered(), self.closed()), (10 * [True], 10 * [False]))
        self.assertEqual(self.port.request_turns.size_bytes, 0)

    def test_a_cgroup_counts_the_sockets_of_uploads(self) -> None:
        """Nothing else stops a sender of HTTP/1.1, so those beyond the limit are read to their end, and refused."""
        self.patch(port_module, "SOCKET_BYTES", self.request_limit_bytes // 5)
        self.port.counts_sockets = True
        for _ in range(12):
            self.upload(b"/later")
        self.assertEqual(self.closed(), 12 * [False])
        self.assertEqual(self.port.limits.counts, {"open_requests": 7})

    def test_unused_credit_is_followed_by_a_frame_for_each_other_request(self) -> None:
        self.port.wide_windows = 0
        wire = self.connect(H2_OPENING)
        others = h2_head("/never", 3) + h2_head("/never", 5)
        self.send(wire, h2_head("/0", flags=0, length=LIMIT_BYTES) + others + h2_data(60_000))
        self.run_for(1)
        self.assertEqual(self.clients[0].received.count(frames.ping(b"reminder")), 2)

    def begin_h2_uploads(self, count: int) -> Callable[[], list[bool]]:
        """Each has used its window. Returns a function that tells which have got credit."""
        self.port.wide_windows = 0
        for _ in range(count):
            self.send(self.connect(H2_OPENING), h2_head("/0", flags=0, length=LIMIT_BYTES) + h2_data(60_000))
        self.closed()
        credit = frames.window_update(1, LIMIT_BYTES)[:9]
        return lambda: [credit in client.received for client in self.clients]

    def test_http2_waits_for_credit_and_is_still_read(self) -> None:
        has_credit = self.begin_h2_uploads(10)
        self.assertEqual(has_credit(), 3 * [True] + 7 * [False])
        self.send(self.wires[5], h2_head("/later", 3))
        self.assertEqual(len(self.site.writers), 1)

    def test_no_more_credit_is_given_while_the_member_is_late_in_reading(self) -> None:
        has_credit = self.begin_h2_uploads(10)
        self.patch(port_module, "has_input", lambda _: True)
        self.run_for(5)
        self.assertEqual(sum(has_credit()), 3)

    def test_the_oldest_and_the_newest_get_the_next_turns(self) -> None:
        has_credit = self.begin_h2_uploads(10)
        self.run_for(2 * requestturns.TURN_CHECK_S)
        self.assertEqual(has_credit(), 4 * [True] + 5 * [False] + [True])

    def test_fewer_turns_under_a_memory_limit(self) -> None:
        """At a quarter of the limit for full buffers, eight turns become two."""
        self.memory_limit = MemoryLimit(512 << 20, "ulimit -d")
        self.setUp()
        self.patch(requestturns, "TURNS", 8)
        self.patch(requestturns, "PAUSE_BYTES", 4 * 300_000)
        self.assertEqual(self.begin_h2_uploads(10)().count(True), 1 + 2)

    def test_a_client_that_keeps_sending_is_not_stalled(self) -> None:
        wire = self.connect(http1_incomplete(LIMIT_BYTES)[:500_000])
        for _ in range(3 * requestturns.STALLED_CHECKS):
            self.send(wire, b"x")
            self.run_for(1)
        self.assertEqual((self.closed(), self.port.limits.counts), ([False], {}))

    def test_uploads_wait_for_a_slow_member(self) -> None:
        """Meanwhile no client counts as stalled, and small requests are served."""
        for _ in range(10):
            self.upload(b"/later")
        self.connect(http1_request(1)).server.room = LIMIT_BYTES
        self.run_for(requestturns.STALLED_CHECKS + 1)
        self.assertLess(len(self.site.writers), 7)
        self.assertEqual((self.answered()[-1], self.closed()), (True, 11 * [False]))

    def test_stalled_uploads_delay_others_only_briefly(self) -> None:
        """They are refused only while the memory is short."""
        for request in (http1_incomplete, h2_incomplete):
            with self.subTest(request.__name__):
                self.setUp()
                self.connect(request(250_000))
                self.run_for(2 * requestturns.STALLED_CHECKS)
                self.assertEqual(self.held(), [250_000])
                for _ in range(5):
                    self.connect(request(500_000))
                self.upload()
                self.run_for(1)
                self.assertTrue(self.answered()[-1])
                self.run_for(requestturns.STALLED_CHECKS + 1)
                self.assertEqual(self.held(), 7 * [0])
                self.assertEqual(self.port.limits.counts, {"incomplete_requests": 6})

    def test_other_frames_are_no_progress(self) -> None:
        wire = self.connect(h2_incomplete(500_000))
        for _ in range(requestturns.STALLED_CHECKS + 2):
            wire.client.write(3 * frames.frame(0x77, 0, 0, bytes(10_000)))
            self.run_for(1)
        self.assertEqual(self.port.limits.counts, {"incomplete_requests": 1})

    def test_a_stalled_connection_is_closed_if_nothing_can_be_refused(self) -> None:
        """This client has pipelined requests, and does not read."""
        self.connect(http1_request(LIMIT_BYTES) + bytes(60_000))
        self.patch(requestturns, "PAUSE_BYTES", 1)
        self.run_for(requestturns.STALLED_CHECKS + 2)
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
