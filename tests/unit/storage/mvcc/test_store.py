"""The store: each rule on its own."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.hashes import hash_kv
from tests.support.storage.requests import Requests
from tests.support.storage.steps import TINY, answered, entries_of
from tests.unit.storage.soundbackends import BasicBackend
from tests.unit.storage.world import World, outcome
from twistedkv.errors import CompactedError, FutureRevisionError, InvariantError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
)
from twistedkv.scheduling.slices import SLICE
from twistedkv.state.lease import Lessor
from twistedkv.state.txn import RequestExecutor
from twistedkv.storage.backend import FROM_KEY, MAX_MAIN, SUB_MASK, BackendError, Batch, Bucket, RevisionRow, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc import loading
from twistedkv.storage.mvcc import store as store_module
from twistedkv.storage.mvcc.chunks import LEASE
from twistedkv.storage.mvcc.fetching import RowsGoneError
from twistedkv.storage.mvcc.hashkv import hash_rows
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import (
    META_COMPACTED,
    META_REVISION,
    ChangeSet,
    KeyChange,
    Store,
)

BIG = b"v" * 200  # This value is large enough to be evicted.


def new_store(limit_bytes: int = 1 << 30) -> Store:
    """Create an empty store."""
    return Store(KeyIndex(limit_bytes))


def put(store: Store, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
    """Put a key in its own transaction. Returns the store's revision after it."""
    store.begin()
    store.put(key, value, lease)
    return store.end()


def delete(store: Store, key: bytes, range_end: bytes = b"") -> list[tuple[bytes, int]]:
    """Delete a range in its own transaction."""
    store.begin()
    deleted = store.delete(key, range_end)
    store.end()
    return [each for chunk in deleted for each in zip(chunk.keys, chunk.column(LEASE), strict=True)]


def read(store: Store, request: RangeRequest, backend: MemoryBackend | None = None) -> RangeResponse:
    """Process a range request."""
    return RangeResponse.FromString(answered(RequestExecutor(store, Lessor()).range(request), store, backend).body)


def keys_of(response: RangeResponse) -> list[bytes]:
    return [pair.key for pair in response.kvs]


class RevisionTests(SynchronousTestCase):
    """How revisions are counted."""

    def test_empty_store_has_revision_1(self) -> None:
        """An empty store is at revision 1, and the first write creates revision 2."""
        store = new_store()
        self.assertEqual(store.revision, 1)
        self.assertEqual(put(store, b"a"), 2)

    def test_sub_counts_inside_a_transaction(self) -> None:
        """A transaction has one main revision, and its changes are numbered from 0."""
        store = new_store()
        put(store, b"z")
        self.assertEqual(store.begin(), 3)
        store.put(b"a", b"", 0)
        store.put(b"b", b"", 0)
        self.assertTrue(store.changed)
        store.delete(b"z")
        self.assertEqual(store.end(), 3)
        self.assertEqual([row.revision for row in store.batch.rows[1:]], [pack(3, 0), pack(3, 1), pack(3, 2)])

    def test_no_change_no_revision(self) -> None:
        """Deleting nothing does not change the revision."""
        store = new_store()
        self.assertEqual(delete(store, b"a"), [])
        self.assertEqual(store.revision, 1)
        self.assertFalse(store.batch)

    def test_put_again_after_delete_is_a_new_generation(self) -> None:
        """Updates increase version and keep create_revision; after a deletion, both start anew."""
        store = new_store()
        put(store, b"a", b"1")
        put(store, b"a", b"2")
        pair = store.index.get(b"a")
        assert pair is not None
        self.assertEqual(
            KeyValue.FromString(pair),
            KeyValue(key=b"a", create_revision=2, mod_revision=3, version=2, value=b"2"),
        )
        delete(store, b"a")
        self.assertIsNone(store.index.get(b"a"))
        self.assertEqual(store.batch.rows[-1], RevisionRow(pack(4), b"a", 0, 0, 0, b"", True))
        put(store, b"a", b"3")
        self.assertEqual(store.batch.rows[-1], RevisionRow(pack(5), b"a", 5, 1, 0, b"3", False))

    def test_put_and_delete_return_the_old_lease(self) -> None:
        """A put without a lease and a delete detach the key from its lease, and return that lease."""
        store = new_store(0)
        put(store, b"a", BIG, 7)
        store.begin()
        self.assertEqual(store.put(b"a", b"", 0), 7)
        store.end()
        put(store, b"a", BIG, 8)
        store.index.evict()
        self.assertEqual(delete(store, b"a"), [(b"a", 8)])

    def test_two_open_transactions_are_refused(self) -> None:
        """Starting a transaction before the last one has ended is an error, because its changes would be mixed up."""
        store = new_store()
        store.begin()
        store.put(b"a", b"", 0)
        self.assertRaises(InvariantError, store.begin)

    def test_last_revision(self) -> None:
        """If the revision would exceed the packed form, the transaction is rejected before any change."""
        self.assertRaises(InvariantError, Store(KeyIndex(0), MAX_MAIN).begin)
        store = new_store()
        put(store, b"a")
        store.begin()
        store._sub = SUB_MASK + 1
        self.assertRaises(InvariantError, store.put, b"b", b"", 0)
        self.assertRaises(InvariantError, store.delete, b"a")
        self.assertEqual(store.index.get(b"b"), None)


