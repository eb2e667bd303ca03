"""Large messages of the JSON gateway: the same results as for small ones, in slices."""

import json
from base64 import b64encode
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError, Message
from twisted.trial.unittest import SynchronousTestCase
from wsproto.frame_protocol import FrameProtocol

from tests.support.protocols.httpfakes import Wire, parse, request
from twistedkv.api.http.jsonpb import from_json, to_json
from twistedkv.api.http.jsonslices import from_json_in_steps, to_json_parts
from twistedkv.errors import KeyNotFoundError
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.scheduling.slices import SLICE, SliceSize, Steps, at_once, in_slices
from twistedkv.scheduling.turns import Slicer

TINY = SliceSize(4, 100)
TURN_S = 0.001
HEADER = pb.ResponseHeader(cluster_id=2**64 - 1, revision=7)
PAIRS = [KeyValue(key=b"k%d" % n, value=bytes(range(n * 7)), lease=-n, version=n) for n in range(30)] + [KeyValue()]
RANGE = pb.RangeResponse(header=HEADER, kvs=PAIRS, more=True, count=99)
DELETE = pb.DeleteRangeResponse(deleted=3, prev_kvs=PAIRS)
INNER = pb.TxnResponse(responses=[pb.ResponseOp(response_range=RANGE), pb.ResponseOp(response_put=pb.PutResponse())])
EVENTS = [Event(type=Event.DELETE if n % 2 else Event.PUT, kv=pair, prev_kv=pair) for n, pair in enumerate(PAIRS)]
WATCHED = pb.WatchResponse(header=HEADER, watch_id=3, events=EVENTS)
RESPONSES: list[Message] = [
    RANGE,
    DELETE,
    pb.TxnResponse(succeeded=True, responses=[pb.ResponseOp(response_txn=INNER), {"response_delete_range": DELETE}]),
    WATCHED,
    pb.WatchResponse(canceled=True, cancel_reason='<é":' * 50, events=EVENTS),
    pb.LeaseTimeToLiveResponse(ID=-1, keys=[pair.value for pair in PAIRS]),
    pb.LeaseLeasesResponse(leases=[{"ID": n} for n in range(100)]),
    pb.PutResponse(prev_kv=PAIRS[-2]),
    pb.RangeResponse(),
]


def counted(steps: Steps[Any]) -> int:
    """The number of slices."""
    return sum(1 for _ in steps)


