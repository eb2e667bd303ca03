"""Large responses on a port with real protocols: what is written in one turn, and what stays in memory."""

import gc
import sys
import tracemalloc
import weakref
from collections.abc import Callable
from typing import Any

import h2.connection
import h2.events
from h2.settings import SettingCodes, Settings
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import Recorder, Wire
from tests.support.protocols.grpcpeers import LATER, WATCH, ToyService, framed
from tests.support.protocols.httpfakes import parse, request
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse, RequestHead, ResponseWriter, Route, sized_parts
from twistedkv.protocols.http1.bodies import LAST_CHUNK, chunk
from twistedkv.protocols.http2.frames import MAX_WINDOW_BYTES
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.httpserver import CHECK_INTERVAL_S, IDLE_TIMEOUT_S, HTTP1Server
from twistedkv.protocols.parts import PIECE_BYTES
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.sockets.writebatch import MAX_AT_ONCE, WriteBatch
from twistedkv.scheduling.turns import Slicer

TURN_S = 0.001
PARTS = [bytes([number]) * size for number, size in enumerate((300_000, 0, 1, 16_384, 250_000, 7, 0))]
WHOLE = b"".join(PARTS)
HEADS_BYTES = 1000  # The maximum size of the headers of frames and responses in one write.


class KeepingSite:
    """Keeps the writer of each request, which the test answers."""

    def __init__(self) -> None:
        self.writers: list[ResponseWriter] = []

    def find(self, head: RequestHead, secure: bool) -> Route:
        return Route(self, NO_FIELDS, 1000, None)

    def date(self) -> bytes:
        return b"now"

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        self.writers.append(writer)


