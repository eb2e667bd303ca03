"""The events that wait for all clients which do not read, and rows that watches miss."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.cgroup import FakeCgroup
from tests.support.members.services import ServingMember
from tests.support.protocols.calls import NarrowCall, RecordedCall
from twistedkv.config.memory import MemoryLimit
from twistedkv.errors import Code
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.persistence import database
from twistedkv.server.watch import backlog, history
from twistedkv.storage.backend import DamagedError

VALUE = bytes(100_000)


class WatchCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)

    def watch(self, key: bytes, **fields: bool) -> RecordedCall:
        """A stream that has room for one message with events."""
        call = self.member.begin("Watch", kind=NarrowCall)
        call.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, **fields)).SerializeToString())
        call.read()
        return call

    def put(self, key: bytes) -> int:
        return self.member.answer("Put", pb.PutRequest(key=key, value=VALUE)).header.revision


class BacklogTests(WatchCase):
    """There is room for two and a half events."""

    def setUp(self) -> None:
        super().setUp()
        self.backlog = self.member.hub.delivery.backlog
        self.patch(backlog, "BACKLOG_BYTES", 250_000)

    def test_shared_events_count_once(self) -> None:
        calls = [self.watch(b"k") for _ in range(10)]
        self.put(b"k")
        self.assertEqual([(len(call.sent), call.done) for call in calls], [(2, False)] * 10)

    def test_the_stream_that_is_full_for_longest_ends(self) -> None:
        """Streams whose client has read, or has left, no longer count."""
        reading, leaving, oldest, *others = calls = [self.watch(b"%d" % number) for number in range(6)]
        self.put(b"0")
        self.put(b"1")
        reading.read()
        leaving.leave()
        for number in range(2, len(calls)):
            self.put(b"%d" % number)
            self.assertLessEqual(self.backlog.held_bytes, backlog.BACKLOG_BYTES)
        self.assertEqual(oldest.error.code, Code.UNAVAILABLE)
        self.assertEqual([call.done for call in [reading, *others]], [False] * 4)
        self.assertEqual(self.member.hub.watchers, 4)


class LargeRevisionTests(WatchCase):
    """A deletion of 3,000 keys, whose events are more than a member always has room for."""

    def delete(self, free_bytes: int) -> list[pb.WatchResponse]:
        """Returns the last response of a watch for all keys, and of one for a single key."""
        self.patch(history, "BATCH_BYTES", 10_000)
        cgroup = FakeCgroup(1 << 20)
        for start in range(0, 3000, 100):
            puts = [pb.RequestOp(request_put={"key": b"k%04d" % number}) for number in range(start, start + 100)]
            self.member.answer("Txn", pb.TxnRequest(success=puts))
        calls = self.watch(b"k", range_end=b"l"), self.watch(b"k2999")
        cgroup.free_bytes, self.member.hub.delivery.memory.limit = free_bytes, cgroup.limit
        self.member.hub.shared.recent.revision_bytes = 10_000
        self.revision = self.member.answer(
            "DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l")
        ).header.revision
        self.member.clock.pump([0.1] * 5)
        return [pb.WatchResponse.FromString(call.sent[-1]) for call in calls]

    def test_events_that_fit_are_sent(self) -> None:
        self.assertEqual([len(response.events) for response in self.delete(free_bytes=1 << 20)], [3000, 1])

    def test_otherwise_only_the_large_watch_has_to_read_again(self) -> None:
        large, small = self.delete(free_bytes=200_000)
        self.assertEqual((large.canceled, large.compact_revision, len(small.events)), (True, self.revision + 1, 1))


class MemoryLimitTests(WatchCase):
    """A deletion of three values, where a response has room for two."""

    def setUp(self) -> None:
        super().setUp()
        limit = MemoryLimit(20 * len(VALUE))
        self.member.hub.delivery.memory.limit = self.member.member.requests.read_memory.limit = limit
        for key in (b"a", b"b", b"c"):
            self.put(key)
        self.member.store.index.limit_bytes = 0
        self.member.store.index.evict()

    def test_only_the_watch_with_too_many_previous_values_is_canceled(self) -> None:
        """Watches for fewer of them, or for none, get their events."""
        wanted = (b"d", True), (b"c", True), (b"d", False)
        calls = [self.watch(b"a", range_end=end, prev_kv=prev_kv) for end, prev_kv in wanted]
        self.member.answer("DeleteRange", pb.DeleteRangeRequest(key=b"a", range_end=b"d"))
        self.member.turn()
        responses = [pb.WatchResponse.FromString(call.sent[-1]) for call in calls]
        found = [(response.canceled, len(response.events)) for response in responses]
        self.assertEqual(found, [(True, 0), (False, 2), (False, 3)])
        self.assertEqual(responses[1].events[1].prev_kv.value, VALUE)

    def test_small_previous_values_need_room_for_their_copies(self) -> None:
        for free_bytes, is_canceled in ((4 * len(VALUE), True), (5 * len(VALUE), False)):
            self.patch(MemoryLimit, "free_bytes", lambda _, free_bytes=free_bytes: free_bytes)
            for number in range(40):
                self.member.answer("Put", pb.PutRequest(key=b"s%d" % number, value=bytes(len(VALUE) // 20)))
            self.member.store.index.evict()
            call = self.watch(b"s", range_end=b"t", prev_kv=True)
            self.member.answer("DeleteRange", pb.DeleteRangeRequest(key=b"s", range_end=b"t"))
            self.member.turn()
            self.assertEqual(pb.WatchResponse.FromString(call.sent[-1]).canceled, is_canceled)

    def test_a_write_that_returns_too_much_is_refused(self) -> None:
        """It changes nothing, and a smaller one succeeds."""
        delete = pb.DeleteRangeRequest(key=b"a", range_end=b"d", prev_kv=True)
        read_and_put = [{"request_range": {"key": b"a", "range_end": b"d"}}, {"request_put": {"key": b"x"}}]
        for name, request in (
            ("DeleteRange", delete),
            ("Txn", pb.TxnRequest(success=[{"request_delete_range": delete}])),
            ("Txn", pb.TxnRequest(success=read_and_put)),
        ):
            self.assertEqual(self.member.call(name, request).error.code, Code.RESOURCE_EXHAUSTED)
        delete.range_end = b"c"
        self.assertEqual(len(self.member.answer("DeleteRange", delete).prev_kvs), 2)


class MissingRowTests(WatchCase):
    def test_a_missing_previous_pair_stops_the_member(self) -> None:
        """A missing previous pair that was live at the compact revision stops the member.

        The member stops in order to be repaired, and does not retry for ever.
        """
        self.member.answer("Compact", pb.CompactionRequest(revision=self.put(b"k")))
        self.member.clock.pump([0.01] * 2)
        self.member.store.index.limit_bytes = 0
        self.member.store.index.evict()
        self.patch(database, "read_unless_compacted", lambda keys, backend: {})
        self.watch(b"k", prev_kv=True)
        self.put(b"k")
        self.assertIsInstance(self.member.station.failures.pop(), DamagedError)
