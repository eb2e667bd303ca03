"""Large requests for keys: no turn does more than a slice of their work, and others see them whole or not at all."""

import sys
from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.selection import slow
from twistedkv.errors import StoppedError, TooManyOpsError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.slices import SliceSize
from twistedkv.state.apply import META_APPLIED_INDEX
from twistedkv.storage.backend import Bucket
from twistedkv.storage.mvcc import fetching
from twistedkv.storage.mvcc.loading import load

ALL = {"key": b"k", "range_end": b"l"}
LEASE = 7
TURN_S = 1e-6
NEWEST = pb.RangeRequest(**ALL, sort_target=pb.RangeRequest.MOD, sort_order=pb.RangeRequest.DESCEND, limit=10)
NONE_CHANGED = pb.Compare(**ALL, target=pb.Compare.VERSION, version=1)


def put(key, **fields):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **fields))


class LargeCase(SynchronousTestCase):
    """A member that runs one small slice in each turn, and whose keys all have one lease."""

    chunk_keys = 64

    def start(self, keys=100, evicted=False):
        self.member = member = ServingMember(max_txn_ops="10000")
        self.addCleanup(member.stop)
        member.store.index.chunk_keys = self.chunk_keys
        member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=100))
        puts = [put(b"k%04d" % number, value=b"old", lease=LEASE) for number in range(keys)]
        member.answer("Txn", pb.TxnRequest(success=puts))
        member.member.state.database.flush()
        if evicted:
            member.store.index.limit_bytes = 0
            member.store.index.evict()
        for slicer in (member.member.host.slicer, member.member.raft_driver.apply_queue.slicer):
            slicer.budget_s, slicer.pause_s = 0, TURN_S
        member.store.slice = SliceSize(items=16, bytes=1_000)

    def turns(self, call):
        """Yield after each turn, until ``call`` has ended."""
        for _ in range(10_000):
            if call.done:
                return
            self.member.clock.advance(TURN_S)
            yield
        self.fail("the call does not end")

    def response(self, call):
        for _ in self.turns(call):
            pass
        self.assertIsNone(call.error)
        return call.method.response.FromString(call.sent[0])

    def answer(self, name, request):
        return self.response(self.member.begin(name, request))


class WorkTests(LargeCase):
    chunk_keys = 128  # the last step of a delete executes about 40 lines for each chunk

    def most_lines(self, keys, name, request):
        """The most lines of Python that one turn executes for a request."""
        self.start(keys)
        lines = [0]

        def count(frame, event, argument):
            lines[-1] += 1
            return count

        before = sys.gettrace()
        sys.settrace(count)
        try:
            call = self.member.begin(name, request)
            for _ in self.turns(call):
                lines.append(0)
        finally:
            sys.settrace(before)
        self.assertIsNone(call.error)
        return max(lines)

    @slow
    def test_turns_do_not_grow_with_the_request(self):
        """With a thousand keys more, the longest turn has less than one line more for each of them."""
        delete = pb.DeleteRangeRequest(**ALL, prev_kv=True)
        for name, request in (
            ("Range", pb.RangeRequest(**ALL)),
            ("Range", pb.RangeRequest(**ALL, keys_only=True, min_mod_revision=2)),
            ("Range", pb.RangeRequest(**ALL, sort_target=pb.RangeRequest.VALUE)),
            ("Range", NEWEST),
            ("Txn", pb.TxnRequest(compare=[NONE_CHANGED], success=[pb.RequestOp(request_range=NEWEST)])),
            ("Txn", pb.TxnRequest(compare=[NONE_CHANGED], success=[pb.RequestOp(request_delete_range=delete)])),
            ("DeleteRange", delete),
            ("LeaseRevoke", pb.LeaseRevokeRequest(ID=LEASE)),
        ):
            small, large = (self.most_lines(keys, name, request) for keys in (100, 1_100))
            self.assertLess(large - small, 1_000, request)

    def test_response_of_a_wrapped_write_is_not_decoded(self):
        """A write that reads an old revision is proposed inside another transaction.

        Its response is neither joined nor decoded to unwrap it.
        """
        self.start()
        self.answer("Put", pb.PutRequest(key=b"k0000", value=b"new"))
        old = pb.RequestOp(request_range=pb.RangeRequest(**ALL, revision=2))
        call, parts = self.member.begin("Txn", pb.TxnRequest(success=[put(b"a"), old])), []
        reply_parts = call.reply_parts
        call.reply_parts = lambda given: parts.extend(given) or reply_parts(given)
        response = self.response(call)
        self.assertGreater(len(parts), 5)
        self.assertEqual((response.header.revision, response.succeeded, len(response.responses)), (4, True, 2))
        self.assertEqual([pair.value for pair in response.responses[1].response_range.kvs], [b"old"] * 100)

    def test_a_long_queue_of_entries(self):
        """Entries that are committed together are applied over several turns."""
        self.start()
        calls = [self.member.begin("Put", pb.PutRequest(key=b"a")) for _ in range(20)]
        done = [0] + [sum(call.done for call in calls) for _ in self.turns(calls[-1])]
        self.assertLessEqual(max(after - before for before, after in pairwise(done)), 2)


