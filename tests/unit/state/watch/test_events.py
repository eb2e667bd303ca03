"""The encoding of watch responses, checked with protobuf's parser."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.kv_pb2 import Event as EventMessage
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import ResponseHeader, WatchResponse
from twistedkv.scheduling.slices import SLICE, SliceSize, Steps, at_once
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import (
    RESPONSE_BYTES,
    RESPONSE_REVISIONS,
    SHARED_BYTES,
    EncodedResponse,
    EventList,
    ResponseEncoder,
    WatchOptions,
    id_field,
)
from twistedkv.storage.mvcc.chunks import EvictedValue
from twistedkv.storage.mvcc.store import KeyChange

HEADER = ResponseHeader(cluster_id=1, member_id=2, revision=9, raft_term=3)
OLD, NEW, GONE = KeyValue(key=b"k", value=b"old"), KeyValue(key=b"k", value=b"new"), KeyValue(key=b"k")


def puts(*sizes: tuple[int, int]) -> EventList:
    """An event for each revision and size of a value."""
    pairs = [KeyValue(key=b"k", mod_revision=revision, value=bytes(size)) for revision, size in sizes]
    changes = [KeyChange(b"k", pair.SerializeToString(), None, False) for pair in pairs]
    return EventList([revision for revision, _ in sizes], changes)


def parsed(responses: list[EncodedResponse], watch_id: int = 7) -> list[WatchResponse]:
    return [WatchResponse.FromString(b"".join((each.header, id_field(watch_id), *each.parts))) for each in responses]


class EncodingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.encoder = ResponseEncoder(HeaderEncoder(1, 2), fragment_bytes=1_000)
        self.budget = SliceBudget(SLICE)

    def steps(self, events: EventList, compacted: int = -1, **options: bool) -> Steps[list[EncodedResponse]]:
        positions, header = range(len(events.changes)), self.encoder.header(9, 3)
        return self.encoder.with_events(
            events, positions, WatchOptions(b"k", b"", **options), header, compacted, self.budget
        )

    def responses(self, events: EventList, compacted: int = -1, **options: bool) -> list[EncodedResponse]:
        return at_once(self.steps(events, compacted, **options))

    def test_events(self) -> None:
        """Each watch gets its own id, and previous pairs only if it has asked for them."""
        old, new, gone = (pair.SerializeToString() for pair in (OLD, NEW, GONE))
        changes = (
            KeyChange(b"k", old, None, False),
            KeyChange(b"k", new, old, False),
            KeyChange(b"k", gone, new, True),
        )
        events = EventList([2, 3, 4], list(changes))
        for watch_id, prev_kv in ((0, False), (7, True), (300, True)):
            expected = [
                EventMessage(kv=OLD),
                EventMessage(kv=NEW, prev_kv=OLD if prev_kv else None),
                EventMessage(type=EventMessage.DELETE, kv=GONE, prev_kv=NEW if prev_kv else None),
            ]
            wanted = WatchResponse(header=HEADER, watch_id=watch_id, events=expected)
            self.assertEqual(parsed(self.responses(events, prev_kv=prev_kv), watch_id), [wanted])
        (response,) = parsed(self.responses(events, compacted=3, prev_kv=True))
        self.assertEqual([event.HasField("prev_kv") for event in response.events], [False, False, True])

    def test_evicted_previous_pair(self) -> None:
        """A previous pair that is only in the database is never left out in silence."""
        events = EventList([3], [KeyChange(b"k", NEW.SerializeToString(), EvictedValue(0, 500), False)])
        self.assertRaises(ValueError, self.responses, events, prev_kv=True)

    def test_large_responses(self) -> None:
        """After a megabyte or a thousand revisions, the next revision starts a new response."""
        responses = self.responses(puts((2, RESPONSE_BYTES), (2, 0), (3, 0), (4, 0)))
        self.assertEqual([each.start for each in responses], [0, 2])
        self.assertEqual([len(each.events) for each in parsed(responses)], [2, 2])
        responses = self.responses(puts(*((2 + number // 2, 0) for number in range(2 * RESPONSE_REVISIONS + 2))))
        self.assertEqual([len(each.events) for each in parsed(responses)], [2 * RESPONSE_REVISIONS, 2])

    def test_parts(self) -> None:
        """A large value is not copied, and small ones are joined to parts of a limited size."""
        sizes = [10, SHARED_BYTES * 3, *[1_000] * 200]
        events = puts(*((2, size) for size in sizes))
        (response,) = self.responses(events)
        self.assertEqual([len(event.kv.value) for event in parsed([response])[0].events], sizes)
        copied = [len(part) for part in response.parts if part is not events.changes[1].pair]
        self.assertEqual((len(copied), response.size), (6, sum(map(len, response.parts))))
        self.assertLess(max(copied), SHARED_BYTES + 1_100)

    def test_equal_ids_share_a_message(self) -> None:
        """A small message is joined once for each id, but not kept for thousands of ids."""
        (response,) = self.responses(puts((2, 10)))
        messages = [response.join(id_field(watch_id)) for watch_id in range(1_000)]
        self.assertEqual([WatchResponse.FromString(each).watch_id for each in messages], list(range(1_000)))
        self.assertIs(response.messages[id_field(7)], messages[7])
        self.assertNotIn(id_field(999), response.messages)

    def test_slices(self) -> None:
        """A slice ends after its number of events, or of bytes."""
        for size, slices in ((SliceSize(10, 1 << 20), 10), (SliceSize(1_000, 2_000), 50)):
            self.budget = SliceBudget(size)
            steps = self.steps(puts(*[(2, 1_000)] * 100))
            self.assertEqual(len([self.budget.refill() for _ in steps]), slices)

    def test_fragments(self) -> None:
        """Fragments stay below the limit unless one event exceeds it, and all but the last one are marked."""
        for sizes, expected in (
            ([400, 400], [[400, 400]]),
            ([2_000], [[2_000]]),
            ([2_000, 400, 400, 400], [[2_000], [400, 400], [400]]),
        ):
            parts = parsed(self.responses(puts(*((2, size) for size in sizes)), fragment=True))
            self.assertEqual([[len(event.kv.value) for event in part.events] for part in parts], expected)
            self.assertEqual([part.fragment for part in parts], [True] * (len(parts) - 1) + [False])
            self.assertEqual([(part.header, part.watch_id) for part in parts], [(HEADER, 7)] * len(parts))

    def test_without_events(self) -> None:
        """A response about the watch itself has the header, too."""
        message = self.encoder.without_events(WatchResponse(watch_id=7, created=True), 9, 3)
        self.assertEqual(WatchResponse.FromString(message), WatchResponse(header=HEADER, watch_id=7, created=True))
