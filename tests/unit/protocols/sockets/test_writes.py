"""HTTP/1.1 connections: which responses are written together, and requests that arrive in pieces."""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from itertools import product
from operator import is_
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.httpfakes import FORM, GET, Wire, parse, put
from tests.support.selection import slow
from tests.unit.protocols.requests import chunked
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.protocols.http import CORS, JSON, MEASURED_BYTES, STATUS_LINES, CompleteResponse
from twistedkv.protocols.http1.heads import parse_head
from twistedkv.protocols.http1.responses import encode_response
from twistedkv.protocols.httpserver import CHECK_INTERVAL_S, IDLE_TIMEOUT_S, MAX_WAITING_BYTES, REQUEST_TIMEOUT_S

CLOSE = "Connection: close"
SMALL = (
    b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Type: %b\r\nContent-Length: 7\r\n\r\nvalue=1" % FORM_TYPE.encode()
)


class WriteCase(SynchronousTestCase):
    """Connections of one server. Each read may be inside a ``with write_batch:`` block."""

    def setUp(self) -> None:
        self.renew()

    def renew(self) -> None:
        """Create another server with one connection."""
        self.wire = Wire()
        self.protocol: Any = self.wire.protocol
        self.transport: Any = self.wire.transport

    def feed(self, pieces: Iterable[bytes], *, bracketed: bool) -> None:
        """Pass one piece after the other to the connection."""
        for piece in pieces:
            with self.wire.write_batch if bracketed else nullcontext():
                self.protocol.dataReceived(piece)

    @contextmanager
    def counted(self) -> Iterator[list[bytes]]:
        """Collect the data of each write."""
        writes: list[bytes] = []
        patch = self.patch(self.transport, "write", writes.append)
        yield writes
        patch.restore()

    def values(self, answers: bytes) -> list[str]:
        """The values in consecutive responses."""
        return [
            json.loads(each.rpartition(b"\r\n\r\n")[2])["node"]["value"] for each in answers.split(b"HTTP/1.1 ")[1:]
        ]


