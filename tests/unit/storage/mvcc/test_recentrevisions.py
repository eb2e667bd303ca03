"""Recent revisions are derived from the index and the deleted keys."""

from collections.abc import Sequence
from random import Random
from typing import Any
from weakref import WeakSet

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.compiled import needs_plain_build
from tests.support.examples import examples
from tests.support.measurement.work import LineCounter
from tests.support.selection import slow
from tests.support.storage.kvmodel import Model
from tests.support.storage.requests import Request, next_page
from tests.support.storage.steps import TINY, answered, finished
from tests.unit.storage.world import LEASES, World, answer_of, outcome
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
)
from twistedkv.scheduling.slices import SLICE, SliceSize, at_once
from twistedkv.state.operations import Transaction
from twistedkv.storage.backend import Batch, Bucket, RevisionRow, last_of
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc import directories, fetching, recentrevisions, replaced
from twistedkv.storage.mvcc.chunks import KEY_BYTES, REVISION, IndexChunk, length
from twistedkv.storage.mvcc.fetching import RowsGoneError
from twistedkv.storage.mvcc.replaced import ReplacedPairs
from twistedkv.storage.mvcc.sizes import bytes_to_read

KEYS = 200


def key_of(number: int) -> bytes:
    return b"k%03d" % number


class CountingMemory(MemoryBackend):
    """Counts the keys and rows that it returns or counts."""

    work = 0

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        self.work += len(revisions)
        return super().rows(revisions)

    def keys_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> list[RevisionRow]:
        found = super().keys_at(key, range_end, last, limit)
        self.work += len(found)
        return found

    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        count = super().count_at(key, range_end, last)
        self.work += count
        return count


class PastCase(SynchronousTestCase):
    """A store with :data:`KEYS` keys at the revision ``old``, whose responses are compared with the model's."""

    def start(self, size: SliceSize = SLICE) -> None:
        self.world, self.model = World(size), Model(LEASES)
        self.backend = self.world.backend = CountingMemory()
        self.store = self.world.store
        self.store.index.limit_bytes, self.store.index.chunk_keys = 1 << 20, 32
        puts = [RequestOp(request_put=PutRequest(key=key_of(each), value=b"old")) for each in range(KEYS)]
        self.send(TxnRequest(success=puts))
        self.old = self.store.revision
        self.send(PutRequest(key=b"other"))

    setUp = start

    def send(self, request: Request) -> bytes:
        expected = outcome(lambda asked: answer_of(self.model, asked), request)
        self.assertEqual(outcome(self.world.send, request), expected, request)
        return getattr(expected, "body", b"")

    def delete(self, first: int, end: int) -> None:
        self.send(DeleteRangeRequest(key=key_of(first), range_end=key_of(end)))

    def whole(self, **fields: int) -> RangeRequest:
        return RangeRequest(key=b"k", range_end=b"l", revision=self.old, **fields)

    def work_of(self, request: RangeRequest) -> int:
        """What the database does for a request and all its further pages."""
        self.backend.work = 0
        while True:
            page = RangeResponse.FromString(self.send(request))
            if not page.more:
                return self.backend.work
            request.key = page.kvs[-1].key + b"\0"


class ModelTests(PastCase):
    @slow
    @examples(25)
    @given(seed=st.integers(0, 1 << 32))
    def test_pages_of_any_revision(self, seed: int) -> None:
        """Keys are put, deleted and created again between the pages, and deletions are forgotten at any point."""
        dice = Random(seed)
        self.patch(recentrevisions, "DELETED_RUNS", dice.choice((3, 10, 1_000, 1_000)))
        self.patch(fetching, "LOOKUP_KEYS", dice.choice((0, 4, 1_000)))
        self.patch(replaced, "REPLACED_BYTES", dice.choice((0, 3_000, 1 << 20)))
        self.start(dice.choice((TINY, SLICE)))
        self.store.replaced = dice.choice((None, ReplacedPairs(), ReplacedPairs()))

        def change() -> None:
            for _ in range(dice.choice((0, 1, 6))):
                number = dice.randrange(KEYS + 20)
                if dice.random() < 0.3:
                    self.delete(number, number + dice.choice((1, 1, 5, 70)))
                else:
                    self.send(PutRequest(key=key_of(number), value=b"%d" % self.model.revision))

        for _ in range(8):
            change()
            first = dice.randrange(KEYS)
            request = RangeRequest(
                key=key_of(first),
                range_end=dice.choice((b"\0", key_of(first + 50))),
                revision=dice.randint(1, self.model.revision),
                limit=dice.choice((0, 7, 40)),
                count_only=dice.random() < 0.2,
            )
            for _ in range(5):
                page = RangeResponse.FromString(self.send(request))
                if not page.more:
                    break
                request = next_page(request, page)
                change()