class ResponseTests(SynchronousTestCase):
    def test_same_json(self) -> None:
        """The result does not depend on the size of the slices, or on where the parts end."""
        for message in RESPONSES:
            encoded = message.SerializeToString()
            for size, part_bytes in ((SliceSize(1, 1), 1000), (SliceSize(2, 100), 1), (TINY, 33), (SLICE, 1000)):
                parts = [bytes(part) for part in in_slices(encoded, part_bytes)]
                self.assertEqual(b"".join(at_once(to_json_parts(parts, type(message), size))), to_json(message))

    def test_fields_in_any_order(self) -> None:
        """Encoded messages that are appended to each other are merged, and unknown fields are left out."""
        unknown = pb.WatchResponse(events=EVENTS).SerializeToString() + b"\x7d1234"
        parts = [RANGE.SerializeToString(), unknown, pb.RangeResponse(header={"raft_term": 2}).SerializeToString()] * 2
        expected = to_json(pb.RangeResponse.FromString(b"".join(parts)))
        self.assertEqual(b"".join(at_once(to_json_parts(parts, pb.RangeResponse, TINY))), expected)

    def test_slices_are_small(self) -> None:
        """No slice converts more than its size, however deep the large field is."""
        for message in (*RESPONSES[:4], pb.PutResponse(prev_kv={"value": bytes(5000)})):
            steps = to_json_parts([message.SerializeToString()], type(message), TINY)
            self.assertGreaterEqual(counted(steps), message.ByteSize() // TINY.bytes)

    def test_malformed(self) -> None:
        """A message that is cut off or invalid is an error."""
        encoded = DELETE.SerializeToString()
        for broken in (encoded[:-5], encoded + b"\x1a", encoded + b"\x0f"):
            self.assertRaises(DecodeError, at_once, to_json_parts([broken], pb.DeleteRangeResponse, TINY))

    def test_shared_value(self) -> None:
        """A large value is in memory once, however many watchers get it."""
        event = Event(kv={"value": bytes(range(256)) * 1000})
        messages = [pb.WatchResponse(watch_id=n, events=[event]).SerializeToString() for n in (1, 1000)]
        one, two = (at_once(to_json_parts([each], pb.WatchResponse, SLICE)) for each in messages)
        self.assertLess(sum(len(part) for part in two if id(part) not in map(id, one)), 1000)


class RequestTests(SynchronousTestCase):
    def test_same_message(self) -> None:
        """Messages and errors are those of a small request."""
        put = {"requestPut": {"key": [1, None, *range(20)], "value": "dg==", "unknown": [[]] * 9}}
        for kind, value in (
            (pb.TxnRequest, {"success": [put, None, {"request_txn": {"failure": [put] * 9}}], "compare": None}),
            (pb.WatchRequest, {"create_request": {"filters": ["NOPUT", 1, "?"] * 5}}),
            (pb.TxnRequest, {"success": [{"request_put": {}, "request_range": {}}]}),
            (pb.TxnRequest, {"success": [{"request_put": {"key": [1] * 9 + [256]}}]}),
            (pb.TxnRequest, {"success": [{"request_put": {"lease": [1] * 9}}]}),
            (pb.TxnRequest, {"success": [{"request_put": [1] * 9}]}),
            (pb.TxnRequest, {"success": [1], "failure": {}}),
            (pb.TxnRequest, [1]),
        ):
            for data in (json.dumps(value).encode() + b" rest", json.dumps(value).encode()[:-1]):
                self.assertEqual(
                    self.outcome(partial(at_once, from_json_in_steps(data, kind, TINY))),
                    self.outcome(partial(from_json, data, kind)),
                )

    def outcome(self, decode: Any) -> object:
        try:
            return decode()
        except JSONError as error:
            return str(error)

    def test_slices_are_small(self) -> None:
        """Both parsing and filling in the message take a slice for every few items."""
        for value in ({"success": [{}] * 400}, {"compare": [{"key": [1] * 400}]}):
            steps = from_json_in_steps(json.dumps(value).encode(), pb.TxnRequest, TINY)
            self.assertGreaterEqual(counted(steps), 2 * 400 // TINY.items)


class CallTests(SynchronousTestCase):
    """Calls of a gateway that does one tiny slice in each turn."""

    def setUp(self) -> None:
        self.wire = Wire(slicer=partial(Slicer, size=TINY, budget_s=0, pause_s=TURN_S))

    def turns(self) -> int:
        """Run turns until nothing is left to do."""
        count = 0
        while any(call.getTime() < self.wire.clock.seconds() + 1 for call in self.wire.clock.getDelayedCalls()):
            self.wire.clock.advance(TURN_S)
            count += 1
        return count

    def test_reply(self) -> None:
        """A large reply takes many turns."""
        self.wire.send(request("/v3/kv/range", b"{}"))
        self.wire.member.calls[0].reply(RANGE.SerializeToString())
        self.assertGreater(self.turns(), RANGE.ByteSize() // TINY.bytes)
        self.assertEqual(parse(self.wire.taken())[::2], (200, to_json(RANGE)))

    def test_invalid_reply(self) -> None:
        """A reply that is no message gives the client an error."""
        self.wire.send(request("/v3/kv/range", b"{}"))
        self.wire.member.calls[0].reply_parts([RANGE.SerializeToString(), b"\x0f"])
        self.turns()
        self.assertEqual(parse(self.wire.taken())[0], 500)

    def test_stream(self) -> None:
        """A message is one chunk. What follows a large one waits for it, and the handler is told when it is sent."""
        self.wire.send(request("/v3/watch", b"{}"))
        (call,) = self.wire.member.calls
        writable: list[bool] = []
        call.on_writable = lambda: writable.append(call.writable)
        call.send(WATCHED.SerializeToString())
        self.assertFalse(call.writable)
        self.turns()
        self.assertEqual(writable, [True])
        call.send_parts([WATCHED.SerializeToString()])
        call.send(b"")
        call.fail(KeyNotFoundError())
        self.turns()
        *results, error = parse(self.wire.taken())[2].split(b"\r\n")[1:-3:2]  # the data of the chunks
        self.assertEqual(results, [b'{"result":%b}\n' % each for each in (to_json(WATCHED), to_json(WATCHED), b"{}")])
        self.assertIn("error", json.loads(error))

    def test_websocket(self) -> None:
        """A message in parts is one frame, as wsproto would write it."""
        offer = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: a")
        self.wire = Wire()
        self.wire.send(request("/v3/watch", b"", "GET", *offer))
        self.wire.send(bytes(FrameProtocol(client=True, extensions=[]).send_data("{}")))
        for size in (200, 200_000):
            message = pb.WatchResponse(events=[{"kv": {"value": bytes(size)}}])
            self.wire.member.calls[0].send_parts([message.SerializeToString()])
            expected = FrameProtocol(client=False, extensions=[]).send_data(f'{{"result":{to_json(message).decode()}}}')
            self.assertTrue(self.wire.taken() == expected)

    def test_client_goes_away(self) -> None:
        """Converting stops, for a response and for a request."""
        self.wire.send(request("/v3/kv/range", b"{}"))
        self.wire.member.calls[0].reply(RANGE.SerializeToString())
        self.wire.lose()
        self.assertLess(self.turns(), 3)
        self.setUp()
        self.wire.send(request("/v3/kv/range", json.dumps({"key": [1] * 100}).encode()))
        self.wire.lose()
        self.assertLess(self.turns(), 3)
        self.assertEqual((self.wire.member.calls, self.wire.failures), ([], []))

    def test_large_request(self) -> None:
        """The call starts when its request is decoded; an invalid one is refused."""
        self.wire.send(request("/v3/kv/put", json.dumps({"key": [1] * 100, "value": [2] * 9}).encode()))
        self.assertGreater(self.turns(), 100 // TINY.items)
        self.assertIn(b64encode(b"\2" * 9), parse(self.wire.taken())[2])
        self.wire.send(request("/v3/kv/put", json.dumps({"key": [1] * 100 + [256]}).encode()))
        self.turns()
        self.assertEqual((parse(self.wire.taken())[0], len(self.wire.member.calls)), (400, 1))

    def test_many_requests(self) -> None:
        """A stream of many requests is delivered over many turns."""
        self.wire.send(request("/v3/watch", b"{}" * 50))
        self.assertLess(len(self.wire.member.received), 5)
        self.turns()
        self.assertEqual((len(self.wire.member.received), len(self.wire.member.half_closed)), (50, 1))
