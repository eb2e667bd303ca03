"""Under a memory limit, only a response that does not fit is refused."""

from itertools import count

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services import rangestream
from twistedkv.config.memory import MemoryLimit
from twistedkv.errors import Code, FutureRevisionError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.core.readmemory import ResponseTooLargeError, within_memory

VALUE = bytes(100_000)
ALL = {"key": b"a", "range_end": b"z"}
PUT = {"request_put": {"key": b"z"}}


class ResponseTests(SynchronousTestCase):
    """Five large values precede a small one, and two of them fit in the free memory."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.memory = self.member.member.requests.read_memory
        self.memory.limit = MemoryLimit(10 * len(VALUE))
        self.free_bytes = 5 * len(VALUE)
        self.patch(MemoryLimit, "free_bytes", lambda _: self.free_bytes)
        for key in (b"a", b"b", b"c", b"d", b"e"):
            self.put(key, VALUE)
        self.revision = self.put(b"f", b"small")

    def put(self, key: bytes, value: bytes, lease: int = 0) -> int:
        return self.member.answer("Put", pb.PutRequest(key=key, value=value, lease=lease)).header.revision

    def read(self, **fields) -> int:
        return len(self.member.answer("Range", pb.RangeRequest(**ALL, **fields)).kvs)

    def assert_refused(self, name, request) -> None:
        self.assertEqual(self.member.call(name, request).error.code, Code.RESOURCE_EXHAUSTED)

    def test_only_the_returned_pairs_count(self) -> None:
        self.assertEqual(self.read(keys_only=True), 6)
        self.assertEqual(self.read(limit=2), 2)
        self.assertEqual(self.read(limit=3, sort_order="DESCEND"), 3)
        self.assertEqual(self.read(limit=1, sort_order="ASCEND", sort_target="VALUE"), 1)
        self.assertEqual(self.read(min_mod_revision=self.revision), 1)
        self.assertEqual(self.read(revision=self.revision - 4), 2)
        self.assert_refused("Range", pb.RangeRequest(**ALL, limit=3))
        self.assert_refused("Range", pb.RangeRequest(**ALL, revision=self.revision - 1))
        self.assert_refused("RangeStream", pb.RangeRequest(**ALL, limit=-1))

    def test_the_free_memory_decides(self) -> None:
        """A quarter of the limit stays free for writes."""
        self.free_bytes = 7 * len(VALUE)
        self.assert_refused("Range", pb.RangeRequest(**ALL))
        self.free_bytes = 8 * len(VALUE)
        self.assertEqual(self.read(), 6)
        deletion = self.member.answer("DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
        self.assertEqual(len(deletion.prev_kvs), 6)

    def test_json_needs_more(self) -> None:
        self.patch(RecordedCall, "is_json", True)
        self.assert_refused("Range", pb.RangeRequest(**ALL, limit=2))

    def test_compares_and_the_other_branch_do_not_count(self) -> None:
        compare = [{**ALL, "target": "VALUE", "result": "NOT_EQUAL", "value": b"other"}]
        for writes in ([], [PUT]):
            large = [{"request_txn": {"success": [{"request_range": ALL}]}}, *writes]
            self.assert_refused("Txn", pb.TxnRequest(compare=compare, success=large))
            self.assertEqual(self.member.store.revision, self.revision)
            self.member.answer("Txn", pb.TxnRequest(compare=compare, success=writes, failure=large))
            self.assertEqual(self.member.store.revision, self.revision + len(writes))

    def test_the_ranges_of_a_transaction_add_up(self) -> None:
        self.assert_refused("Txn", pb.TxnRequest(success=[{"request_range": {"key": b"a"}}] * 3))

    def test_a_range_that_the_transaction_has_deleted_does_not_count(self) -> None:
        self.member.answer("Txn", pb.TxnRequest(success=[{"request_delete_range": ALL}, {"request_range": ALL}]))

    def test_other_errors_stay(self) -> None:
        call = self.member.call("Range", pb.RangeRequest(**ALL, revision=99))
        self.assertIsInstance(call.error, FutureRevisionError)

    def test_the_keys_of_a_lease_are_counted(self) -> None:
        self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60))
        self.put(VALUE * 2, b"", lease=1)
        request = pb.LeaseTimeToLiveRequest(ID=1, keys=True)
        self.assertEqual(len(self.member.answer("LeaseTimeToLive", request).keys), 1)
        self.put(VALUE, b"", lease=1)
        self.assert_refused("LeaseTimeToLive", request)

    def test_a_small_read_is_not_ended(self) -> None:
        self.patch(MemoryLimit, "margin_bytes", 100 * len(VALUE))
        self.put(b"a", b"")
        steps = count()
        self.patch(MemoryLimit, "free_bytes", lambda _: len(VALUE) // 4 ** next(steps))
        self.assertEqual(self.read(revision=self.revision), 6)

    def test_a_read_ends_when_the_memory_runs_out(self) -> None:
        """The estimate misses the replaced values. Little free memory alone ends no read within its share."""
        self.patch(MemoryLimit, "max_read_bytes", 100 * len(VALUE))
        for key in (b"a", b"b", b"c", b"d", b"e"):
            self.put(key, b"")
        self.free_bytes = 1_000
        self.assertEqual(self.read(revision=self.revision), 6)
        steps = count()
        self.patch(MemoryLimit, "free_bytes", lambda _: len(VALUE) // 4 ** next(steps))
        self.assert_refused("Range", pb.RangeRequest(**ALL, revision=self.revision))

    def test_a_read_within_its_share_may_use_most_of_the_margin(self) -> None:
        self.patch(MemoryLimit, "max_read_bytes", 100 * len(VALUE))
        self.put(b"a", b"")
        first = iter([self.free_bytes])
        self.patch(MemoryLimit, "free_bytes", lambda limit: next(first, limit.margin_bytes // 2))
        self.assertEqual(self.read(revision=self.revision), 6)

    def test_deleted_values_are_counted(self) -> None:
        """They may exceed the free memory by an eighth of the limit, because the allocator may have that much."""
        self.free_bytes = 3 * len(VALUE)
        deleted_at = self.member.answer("DeleteRange", pb.DeleteRangeRequest(**ALL)).header.revision
        old = pb.RangeRequest(**ALL, revision=self.revision)
        self.assert_refused("Range", old)
        for writes in ([], [PUT]):
            self.assert_refused("Txn", pb.TxnRequest(success=[{"request_range": old}, *writes]))
        self.assertEqual(self.member.store.revision, deleted_at)
        self.free_bytes = 4 * len(VALUE)
        self.assertEqual(self.read(revision=self.revision), 6)

    def test_the_estimate_decides_how_much_stays_free(self) -> None:
        def finish(estimate_bytes):
            sizes, free = iter([estimate_bytes]), iter([self.free_bytes])
            self.patch(MemoryLimit, "free_bytes", lambda limit: next(free, limit.margin_bytes // 2))
            return list(within_memory(self.memory.limit, (n for n in range(3)), lambda: next(sizes, 5 * len(VALUE))))

        self.assertEqual(finish(0), [0, 1, 2])
        self.assertRaises(ResponseTooLargeError, finish, 5 * len(VALUE))

    def test_a_stream_cuts_its_parts(self) -> None:
        self.patch(rangestream, "CUT_PART_BYTES", len(VALUE) // 2)
        for revision, limit in ((0, 0), (self.revision, 0), (self.revision, 4)):
            call = self.member.call("RangeStream", pb.RangeRequest(**ALL, revision=revision, limit=limit))
            parts = [pb.RangeStreamResponse.FromString(message).range_response for message in call.sent]
            keys = [[pair.key.decode() for pair in part.kvs] for part in parts]
            self.assertEqual(keys, [[key] for key in "abcdef"[: limit or None]])
            self.assertEqual((parts[-1].count, parts[-1].more), (6, limit > 0))
            self.member.answer("DeleteRange", pb.DeleteRangeRequest(**ALL))

    def test_a_write_loses_only_its_response_when_the_memory_runs_out(self) -> None:
        self.patch(MemoryLimit, "max_read_bytes", 6 * len(VALUE))
        self.member.member.state.database.memory = self.memory.limit
        self.member.store.index.limit_bytes = self.free_bytes = 0
        self.member.store.index.evict()
        self.assert_refused("DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
        self.assertEqual(self.put(b"a", b""), self.revision + 2)