class RangeTests(SynchronousTestCase):
    """Range requests, one rule at a time."""

    def setUp(self) -> None:
        self.store = new_store()
        for key in (b"c", b"a", b"b"):
            put(self.store, key, b"value of " + key)
        put(self.store, b"a", b"z")  # revision 5; create 3, version 2

    def keys(self, **fields: object) -> list[bytes]:
        """The keys returned for a range over everything."""
        request = RangeRequest(**{"key": b"\0", "range_end": b"\0", **fields})  # type: ignore[arg-type]
        return keys_of(read(self.store, request))

    def test_range_ends(self) -> None:
        """An empty range_end means a single key, ``\\0`` all keys from the first on; inverted ranges are empty."""
        for key, range_end, expected in (
            (b"b", b"", [b"b"]),
            (b"x", b"", []),
            (b"b", b"\0", [b"b", b"c"]),
            (b"\0", b"\0", [b"a", b"b", b"c"]),
            (b"a", b"c", [b"a", b"b"]),
            (b"b", b"b", []),
            (b"c", b"a", []),
        ):
            result = read(self.store, RangeRequest(key=key, range_end=range_end))
            self.assertEqual((keys_of(result), result.count), (expected, len(expected)))

    def test_limit(self) -> None:
        """``limit`` restricts the pairs and sets ``more``, but not ``count``; 0 and negative numbers mean no limit."""
        for limit, expected, more in ((1, 1, True), (3, 3, False), (4, 3, False), (0, 3, False), (-1, 3, False)):
            result = read(self.store, RangeRequest(key=b"a", range_end=b"\0", limit=limit))
            self.assertEqual((len(result.kvs), result.count, result.more), (expected, 3, more))
        self.assertEqual(self.keys(limit=(1 << 63) - 1), [b"a", b"b", b"c"])

    def test_count_only(self) -> None:
        """``count_only`` returns no pairs and ignores the limit, also at an old revision."""
        backend = MemoryBackend()
        for revision, count in ((0, 3), (2, 1)):
            request = RangeRequest(key=b"a", range_end=b"\0", count_only=True, limit=1, revision=revision)
            self.assertEqual(read(self.store, request, backend), RangeResponse(count=count))

    def test_keys_only(self) -> None:
        """``keys_only`` removes the value and keeps the other fields."""
        result = read(self.store, RangeRequest(key=b"a", keys_only=True))
        self.assertEqual(result.kvs[0], KeyValue(key=b"a", create_revision=3, mod_revision=5, version=2))

    def test_sort(self) -> None:
        """Results can be sorted by any field; a sort target without an order means ascending."""
        for target, ascending in (
            (RangeRequest.KEY, [b"a", b"b", b"c"]),
            (RangeRequest.VERSION, [b"b", b"c", b"a"]),
            (RangeRequest.CREATE, [b"c", b"a", b"b"]),
            (RangeRequest.MOD, [b"c", b"b", b"a"]),
            (RangeRequest.VALUE, [b"b", b"c", b"a"]),
        ):
            self.assertEqual(self.keys(sort_target=target), ascending)
            self.assertEqual(self.keys(sort_target=target, sort_order=RangeRequest.ASCEND), ascending)
            if target != RangeRequest.VERSION:  # where b and c are equal
                down = self.keys(sort_target=target, sort_order=RangeRequest.DESCEND)
                self.assertEqual(down, ascending[::-1])

    def test_limit_cuts_before_an_implicit_sort(self) -> None:
        """Without an order, only the first limit + 1 keys are sorted; with one, all keys."""
        self.assertEqual(self.keys(sort_target=RangeRequest.MOD, limit=1), [b"b"])
        explicit = self.keys(sort_target=RangeRequest.MOD, sort_order=RangeRequest.ASCEND, limit=1)
        self.assertEqual(explicit, [b"c"])

    def test_unknown_order_is_ignored(self) -> None:
        """An unknown order is ignored, as in etcd 3.5."""
        self.assertEqual(self.keys(sort_order=7, sort_target=RangeRequest.MOD), [b"a", b"b", b"c"])

    def test_revision_bounds(self) -> None:
        """Revision bounds are inclusive, and 0 disables them; they apply before the limit, but not to ``count``."""
        self.assertEqual(self.keys(min_mod_revision=4), [b"a", b"b"])
        self.assertEqual(self.keys(max_mod_revision=4), [b"b", b"c"])
        self.assertEqual(self.keys(min_create_revision=3), [b"a", b"b"])
        self.assertEqual(self.keys(max_create_revision=2, limit=1), [b"c"])
        self.assertEqual(self.keys(max_create_revision=-1), [])
        result = read(self.store, RangeRequest(key=b"a", range_end=b"\0", min_mod_revision=5, limit=1))
        self.assertEqual((result.count, result.more), (3, False))

    def test_refused_revisions(self) -> None:
        """Revisions above the current or below the compact revision are rejected; the compact one is readable."""
        self.store.compact(4)
        for revision, error in ((6, FutureRevisionError), (3, CompactedError)):
            self.assertRaises(error, self.store.range, RangeRequest(key=b"a", revision=revision))
        self.assertEqual(keys_of(read(self.store, RangeRequest(key=b"a", revision=4), MemoryBackend())), [b"a"])
        self.assertEqual(self.keys(revision=-3), [b"a", b"b", b"c"])
        self.assertEqual(self.keys(revision=5), [b"a", b"b", b"c"])