class BatchTests(WriteCase):
    """Reads inside a ``with write_batch:`` block."""

    def test_responses_are_written_at_the_end(self) -> None:
        """The responses of each connection are written together, in order, at the end of the block."""
        other: Any = self.wire.another()
        sent: list[tuple[str, bytes]] = []
        self.patch(self.transport, "write", lambda data: sent.append(("one", data)))
        self.patch(other.transport, "write", lambda data: sent.append(("other", data)))
        with self.wire.write_batch:
            self.protocol.dataReceived(put("1"))
            other.dataReceived(put("2"))
            with self.wire.write_batch:
                self.protocol.dataReceived(GET + put("3"))
            other.dataReceived(GET)
            self.protocol.dataReceived(GET[:10])
            self.protocol.dataReceived(GET[10:])
            self.assertEqual((sent, len(self.wire.keys.proposed)), ([], 3))
        (first, one), (second, others) = sent
        self.assertEqual((first, self.values(one)), ("one", ["1", "2", "3", "3"]))
        self.assertEqual((second, self.values(others)), ("other", ["2", "3"]))

    def test_without_a_batch(self) -> None:
        """Outside of a block, all responses are written together on the next reactor turn."""
        with self.counted() as writes:
            self.feed([put("1") + put("2"), GET], bracketed=False)
            self.assertEqual(writes, [])
            self.wire.clock.advance(0)
        self.assertEqual([self.values(each) for each in writes], [["1", "2", "2"]])
        self.assertEqual(len(self.wire.clock.getDelayedCalls()), 1)  # which checks the timeouts of all connections

    def test_early_flush(self) -> None:
        """An early flush writes the responses that are ready; the others follow at the end."""
        with self.counted() as writes, self.wire.write_batch:
            self.protocol.dataReceived(put("1") + put("2"))
            self.wire.write_batch.flush()
            self.assertEqual([self.values(each) for each in writes], [["1", "2"]])
            self.protocol.dataReceived(put("3"))
            self.assertEqual(len(writes), 1)
            self.protocol.dataReceived(GET)
        self.assertEqual([self.values(each) for each in writes], [["1", "2"], ["3", "3"]])

    def test_delayed_responses(self) -> None:
        """Responses that were delayed are written together with new ones, in order."""
        self.wire.keys.held = []
        with self.counted() as writes:
            self.feed([put("1") + GET, put("2")], bracketed=True)
            self.assertEqual((writes, len(self.wire.keys.proposed)), ([], 1))
            with self.wire.write_batch:
                self.wire.keys.release()
                self.protocol.dataReceived(GET)
                self.assertEqual(writes, [])
        self.assertEqual([self.values(each) for each in writes], [["1", "1", "2", "2"]])

    def test_blocked_client(self) -> None:
        """Nothing is written while the client does not read; then it gets everything in one write."""
        with self.counted() as writes:
            with self.wire.write_batch:
                self.protocol.dataReceived(put("1"))
                self.transport.producer.pauseProducing()
                self.protocol.dataReceived(put("2"))
            self.assertEqual((writes, len(self.wire.keys.proposed)), ([], 1))
            self.transport.producer.resumeProducing()
        self.assertEqual([self.values(each) for each in writes], [["1", "2"]])

    def test_client_disconnects_in_a_batch(self) -> None:
        """If the client disconnects, nothing is written, but its earlier requests were carried out."""
        with self.counted() as writes, self.wire.write_batch:
            self.protocol.dataReceived(put("1") + put("2"))
            self.wire.lose()
            self.protocol.dataReceived(put("3"))
        self.assertEqual((writes, len(self.wire.keys.proposed)), ([], 2))
        self.assertEqual(self.wire.clock.getDelayedCalls(), [])

    def test_go_away_in_a_batch(self) -> None:
        """Complete responses are written before the connection closes."""
        with self.wire.write_batch:
            self.protocol.dataReceived(put("1") + SMALL[:9])
            self.protocol.go_away()
        self.assertEqual((self.values(self.wire.taken()), self.transport.disconnecting), (["1"], True))
        self.assertEqual(self.wire.clock.getDelayedCalls(), [])

    def test_chunked_bodies(self) -> None:
        """Requests with chunked bodies are answered in order, wherever they are split."""
        other = (
            chunked("/v2/keys/foo", b"value=2").replace(b"POST", b"PUT").replace(b"Host", f"{FORM}\r\nHost".encode())
        )
        for cut in range(1, len(other)):
            self.renew()
            self.feed([put("1") + other[:cut], other[cut:] + GET], bracketed=bool(cut % 2))
            self.assertEqual(self.values(self.wire.taken()), ["1", "2", "2"])

    def test_refusal_in_a_batch(self) -> None:
        """A refusal is written after earlier responses, and later requests are ignored."""
        with self.counted() as writes, self.wire.write_batch:
            self.protocol.dataReceived(put("1") + b"nonsense\r\n\r\n" + put("2"))
            self.protocol.dataReceived(put("3"))
            self.assertEqual((writes, self.transport.disconnecting), ([], False))
        self.assertEqual((len(writes), self.transport.disconnecting), (1, True))
        first, _, refusal = writes[0].partition(b"HTTP/1.1 400 Bad Request\r\n")
        self.assertEqual((self.values(first), refusal.count(b"HTTP/1.1")), (["1"], 0))
        self.assertEqual(len(self.wire.keys.proposed), 1)

    def test_reading_pauses_for_pipelined_requests(self) -> None:
        """Reading pauses while too many requests are waiting, and all of them are answered."""
        self.wire.keys.held = []
        count = MAX_WAITING_BYTES // len(GET) + 1
        with self.wire.write_batch:
            self.protocol.dataReceived(put("1"))
            for _ in range(count):
                self.protocol.dataReceived(GET)
        self.assertEqual(self.transport.producerState, "paused")
        with self.wire.write_batch:
            self.wire.keys.release()
        self.assertEqual(self.transport.producerState, "producing")
        self.assertEqual(self.values(self.wire.taken()), ["1"] * (count + 1))