class OutputCase(SynchronousTestCase):
    """A port whose connections with much output get one write in each turn."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.write_batch = WriteBatch(self.reactor, Slicer(self.reactor, budget_s=0, pause_s=TURN_S))
        self.service, self.site = ToyService(), KeepingSite()
        http1 = HTTP1Server(self.reactor, self.site, self.write_batch)
        self.port = HTTPPort(self.reactor, self.make_grpc, http1.connection, self.write_batch)
        self.wires: list[Wire] = []

    def make_grpc(self, peer: CallPeer) -> GrpcServerConnection:
        return GrpcServerConnection(
            self.service.table(), peer, HTTP2Limits(), 1000, self.service.log_failure, site=self.site
        )

    def connect(self, sent: bytes) -> Wire:
        wire = Wire(self.reactor, Recorder(), self.port.build(None))
        self.wires.append(wire)
        wire.server.protocol.dataReceived(sent)
        return wire

    def connect_h2(self, path: str, streams: int = 1, content_type: str = "application/grpc") -> tuple[Wire, Any]:
        """A client with the largest windows and frames, and its open requests."""
        client = h2.connection.H2Connection()
        largest = {SettingCodes.INITIAL_WINDOW_SIZE: MAX_WINDOW_BYTES, SettingCodes.MAX_FRAME_SIZE: (1 << 24) - 1}
        client.local_settings = Settings(client=True, initial_values=largest)
        client.max_inbound_frame_size = 1 << 24
        client.initiate_connection()
        client.increment_flow_control_window(1 << 30)
        head = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "x")]
        for stream_id in range(1, 2 * streams, 2):
            client.send_headers(stream_id, [*head, ("content-type", content_type)])
            client.send_data(stream_id, framed(b""), end_stream=path != WATCH)
        return self.connect(client.data_to_send()), client

    def written(self, action: Callable[[], object]) -> int:
        """How many bytes all connections write during ``action``."""
        before = sum(len(wire.server.wire) for wire in self.wires)
        with self.write_batch:
            action()
        return sum(len(wire.server.wire) for wire in self.wires) - before

    def turn(self) -> int:
        return self.written(lambda: self.reactor.advance(TURN_S))

    def finish(self) -> None:
        """Run turns until nothing is written. Each writes at most one piece."""
        while written := self.turn():
            self.assertLess(written, PIECE_BYTES + HEADS_BYTES)

    def body(self, wire: Wire, client: Any) -> bytes:
        events = client.receive_data(bytes(wire.server.wire))
        self.assertIn(h2.events.StreamEnded, map(type, events))
        return b"".join(event.data for event in events if isinstance(event, h2.events.DataReceived))


class HTTP2Tests(OutputCase):
    def test_reply(self) -> None:
        """A reply in parts, or in one, arrives whole, and is written piece by piece."""
        for reply in (lambda call: call.reply_parts(PARTS), lambda call: call.reply(WHOLE)):
            wire, client = self.connect_h2(LATER)
            self.assertLess(self.written(lambda: reply(self.service.calls[-1])), 2 * PIECE_BYTES + HEADS_BYTES)  # noqa: B023
            self.finish()
            self.assertTrue(self.body(wire, client) == framed(WHOLE))

    def test_stream(self) -> None:
        """Large and small messages keep their order, and the handler learns when it may send again."""
        wire, client = self.connect_h2(WATCH)
        (call,) = self.service.calls
        call.send_parts(PARTS)
        self.assertFalse(call.writable)
        call.send(b"small")
        call.send_all([WHOLE, b""])
        self.reactor.advance(0)
        self.finish()
        self.assertEqual((call.writable, self.service.writable_again), (True, 1))
        self.written(call.finish)
        expected = b"".join(map(framed, [b"echo ", WHOLE, b"small", WHOLE, b""]))
        self.assertTrue(self.body(wire, client) == expected)

    def test_plain(self) -> None:
        """A plain HTTP response can be in parts, too."""
        wire, client = self.connect_h2("/", content_type="text/plain")
        self.written(lambda: self.site.writers[0].respond(CompleteResponse(200, NO_FIELDS, b"", parts=PARTS)))
        self.finish()
        self.assertTrue(self.body(wire, client) == WHOLE)

    def test_parts_are_freed(self) -> None:
        """A part is dropped when it has been written, or when the client goes away."""
        wire, _ = self.connect_h2(LATER)
        first, last = bytes(PIECE_BYTES), bytes(8 * PIECE_BYTES)
        unused = sys.getrefcount(first)
        self.written(lambda: self.service.calls[0].reply_parts([first, last]))
        self.assertEqual((sys.getrefcount(first), sys.getrefcount(last)), (unused, unused + 1))
        wire.server.abortConnection()
        self.turn()
        self.assertEqual(sys.getrefcount(last), unused)

    def test_shared_message_is_not_copied(self) -> None:
        """A large message for many streams is in memory once."""
        self.connect_h2(WATCH, streams=100)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for call in self.service.calls:
            call.send(WHOLE)
            call.send_parts(PARTS)
            call.send_all([WHOLE])
        self.assertLess(tracemalloc.get_traced_memory()[0], len(WHOLE))

    def test_many_streams(self) -> None:
        """Messages that each fit into a frame are written piece by piece, too, if they are many."""
        self.connect_h2(WATCH, streams=100)
        written = self.written(lambda: [call.send(WHOLE[:16_000]) for call in self.service.calls])
        self.assertLess(written, 4 * PIECE_BYTES)
        self.finish()
        self.assertGreater(len(self.wires[0].server.wire), 100 * 16_000)

    def test_endless_stream(self) -> None:
        """A handler that sends whenever it may does not keep the turn."""
        self.connect_h2(WATCH)
        (call,) = self.service.calls
        messages = [WHOLE[:100_000]] * 10
        call.on_writable = lambda: call.send(messages.pop()) if messages else None
        self.assertLess(self.written(call.on_writable), 2 * PIECE_BYTES)
        self.finish()
        self.assertEqual(messages, [])

    def test_closed_connection_is_freed(self) -> None:
        """A connection and its calls are freed without the garbage collector."""
        wire, _ = self.connect_h2(WATCH)
        freed = [weakref.ref(each) for each in (self.service.calls.pop(), wire.server.protocol)]
        gc.disable()
        self.addCleanup(gc.enable)
        wire.server.abortConnection()
        self.turn()
        del wire.server.protocol  # as Twisted's TCP transport does
        self.service.cancelled.clear()
        self.assertEqual([each() for each in freed], [None, None])


class HTTP1Tests(OutputCase):
    def test_response(self) -> None:
        """A response in parts is written piece by piece, with a length or as one chunk."""
        for answer, expected in (
            (CompleteResponse(200, NO_FIELDS, b"", parts=PARTS), WHOLE),
            (CompleteResponse(200, NO_FIELDS, WHOLE), WHOLE),
            (sized_parts(200, NO_FIELDS, PARTS), chunk(WHOLE) + LAST_CHUNK),
            (sized_parts(200, NO_FIELDS, [b"a", b"b"]), b"ab"),
        ):
            wire = self.connect(request("/"))
            self.assertLessEqual(self.written(lambda: self.site.writers[-1].respond(answer)), 2 * PIECE_BYTES)  # noqa: B023
            self.finish()
            self.assertTrue(parse(bytes(wire.server.wire))[2] == expected)

    def test_next_request_waits(self) -> None:
        """The next request is served when most of a large response is written."""
        self.connect(request("/") * 2)
        self.written(lambda: self.site.writers[0].respond(CompleteResponse(200, NO_FIELDS, WHOLE)))
        self.turn()
        self.assertEqual(len(self.site.writers), 1)
        self.finish()
        self.assertEqual(len(self.site.writers), 2)

    def test_closing_waits(self) -> None:
        """A connection is closed after its whole response, whether the client or the server wants to close it."""
        for fields, action in ((["Connection: close"], "flush"), ([], "go_away")):
            wire = self.connect(request("/", b"", "POST", *fields))
            self.written(lambda: self.site.writers[-1].respond(CompleteResponse(200, NO_FIELDS, WHOLE)))
            self.written(getattr(self.site.writers[-1], action))
            self.finish()
            self.assertTrue(parse(bytes(wire.server.wire))[2] == WHOLE)
            self.assertTrue(wire.server.disconnecting)

    def test_client_that_never_reads(self) -> None:
        """Closing does not wait for ever."""
        wire = self.connect(request("/", b"", "POST", "Connection: close"))
        wire.server.room = 0
        self.written(lambda: self.site.writers[0].respond(CompleteResponse(200, NO_FIELDS, WHOLE)))
        self.reactor.advance(IDLE_TIMEOUT_S + CHECK_INTERVAL_S)
        self.assertFalse(wire.server.connected)

    def test_one_turn_writes_to_few_connections(self) -> None:
        """One turn writes to a limited number of connections, and a small response does not wait for the others."""
        for _ in range(MAX_AT_ONCE + 10):
            self.connect(request("/"))
        light, *others = self.site.writers
        answer = CompleteResponse(200, NO_FIELDS, WHOLE[: PIECE_BYTES + 1])
        written = self.written(lambda: [writer.respond(answer) for writer in others])
        self.assertEqual(written, (MAX_AT_ONCE + 1) * PIECE_BYTES)
        self.written(lambda: light.respond(CompleteResponse(200, NO_FIELDS, b"light")))
        self.assertEqual(parse(bytes(self.wires[0].server.wire))[2], b"light")
        self.finish()
        self.assertTrue(all(wire.server.wire.endswith(answer.body) for wire in self.wires[1:]))

    def test_slow_clients_read_again(self) -> None:
        """Clients that read again in the same turn take turns, too."""
        wires = [self.connect(request("/")) for _ in range(3)]
        for wire, writer in zip(wires, self.site.writers, strict=True):
            wire.server.room = 0
            writer.respond(CompleteResponse(200, NO_FIELDS, WHOLE))
        self.reactor.pump([TURN_S] * 5)
        for wire in wires:
            wire.server.room = 1 << 40
        self.assertEqual(self.written(lambda: [wire.server.turn() for wire in wires]), (3 + 1) * PIECE_BYTES)
        self.finish()
        self.assertTrue(all(wire.server.wire.endswith(WHOLE) for wire in wires))