class BatchTests(SynchronousTestCase):
    """Batches for the database."""

    def test_batch_is_taken_once(self) -> None:
        """A batch includes the revision it corresponds to, and each change is in one batch only."""
        store = new_store()
        put(store, b"a")
        self.assertGreater(store.batch_bytes, 0)
        batch = store.take_batch()
        self.assertEqual(batch.records, {(Bucket.META, META_REVISION): b"2"})
        self.assertEqual(store.batch_bytes, 0)
        self.assertFalse(store.take_batch())

    def test_a_large_delete_does_not_fill_the_backlog(self) -> None:
        """All its rows are written, but only a few count for the limit at which later writes would wait."""
        self.patch(store_module, "DELETE_WEIGHT_ROWS", 20)
        store = new_store()
        for number in range(50):
            put(store, b"%d" % number)
        store.take_batch()
        delete(store, b"0", FROM_KEY)
        self.assertEqual((store.batch_rows, len(store.take_batch().rows)), (20, 50))

    def test_many_large_deletes_do_not_fill_the_backlog(self) -> None:
        """Large deletes share one limit in the backlog. Each delete still counts, so that its revision gets a time."""
        self.patch(store_module, "DELETE_WEIGHT_ROWS", 30)
        store = new_store()
        for number in range(100):
            put(store, b"%02d" % number)
        store.take_batch()
        counted = []
        for end in (b"2", b"4", b"6", b"8"):
            delete(store, b"0", end)
            counted.append(store.batch_rows)
        self.assertEqual((counted, len(store.take_batch().rows)), ([20, 30, 31, 32], 80))

    def test_records_are_in_the_same_batch(self) -> None:
        """Records of small tables are in the same batch as the rows; None deletes a record."""
        store = new_store()
        store.record(Bucket.ALARMS, b"k", None)
        self.assertEqual(store.take_batch().records[Bucket.ALARMS, b"k"], None)