class SplitTests(WriteCase):
    """Requests that are split between reads."""

    @slow
    def test_split_anywhere(self) -> None:
        """The responses do not depend on where the requests are split."""
        data = SMALL + GET.replace(b"foo", b"a") + SMALL.replace(b"value=1", b"value=2")
        whole = self.wire.send(data)
        self.assertEqual(self.values(whole), ["1", "1", "2"])
        for cut in range(1, len(data)):
            for bracketed, held in ((True, False), (False, False), (True, True), (False, True)):
                self.renew()
                if held:
                    self.wire.keys.held = []
                self.feed([data[:cut], data[cut:]], bracketed=bracketed)
                self.assertEqual(len(self.wire.keys.proposed), 1 if held else 2)
                self.wire.keys.release()
                self.assertEqual(self.wire.taken(), whole, (cut, bracketed, held))
                self.assertEqual(len(self.wire.keys.proposed), 2)

    def test_byte_by_byte(self) -> None:
        """Requests that arrive one byte at a time are answered."""
        whole = Wire().send(SMALL + SMALL)
        pieces = [bytes((byte,)) for byte in SMALL + SMALL]
        for bracketed in (True, False):
            self.renew()
            self.feed(pieces, bracketed=bracketed)
            self.assertEqual(self.wire.taken(), whole)
        self.renew()
        with self.wire.write_batch:
            self.feed(pieces, bracketed=False)
            self.assertEqual(self.transport.value(), b"")
        self.assertEqual(self.wire.taken(), whole)

    def test_connection_close(self) -> None:
        """After a request with ``Connection: close``, later requests are ignored."""
        last = put("2", "/v2/keys/foo", CLOSE)
        data = put("1") + last + put("3")
        whole = Wire().send(data)
        first, second = (b"HTTP/1.1 " + each for each in whole.split(b"HTTP/1.1 ")[1:])
        self.assertNotIn("connection", parse(first)[1])
        self.assertEqual(parse(second)[1]["connection"], "close")
        self.assertEqual(self.values(whole), ["1", "2"])
        for cut in range(data.index(CLOSE.encode()), data.index(last) + len(last) + 2):
            for bracketed, held in ((True, False), (False, False), (True, True)):
                self.renew()
                if held:
                    self.wire.keys.held = []
                self.feed([data[:cut], data[cut:]], bracketed=bracketed)
                with self.wire.write_batch:
                    self.wire.keys.release()
                    self.assertIs(self.transport.disconnecting, bracketed and not held)
                self.assertEqual(self.wire.taken(), whole, (cut, bracketed, held))
                self.assertTrue(self.transport.disconnecting)
                self.feed([put("4")], bracketed=bracketed)
                self.assertEqual((self.wire.taken(), len(self.wire.keys.proposed)), (b"", 2))
                self.assertEqual(self.wire.clock.getDelayedCalls(), [])

    def test_connection_close_in_a_batch(self) -> None:
        """The connection closes at the end of the block, after one write."""
        with self.counted() as writes, self.wire.write_batch:
            self.protocol.dataReceived(put("1"))
            self.protocol.dataReceived(put("2", "/v2/keys/foo", CLOSE) + put("3"))
            self.protocol.dataReceived(put("4"))
            self.assertEqual((writes, self.transport.disconnecting), ([], False))
        self.assertEqual(([self.values(each) for each in writes], self.transport.disconnecting), ([["1", "2"]], True))
        self.assertEqual(len(self.wire.keys.proposed), 2)

    def test_long_bodies_are_joined_once(self) -> None:
        """The parts of a long body are kept as received, and joined at its end."""
        value = "x" * 200_000
        head, _, body = put(value).partition(b"\r\n\r\n")
        pieces = [body[start : start + 1000] for start in range(0, len(body), 1000)]
        for bracketed in (True, False):
            self.renew()
            self.feed([GET + head + b"\r\n\r\n", *pieces[:-1]], bracketed=bracketed)
            self.assertEqual(parse(self.wire.taken())[0], 404)
            kept = self.protocol._sink._parts
            self.assertEqual(len(kept), len(pieces) - 1)
            self.assertTrue(all(map(is_, kept, pieces)))
            self.feed([pieces[-1] + GET], bracketed=bracketed)
            self.assertTrue(self.wire.keys.proposed[0].Val == value.encode())
            self.assertEqual(self.wire.taken().count(b"HTTP/1.1 20"), 2)