class MemoryTests(LargeCase):
    def test_too_many_nested_ranges(self):
        self.start()
        inner = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(**ALL))] * 101)
        call = self.member.begin("Txn", pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)] * 100))
        self.assertIsInstance(call.error, TooManyOpsError)


class QueryTests(LargeCase):
    def setUp(self):
        self.start(evicted=True)
        self.read, self.writes = [], []
        backend, read_pairs = self.member.backend, fetching.read_pairs
        self.patch(fetching, "read_pairs", lambda *arguments: self.note(read_pairs(*arguments)))
        write = backend.write
        self.patch(backend, "write", lambda batch: self.writes.append(batch) or write(batch))

    def note(self, found):
        self.read.append(len(found))
        return found

    def test_values_are_read_only_for_the_response(self):
        get = pb.RequestOp(request_range=pb.RangeRequest(key=b"k0001"))
        unchanged = pb.Compare(key=b"k0001", target=pb.Compare.MOD, mod_revision=2)
        for name, request, values in (
            ("Range", pb.RangeRequest(**ALL, keys_only=True), []),
            ("Range", NEWEST, [10]),
            ("Txn", pb.TxnRequest(compare=[NONE_CHANGED]), []),
            ("Txn", pb.TxnRequest(compare=[unchanged], success=[put(b"k0001")], failure=[get]), []),
            ("Put", pb.PutRequest(key=b"k0002", ignore_lease=True), []),
            ("Put", pb.PutRequest(key=b"k0003", prev_kv=True), [1]),
            ("DeleteRange", pb.DeleteRangeRequest(**ALL), []),
        ):
            self.read.clear()
            self.answer(name, request)
            self.assertEqual(self.read, values, request)
        self.assertEqual(self.writes, [])  # the values were in the database already

    def test_a_value_that_is_read_is_cached_again(self):
        self.member.store.index.limit_bytes = 1_000
        for _ in range(2):
            self.assertEqual(self.answer("Range", pb.RangeRequest(key=b"k0001")).kvs[0].value, b"old")
        self.assertEqual(self.read, [1])


class AtomicityTests(LargeCase):
    def test_a_read_sees_one_revision(self):
        """Writes go on between the slices of a range and of a transaction's compares, which do not see them."""
        everything = pb.RangeRequest(**ALL)
        for name, request in (
            ("Range", everything),
            ("Txn", pb.TxnRequest(compare=[NONE_CHANGED], success=[pb.RequestOp(request_range=everything)])),
        ):
            self.start()
            call = self.member.begin(name, request)
            for number, _ in enumerate(self.turns(call), 1):
                self.member.begin("Put", pb.PutRequest(key=b"k%04d" % (100 - number), value=b"new"))
            self.assertGreater(self.member.store.revision, 4)
            response = self.response(call)
            pairs = response.kvs if name == "Range" else response.responses[0].response_range.kvs
            self.assertEqual((response.header.revision, [pair.value for pair in pairs]), (2, [b"old"] * 100))

    def test_a_delete_is_whole_in_memory_and_after_a_crash(self):
        """In each turn, readers and the database have all keys or none, and the applied index tells which."""
        for name, request in (
            ("DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True)),
            ("LeaseRevoke", pb.LeaseRevokeRequest(ID=LEASE)),
        ):
            self.start()
            member, seen = self.member, []
            index = member.applier.applied_index
            for _ in self.turns(member.begin(name, request)):
                member.member.state.database.make_durable()
                stored = load(member.backend, 0)
                applied = int(member.backend.records(Bucket.META)[META_APPLIED_INDEX])
                seen.append((len(member.store.index), member.store.revision, len(stored.index), applied - index))
            self.assertEqual(set(seen), {(100, 2, 100, 0), (0, 3, 0, 1)})
            self.assertGreater(seen.count(seen[0]), 1)

    def test_a_stop(self):
        """A read that is half done fails when the member stops."""
        self.start()
        call = self.member.begin("Range", pb.RangeRequest(**ALL))
        self.member.stop()
        self.assertIsInstance(call.error, StoppedError)

    def test_deleted_keys_are_freed_little_by_little(self):
        self.start()
        self.answer("DeleteRange", pb.DeleteRangeRequest(**ALL))
        self.member.member.state.database.flush()
        trash = self.member.store.trash
        count = len(trash)
        self.member.member.events.tick()
        self.assertTrue(count >= len(trash) > 0)
        self.member.clock.pump([TURN_S] * (count + 1))
        self.assertEqual(trash, [])

    def test_a_revocation_frees_only_the_chunks_that_it_replaces(self):
        """A revocation frees only the chunks that it replaces.

        Otherwise each small lease would cost a slice for each chunk of the store.
        """
        self.start(keys=1_000)
        self.answer("LeaseGrant", pb.LeaseGrantRequest(ID=8, TTL=100))
        self.answer("Txn", pb.TxnRequest(success=[put(b"z%d" % number, lease=8) for number in range(20)]))
        store = self.member.store
        before = set(store.index.chunks)
        self.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=8))
        self.assertEqual(before.intersection(store.trash), before.difference(store.index.chunks))