class CompactionTests(SynchronousTestCase):
    """Which revisions can be compacted."""

    def test_refused_revisions(self) -> None:
        """A revision must be above the last compaction and not above the current one; 0 is accepted once."""
        store = new_store()
        put(store, b"a")
        self.assertRaises(CompactedError, store.compact, -1)
        store.compact(0)
        self.assertRaises(CompactedError, store.compact, 0)
        self.assertRaises(FutureRevisionError, store.compact, 3)
        store.compact(2)
        self.assertEqual(store.revision, 2)
        self.assertEqual(store.batch.records[Bucket.META, META_COMPACTED], b"2")


class LoadTests(SynchronousTestCase):
    """Loading the store from the database on startup."""

    def test_history_and_evicted_values_are_not_read(self) -> None:
        """A start reads the live keys, and only those values that the cache takes."""
        backend, store, read = MemoryBackend(), new_store(), []
        for number in range(1_000):
            put(store, b"%02d" % (number % 100), bytes(100))
        backend.write(store.take_batch())
        for name in ("scan", "rows"):
            method = getattr(backend, name)
            self.patch(backend, name, lambda *args, method=method: read.extend(rows := method(*args)) or rows)
        index = load(backend, 1_200, chunk_keys=4).index
        resident = sum(type(entry) is bytes for entry in entries_of(index).values())
        self.assertEqual((len(index), resident), (100, 9))
        self.assertLess(len(read), 9 + 41)  # a binary search finds the newest revision

    def test_values_are_read_in_the_order_of_their_revisions(self) -> None:
        """A start reads each value once, in the order in which the database stores them, and gives it to its key."""
        self.patch(loading, "PAGE_ROWS", 7)
        backend, store, read = MemoryBackend(), new_store(), []
        for number in Random(1).sample(range(100), 100):
            put(store, b"%02d" % number, b"value %d" % number)
        backend.write(store.take_batch())
        rows = backend.rows
        self.patch(backend, "rows", lambda revisions: read.extend(revisions) or rows(revisions))
        self.assertEqual(entries_of(load(backend, 1 << 20, chunk_keys=4).index), entries_of(store.index))
        self.assertEqual(read, [pack(main) for main in range(2, 102)])

    def test_rows_that_are_not_indexed_yet(self) -> None:
        """A start replays them, because completing the database's index by key would write to it."""
        world, requests = World(), Requests(Random(2))
        for _ in range(30):
            outcome(world.send, requests.dice.choice((requests.put, requests.put, requests.delete))())
        world.flush()
        expected = entries_of(load(world.backend, 1 << 20).index)
        for row in world.backend.scan(0, pack(MAX_MAIN), 1_000):
            world.backend.last_indexed = lambda row=row: row.revision
            self.assertEqual(entries_of(load(world.backend, 1 << 20).index), expected)

    def test_backends_of_the_first_release(self) -> None:
        """A backend that can only scan its history gives the same store."""
        world, basic, requests = World(), BasicBackend(), Requests(Random(1))
        for _ in range(100):
            outcome(world.send, requests.dice.choice((requests.put, requests.put, requests.delete))())
        world.flush()
        basic.write(Batch(world.backend.scan(0, pack(MAX_MAIN), 1_000)))
        for limit_bytes in (0, 1 << 20):
            found, expected = (load(backend, limit_bytes) for backend in (basic, world.backend))
            self.assertEqual((found.revision, entries_of(found.index)), (expected.revision, entries_of(expected.index)))

    def test_empty_database(self) -> None:
        """An empty database gives an empty store."""
        store = load(MemoryBackend(), 0)
        self.assertEqual((store.revision, store.compacted, len(store.index)), (1, -1, 0))

    def test_revision_outlives_its_rows(self) -> None:
        """The revision survives a restart even if compaction has deleted the last rows."""
        world = World()
        world.send(PutRequest(key=b"a"))
        world.send(DeleteRangeRequest(key=b"a"))
        world.send(CompactionRequest(revision=3))
        world.compact_rows()
        world.restart()
        self.assertEqual((world.store.revision, world.store.compacted), (3, 3))

    def test_missing_rows(self) -> None:
        """If the last rows are missing, for example after an incomplete restore, the database is refused."""
        backend = MemoryBackend()
        backend.write(Batch([RevisionRow(pack(2), b"a", 2, 1, 0, b"", False)], {(Bucket.META, META_REVISION): b"3"}))
        error = self.assertRaises(BackendError, load, backend, 0)
        self.assertIn("ends at revision 2 instead of 3", str(error))