class TimeoutTests(WriteCase):
    """Timeouts do not depend on batches or on how requests are split."""

    def test_timeout_of_pipelined_requests(self) -> None:
        """Each request has its own minute, even if it begins in the same read as another one ends."""
        for bracketed in (True, False):
            self.renew()
            self.feed([SMALL + SMALL[:30]], bracketed=bracketed)
            for _ in range(5):
                self.wire.clock.pump([9] * 6)
                self.feed([SMALL[30:] + SMALL[:30]], bracketed=bracketed)
                self.assertFalse(self.wire.transport.disconnected)

    def test_request_timeout(self) -> None:
        """An incomplete request is aborted after a minute, whichever part is missing."""
        for bracketed in (True, False):
            for first in (b"", put("0")):
                for cut in (2, 30, SMALL.index(b"\r\n\r\n") + 2, len(SMALL) - 7, len(SMALL) - 1):
                    self.renew()
                    self.wire.clock.advance(5)
                    self.feed([first + SMALL[: cut - 1]], bracketed=bracketed)
                    self.wire.clock.pump([5] * 6)
                    self.feed([SMALL[cut - 1 : cut]], bracketed=bracketed)
                    while self.wire.clock.seconds() < 5 + REQUEST_TIMEOUT_S - 1:
                        self.assertFalse(self.transport.disconnected)
                        self.wire.clock.advance(5)
                    self.wire.clock.advance(CHECK_INTERVAL_S)
                    self.assertTrue(self.transport.disconnected, (bracketed, first, cut))

    def test_idle_timeout(self) -> None:
        """A connection is closed five minutes after its last request, but not during a request."""
        for bracketed in (True, False):
            self.renew()
            for _ in range(3):
                self.wire.clock.pump([IDLE_TIMEOUT_S / 10] * 9)
                self.feed([put("1"), GET[:9], GET[9:]], bracketed=bracketed)
            self.wire.keys.held = []
            self.feed([put("2")], bracketed=bracketed)
            self.wire.clock.pump([CHECK_INTERVAL_S] * 100)
            self.assertFalse(self.transport.disconnecting)
            with self.wire.write_batch:
                self.wire.keys.release()
            self.feed([GET], bracketed=bracketed)
            self.wire.clock.pump([CHECK_INTERVAL_S] * int(IDLE_TIMEOUT_S / CHECK_INTERVAL_S - 1))
            self.assertFalse(self.transport.disconnecting)
            self.wire.clock.pump([CHECK_INTERVAL_S] * 2)
            self.assertTrue(self.transport.disconnecting)
            self.assertEqual(self.wire.clock.getDelayedCalls(), [])


class EncodingTests(SynchronousTestCase):
    """Encoded responses."""

    def test_encode_response(self) -> None:
        """All combinations of status, length, method and ``Connection: close`` are encoded correctly."""
        for status, body in product((200, 201, 404), (b"", b"{}", b"x" * (MEASURED_BYTES + 1))):
            for measured, close, has_body in product((True, False), repeat=3):
                request = parse_head(b"%b / HTTP/1.1\r\nHost: x" % (b"GET" if has_body else b"HEAD"))
                request = request._replace(close=close)
                encoded = b"".join(
                    encode_response(CompleteResponse(status, JSON, body, measured), request, CORS, b"now")
                )
                head, _, shown = encoded.partition(b"\r\n\r\n")
                lines = [*head.split(b"\r\n")[4:], *shown.split(b"\r\n")]  # behind those of CORS
                framing = (
                    [b"Content-Length: %d" % len(body)] if measured else [b"Transfer-Encoding: chunked"] * has_body
                )
                content = [body if has_body else b""]
                if has_body and not measured:
                    content = [b"%x" % len(body), body, b"0", b"", b""]
                self.assertTrue(encoded.startswith(STATUS_LINES[status] + CORS.block))
                self.assertEqual(
                    lines,
                    [
                        b"Content-Type: application/json",
                        b"Date: now",
                        *framing,
                        *([b"Connection: close"] * close),
                        *content,
                    ],
                )