class CostTests(PastCase):
    def test_unchanged_keys_need_no_database(self) -> None:
        """Old revisions of unchanged keys are read without the database, although other keys were created among them.

        That holds for pages and for single keys.
        """
        for number in range(0, KEYS, 3):
            self.send(PutRequest(key=key_of(number) + b"/new"))
        self.delete(KEYS, KEYS + 1)
        self.assertEqual(self.work_of(self.whole(limit=30)), 0)
        self.assertEqual(self.work_of(RangeRequest(key=key_of(7), revision=self.old)), 0)

    def test_counts(self) -> None:
        self.delete(10, 150)
        for number in range(0, KEYS, 7):
            self.send(PutRequest(key=key_of(number)))
        self.assertEqual(self.work_of(self.whole(count_only=True)), 0)

    def test_changed_keys(self) -> None:
        """A key that was put again costs its entry and its row, and a deleted key only its row."""
        self.send(PutRequest(key=key_of(3)))
        self.send(PutRequest(key=key_of(90)))
        self.delete(120, 125)
        self.assertEqual(self.work_of(self.whole(limit=100)), 2 * 2 + 5)

    @needs_plain_build
    def test_page_among_many_deletions(self) -> None:
        """A later page takes no longer if ten times as many keys after it were deleted one by one."""

        def lines_of_second_page() -> int:
            first = self.whole(limit=5)
            second = next_page(first, RangeResponse.FromString(self.send(first)))
            self.send(second)
            with LineCounter() as counter:
                at_once(bytes_to_read(self.store, [second]))
                self.world.send(second)
            return counter.lines

        for number in range(KEYS // 10):
            self.delete(number, number + 1)
        before = lines_of_second_page()
        for number in range(KEYS // 10, KEYS):
            self.delete(number, number + 1)
        self.assertLess(lines_of_second_page(), 1.2 * before)

    def test_a_transaction_with_many_empty_ranges(self) -> None:
        """Each of them searches all deletions, so each is a slice of its own."""
        self.delete(0, 10)
        empty = RequestOp(request_range=RangeRequest(key=b"x", range_end=b"y", revision=self.old, count_only=True))
        done = finished(self.world.executor.read_txn(Transaction.of(TxnRequest(success=[empty] * 20))))
        self.assertGreaterEqual(len(list(done.body)), 20)

    @needs_plain_build
    def test_a_count_keeps_no_deleted_keys(self) -> None:
        """No memory is reserved for a count, so it must not collect copies of them."""
        self.start(TINY)
        self.delete(0, KEYS)
        copies: WeakSet[IndexChunk] = WeakSet()

        class Watched(IndexChunk):
            def __init__(self, *columns: Any) -> None:
                super().__init__(*columns)
                copies.add(self)

        self.patch(recentrevisions, "IndexChunk", Watched)
        self.assertLessEqual(max(len(copies) for _ in self.store.range(self.whole(count_only=True))), 1)

    def test_a_single_key(self) -> None:
        """A small value comes in the same query, and a large one only after its memory is reserved."""
        for size_bytes, expected in ((10, [0]), (100_000, [0, 1])):
            self.send(PutRequest(key=b"k", value=bytes(size_bytes)))
            self.send(PutRequest(key=b"k"))
            self.world.flush()
            steps = self.world.executor.range(RangeRequest(key=b"k", revision=self.store.revision - 1)).body
            asked, answer = [], None
            with self.assertRaises(StopIteration):
                while True:
                    query = steps.send(answer)
                    answer = query and query.run(self.backend)
                    asked += [query.size_bytes // size_bytes] if query else []
            self.assertEqual(asked, expected)


class ReplacedPairTests(PastCase):
    def setUp(self) -> None:
        self.start()
        self.store.replaced = ReplacedPairs()

    def test_recent_revisions_need_no_database(self) -> None:
        """That holds for keys and pages, also after several changes of a key, a deletion, and its return."""
        revisions = [self.store.revision]
        for change in (
            PutRequest(key=key_of(3), value=b"a"),
            PutRequest(key=key_of(3), value=b"b"),
            DeleteRangeRequest(key=key_of(4)),
            PutRequest(key=key_of(4)),
            PutRequest(key=key_of(3)),
        ):
            self.send(change)
            revisions.append(self.store.revision)
        self.patch(fetching, "StorageQuery", None)
        for self.old in revisions:
            self.work_of(self.whole(limit=50))
            self.assertEqual(self.work_of(RangeRequest(key=key_of(3), revision=self.old)), 0)

    def test_the_limit(self) -> None:
        """The oldest pairs are dropped, and read from the database."""
        self.patch(replaced, "REPLACED_BYTES", 10_000)
        for number in range(100):
            self.send(PutRequest(key=key_of(number), value=b"new"))
        self.assertTrue(9_000 < self.store.replaced.size_bytes <= 10_000)
        works = [self.work_of(RangeRequest(key=key_of(number), revision=self.old)) for number in (0, 99)]
        self.assertEqual(list(map(bool, works)), [True, False])


class DirectoryTests(PastCase):
    def entries(self) -> tuple[list[bytes], list[int], list[bytes]]:
        page = directories.DirectoryPage(b"d/", is_recursive=False, limit=100, limit_bytes=1 << 20)
        self.backend.work = 0
        finished(page.read(self.store, self.old, b""), self.store, self.backend)
        return page.keys.keys, list(page.keys.column(REVISION)), page.folders

    def test_only_a_changed_directory_needs_the_database(self) -> None:
        for change, is_changed in (
            (PutRequest(key=b"e"), False),
            (DeleteRangeRequest(key=key_of(0)), False),
            (PutRequest(key=b"d/b/3"), False),
            (PutRequest(key=b"d/a"), True),
            (PutRequest(key=b"d/new"), True),
            (PutRequest(key=b"d/new/1"), True),
            (DeleteRangeRequest(key=b"d/a"), True),
            (DeleteRangeRequest(key=b"d/c/1"), True),
        ):
            self.start()
            for key in (b"d/a", b"d/b/1", b"d/b/2", b"d/c/1"):
                self.send(PutRequest(key=key))
            self.old = self.store.revision
            expected = self.entries()
            self.send(change)
            self.assertEqual((self.entries(), self.backend.work > 0), (expected, is_changed), change)
            self.store.deletions.forget(self.store.revision)
            self.assertEqual(self.entries(), expected, change)


class KeepingTests(PastCase):
    def test_the_limit_in_bytes(self) -> None:
        """The oldest deletion is forgotten as a whole, and read from the database."""
        self.patch(recentrevisions, "DELETED_BYTES", 100 * (KEY_BYTES + 4))
        self.delete(0, 60)
        between = self.store.revision
        self.delete(60, 120)
        self.assertEqual(self.store.deletions.size_bytes, 60 * (KEY_BYTES + 4))
        self.assertEqual(self.work_of(self.whole(count_only=True)), KEYS)
        self.old = between
        self.assertEqual(self.work_of(self.whole(count_only=True)), 0)

    def test_long_keys_between_short_ones_are_counted(self) -> None:
        """Long deleted keys count towards the limit, wherever they are among short ones."""
        self.store.index.chunk_keys = 512
        for number in range(10):
            self.send(PutRequest(key=b"z%d" % number))
            self.send(PutRequest(key=b"z%d" % number + bytes(1_000)))
        self.send(DeleteRangeRequest(key=b"z", range_end=b"\0"))
        self.assertEqual(self.store.deletions.size_bytes, 20 * (KEY_BYTES + 2) + 10 * 1_000)

    def test_a_compaction_frees_only_unneeded_deletions(self) -> None:
        """A compaction frees the deletions that no readable revision needs, and no others."""
        self.delete(0, 60)
        self.old = self.store.revision
        self.delete(60, 70)
        self.send(CompactionRequest(revision=self.old))
        self.assertEqual(self.store.deletions.size_bytes, 10 * (KEY_BYTES + 4))
        self.assertEqual(self.work_of(self.whole(count_only=True)), 0)

    def test_a_snapshot(self) -> None:
        """The store has not seen the deletions that a snapshot includes."""
        behind = World()
        self.delete(0, 60)
        self.world.flush()
        behind.store.restore(self.store)
        behind.backend = self.backend
        self.world = behind
        self.assertEqual(self.work_of(self.whole(count_only=True)), KEYS)

    def test_a_frozen_store(self) -> None:
        """A key that is deleted later is still in its index, and does not count twice."""
        frozen = self.store.frozen([self.whole()])
        self.delete(0, 60)
        selection = finished(frozen.range(self.whole()), self.store, self.backend)
        self.assertEqual((length(selection.chunks), selection.total), (KEYS, KEYS))

    def test_writes_between_the_slices(self) -> None:
        self.start(TINY)
        expected = answer_of(self.model, self.whole(keys_only=True)).body
        steps = self.world.executor.range(self.whole(keys_only=True))
        for number in range(0, 60, 10):
            self.assertIsNone(next(steps.body))
            self.delete(KEYS - number - 5, KEYS - number)
        self.assertEqual(answered(steps, self.store, self.backend).body, expected)

    def test_memory_is_reserved_for_deleted_keys(self) -> None:
        request = self.whole(keys_only=True)
        self.delete(0, KEYS)
        self.assertGreater(at_once(bytes_to_read(self.store, [request])), len(self.send(request)))

    def test_a_single_key_during_its_compaction(self) -> None:
        """After each step of a compaction that the store does not know, a read has the right value or fails."""
        for request in 2 * [PutRequest(key=b"a"), PutRequest(key=b"a", value=b"1"), DeleteRangeRequest(key=b"a")]:
            self.send(request)
        self.send(PutRequest(key=b"other"))
        self.world.flush()
        newest = self.store.revision
        self.backend.write(Batch(records={(Bucket.META, fetching.META_COMPACTED): b"%d" % newest}))
        after, failures = last_of(self.old), 0
        while after:
            _, after = self.backend.compact(newest, after, 1)
            for revision in range(self.old, newest):
                try:
                    self.send(RangeRequest(key=b"a", revision=revision))
                except RowsGoneError:
                    failures += 1
        self.assertGreater(failures, 0)

    def test_a_key_that_the_database_lacks_is_an_error(self) -> None:
        """If the database lacks the old value of a key, the present value is not served in its place."""
        self.world.flush()
        self.send(PutRequest(key=key_of(3), value=b"new"))
        self.world.backend = MemoryBackend()
        self.assertRaises(RowsGoneError, self.world.send, self.whole())