class HashTests(SynchronousTestCase):
    """HashKV. The expected hashes were computed by a real etcd."""

    def test_history_of_one_key(self) -> None:
        """After each of two puts, a delete and three compactions, the hash equals etcd's."""
        world = World()

        def hashed(revision: int = 0) -> int:
            world.flush()
            return hash_kv(world.backend, revision or world.store.revision, world.store.compacted, chunk=1)

        world.send(PutRequest(key=b"k", value=b"a"))
        world.send(PutRequest(key=b"k", value=b"b"))
        self.assertEqual(hashed(), 4201418841)
        world.send(CompactionRequest(revision=2))
        world.compact_rows()
        self.assertEqual(hashed(), 3704693457)  # revision 2 still exists, but a compaction at 3 would drop it
        world.send(DeleteRangeRequest(key=b"k"))
        self.assertEqual(hashed(), 1022910702)  # without live keys, all existing rows are hashed
        world.send(CompactionRequest(revision=3))
        self.assertEqual(hashed(), 3803549770)
        world.send(CompactionRequest(revision=4))
        self.assertEqual(hashed(), 1084519789)

    def test_revision_below_zero(self) -> None:
        """A negative revision is accepted and gives the hash of an empty history, as in etcd."""
        world = World()
        world.send(PutRequest(key=b"k"))
        world.flush()
        self.assertEqual(hash_kv(world.backend, -5, -1), hash_kv(MemoryBackend(), 1, -1))

    def test_live_key_before_many_deleted_ones(self) -> None:
        """A live key counts however many changes without one follow."""
        backend, store = MemoryBackend(), new_store()
        put(store, b"live")
        put(store, b"deleted")
        store.compact(store.revision)
        delete(store, b"deleted")
        for _ in range(5_001):
            put(store, b"deleted")
            delete(store, b"deleted")
        backend.write(store.take_batch())
        expected = hash_rows(lambda: backend.scan(0, pack(MAX_MAIN), 20_000), store.revision, store.compacted)
        self.assertEqual(hash_kv(backend, store.revision, store.compacted), expected)

    @examples(20)
    @given(st.integers(0, 1 << 32), st.integers(0, 20), st.integers(0, 20), st.integers(1, 4))
    def test_hash_does_not_depend_on_deleted_rows(self, seed: int, compacted: int, above: int, chunk: int) -> None:
        """The hash is the same before and after the rows of a compaction are deleted."""
        world = World()
        requests = Requests(Random(seed))
        for _ in range(20):
            outcome(world.send, requests.dice.choice((requests.put, requests.delete))())
        compacted = min(compacted, world.store.revision)
        revision = min(compacted + above, world.store.revision)
        world.send(CompactionRequest(revision=compacted))
        world.flush()
        before = hash_kv(world.backend, revision, compacted)
        world.compact_rows()
        self.assertEqual(hash_kv(world.backend, revision, compacted, chunk), before)


class ListenerTests(SynchronousTestCase):
    """Changes reported to watchers."""

    def test_every_revision_is_reported_once(self) -> None:
        """Each transaction is reported once, with its changes in order and the previous pairs; reads are not."""
        told: list[ChangeSet] = []
        store = Store(KeyIndex(1 << 20))
        store.put(b"a", b"1", 0)
        store.end()
        before = store.index.get(b"a")
        store.subscribe(told)
        store.begin()
        store.put(b"a", b"2", 0)
        store.put(b"b", b"3", 0)
        store.delete(b"a")
        middle = KeyValue(key=b"a", create_revision=2, mod_revision=3, version=2, value=b"2").SerializeToString()
        added = store.index.get(b"b")
        store.end()
        store.begin()
        store.delete(b"nothing")
        store.end()
        tombstone = KeyValue(key=b"a", mod_revision=3).SerializeToString()
        expected = [
            KeyChange(b"a", middle, before, False),
            KeyChange(b"b", added or b"", None, False),
            KeyChange(b"a", tombstone, before, True),  # as of the previous revision, like etcd's prev_kv
        ]
        self.assertEqual(told, [(3, expected)])

    def test_large_deletes(self) -> None:
        """Events and rows that are created when they are read equal those that are created at once."""
        results = []
        for size in (SLICE, TINY):
            store, told = Store(KeyIndex(1 << 20, chunk_keys=2)), []
            store.slice = size
            for key in b"abcdefghijkl":
                put(store, bytes([key]))
            store.subscribe(told)
            store.begin()
            store.put(b"b", b"", 0)
            store.delete(b"a", b"e")
            store.put(b"x", b"", 0)
            store.delete(b"e", b"h")
            store.put(b"f", b"", 0)
            store.delete(b"f", b"l")
            store.end()
            results.append((list(told[0].changes), store.batch_rows, list(store.take_batch().rows)))
        self.assertEqual(results[0], results[1])
        self.assertEqual(results[0][1], 12 + 3 + 12)


class RestoreTests(SynchronousTestCase):
    """Switching to another member's state."""

    def setUp(self) -> None:
        self.store = new_store()
        put(self.store, b"a")
        put(self.store, b"b", lease=7)

    def later(self) -> Store:
        """A store with the same history and three more revisions."""
        other = new_store()
        for key in (b"a", b"b", b"c"):
            put(other, key)
        delete(other, b"a")
        other.compact(3)
        put(other, b"d")
        return other

    def test_restore(self) -> None:
        """Keys, revision and compact revision are those of the other store, and writes continue from there."""
        told: list[ChangeSet] = []
        self.store.subscribe(told)
        self.store.restore(self.later())
        self.assertEqual(list(self.store.index), [b"b", b"c", b"d"])
        self.assertEqual((self.store.revision, self.store.compacted), (6, 3))
        self.assertEqual((bool(self.store.batch), self.store.batch_bytes), (False, 0))
        self.assertRaises(CompactedError, self.store.range, RangeRequest(key=b"b", revision=2))
        self.assertEqual(put(self.store, b"e"), 7)
        self.assertEqual([row.revision for row in self.store.take_batch().rows], [pack(7)])
        self.assertEqual([each.revision for each in told], [7])

    def test_an_earlier_state_is_refused(self) -> None:
        """An earlier revision or compact revision is rejected, without any change."""
        compacted = self.later()
        compacted.compacted = 5
        for ours, other in ((self.later(), self.store), (compacted, self.later())):
            before = entries_of(ours.index), ours.revision, ours.compacted, len(ours.batch.rows)
            self.assertRaises(InvariantError, ours.restore, other)
            after = entries_of(ours.index), ours.revision, ours.compacted, len(ours.batch.rows)
            self.assertEqual(after, before)

    def test_not_within_a_transaction(self) -> None:
        """The state cannot be replaced during a transaction."""
        self.store.begin()
        self.store.put(b"k", b"", 0)
        self.assertRaises(InvariantError, self.store.restore, self.later())

    def test_database_with_a_later_state(self) -> None:
        """Data that the database has compacted, but the store has not yet, is neither read nor hashed."""
        world = World()
        for value in (b"1", b"2", b"3"):
            world.send(PutRequest(key=b"k", value=value))
        world.flush()
        world.backend.write(Batch(records={(Bucket.META, META_COMPACTED): b"3"}))
        self.assertRaises(RowsGoneError, world.send, RangeRequest(key=b"k", range_end=b"l", revision=2))
        world.backend.compact(3, 0, 10)
        self.assertRaises(RowsGoneError, world.send, RangeRequest(key=b"k", revision=2))
        world.send(RangeRequest(key=b"k", revision=3))
        self.assertRaises(CompactedError, hash_kv, world.backend, 4, -1)
        self.assertIsInstance(hash_kv(world.backend, 4, 3), int)
