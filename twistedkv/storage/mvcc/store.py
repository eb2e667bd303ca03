"""Multi-version keys and values, with etcd's revisions, versions and tombstones.

The store works in memory and has one owner thread. :class:`KeyIndex` holds the newest pair of every live key. Each
change is also added as a row to :attr:`Store.batch`, which is written to the database asynchronously. Older revisions
and evicted values are only in the database: see :mod:`twistedkv.storage.mvcc.fetching`.

A write transaction is one short step however many keys it deletes, so no reader sees it half done. For example, a
transaction deletes a million keys:

1. :meth:`Store.delete` removes their chunks from the index. For each chunk, it adds an ``Insertion`` to ``_later_rows``
   and one to ``_later_changes``: a position in the list of rows or events, and a function that creates them.
2. :meth:`Store.end` gives the watch hub the events, and :meth:`Store.take_batch` later gives the database the rows.
   Both are a ``SplicedSequence``, which creates the items of a chunk when they are read.
3. When such a sequence is dropped, its chunks go to :attr:`Store.trash`, because freeing a million keys at once would
   block the reactor. The store's owner frees one chunk in each step.

Source of the rules: etcd ``server/storage/mvcc/kvstore_txn.go`` and ``kvstore.go``.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from twistedkv.errors import CompactedError, FutureRevisionError, InvariantError
from twistedkv.pb.encode import key_value, prefixed, varint
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.slices import SLICE, Steps
from twistedkv.storage.backend import MAX_MAIN, SUB_BITS, SUB_MASK, Batch, Bucket, RevisionRow, last_of
from twistedkv.storage.mvcc.chunks import NUMBERS, REVISION, EvictedValue, IndexChunk, length
from twistedkv.storage.mvcc.cleared import ClearedPrefix, ClearingRecords, record_keys_within
from twistedkv.storage.mvcc.fetching import META_COMPACTED as META_COMPACTED
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.ranges import PageTotals, RangeSelection, keys_needed, old_range, select
from twistedkv.storage.mvcc.recentrevisions import RecentDeletions, old_keys
from twistedkv.storage.mvcc.replaced import ReplacedPairs
from twistedkv.storage.mvcc.spliced import Insertion, SplicedSequence
from twistedkv.storage.origins import RawOrigin, packed

META_REVISION = b"revision"  # This record has the store's revision as of the last batch, in decimal.
# This record has a revision and KeyIndex.revision_sum at that revision, in decimal. Members write it.
META_LIVE = b"live_keys"
# This record has the revision up to which compaction has deleted rows, in decimal.
META_COMPACTION_DONE = b"finished_compact_revision"

FEW_KEYS: Final = 16  # If a delete has more keys than this, its rows and events are created only when they are read.
# The large deletes of a batch together count as at most about this many rows. Their rows take no memory yet, so later
# writes need not wait.
DELETE_WEIGHT_ROWS = 10_000
_new: Final = tuple.__new__  # This creates a NamedTuple in half the time of its constructor.
_ROW_BYTES: Final = 200  # The memory that a row or a record takes in addition to its key and value.


class KeyChange(NamedTuple):
    """A change of one key, for watchers."""

    key: bytes
    pair: bytes  # The encoded KeyValue. For a deletion, it has only the key and mod_revision.
    previous: bytes | EvictedValue | None  # The previous pair, or None if the key did not exist.
    deleted: bool


class ChangeSet(NamedTuple):
    """The changes of one revision, in order of their sub revision."""

    revision: int
    changes: Sequence[KeyChange]


class Store:
    """The multi-version key-value store: the current state, and the changes that are not in the database yet.

    Reads never change anything. Writes happen between :meth:`begin` and :meth:`end`: they share one main revision and
    are numbered by their sub revision.

    Args:
        index: the live keys.
        revision: the revision of the newest change; 1 for an empty store.
        compacted: the compact revision; -1 if there never was a compaction.

    Attributes:
        trash: chunks that nothing needs any more. The owner drops them little by little.
        replaced: the owner sets this if reading the database is slow.
        origin: who makes the next transaction and why; None if neither is known.
    """

    def __init__(self, index: KeyIndex, revision: int = 1, compacted: int = -1) -> None:
        self.index = index
        self.revision = revision
        self.compacted = compacted
        self.slice = SLICE
        self.subscriber: tuple[list[ChangeSet], ...] | None = None  # See subscribe().
        self.trash: list[Any] = []
        self.deletions = RecentDeletions(revision, self.trash)
        self.replaced: ReplacedPairs | None = None
        self.origin: RawOrigin | None = None
        self._page_totals = PageTotals()
        self._sub = 0
        # The changes of the open transaction. They are collected only for a subscriber.
        self._changes: list[KeyChange] = []
        # The events of the open transaction's large deletes, which have not been created yet.
        self._later_changes: list[Insertion[KeyChange]] = []
        self._later_chunks: list[IndexChunk] = []  # The deleted keys of _later_changes.
        self._new_batch()

    # --- reading -----------------------------------------------------------------------------------

    def range(self, request: RangeRequest) -> Steps[RangeSelection]:
        """Select the keys of a range request. The result is as of this call, whenever its steps run.

        Raises:
            FutureRevisionError: the revision is above the current one.
            CompactedError: the revision is below the compact revision.
        """
        key, range_end, revision = request.key, request.range_end, request.revision
        # Within a write transaction, its own changes count as the next revision.
        current = self.revision + 1 if self._sub else self.revision
        if revision > current:
            raise FutureRevisionError
        if 0 < revision < self.compacted:
            raise CompactedError
        if 0 < revision < current:
            return self._old_range(request)
        chunks = [] if request.count_only else self.index.span(key, range_end, keys_needed(request))
        # The open transaction can still change its revision, so its totals must not be remembered.
        return self._select(request, chunks, self.index.count(key, range_end), 0 if self._sub else current)

    def check_readable(self, revision: int) -> None:
        """Raise FutureRevisionError or CompactedError unless this revision can be read."""
        if revision > self.revision:
            raise FutureRevisionError
        if revision < self.compacted:
            raise CompactedError

    def frozen(self, ranges: Iterable[RangeRequest]) -> Store:
        """A copy for reading inside these ranges at the current revision. It keeps their replaced pairs in memory."""
        index = self.index.frozen_within((request.key, request.range_end) for request in ranges)
        frozen = Store(index, self.revision, self.compacted)
        frozen.slice, frozen.deletions, frozen._page_totals = self.slice, self.deletions, self._page_totals
        frozen.replaced = self.replaced
        return frozen

    def _old_range(self, request: RangeRequest) -> Steps[RangeSelection]:
        wanted = old_range(request, self._page_totals)
        chunks, total = yield from old_keys(
            wanted, self.index, self.revision, self.deletions, self.replaced, self.slice
        )
        return (yield from self._select(request, chunks, total, request.revision))

    def _select(
        self, request: RangeRequest, chunks: list[IndexChunk], total: int, revision: int
    ) -> Steps[RangeSelection]:
        selection = yield from select(request, chunks, total, self.slice)
        if revision:
            self._page_totals.add(request, revision, selection)
        return selection

    # --- writing -----------------------------------------------------------------------------------

    def begin(self) -> int:
        """Start a write transaction. Returns the main revision that its changes will get."""
        if self._sub:
            raise InvariantError("a write transaction is already open")
        if self.revision >= MAX_MAIN:
            raise InvariantError(f"revision {self.revision} is the highest possible one")
        return self.revision + 1

    def end(self) -> int:
        """End the write transaction. Returns the store's revision, which is higher by one if anything changed."""
        if self._sub:
            self.revision += 1
            self._sub = 0
            if self.origin is not None:
                self._origins.append((self.revision, self.origin))
            if self.subscriber is not None:
                changes: Sequence[KeyChange] = self._changes
                if self._later_changes:
                    changes = SplicedSequence(self._changes, self._later_changes, self.trash)
                    self._later_changes, self._later_chunks = [], []
                change_set = ChangeSet(self.revision, changes)
                for queue in self.subscriber:
                    queue.append(change_set)
                self._changes = []
        return self.revision

    @property
    def changed(self) -> bool:
        """Whether the open write transaction has changed anything."""
        return self._sub > 0

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Set ``key``. Returns the lease that it was attached to before, or 0."""
        main = self.revision + 1
        sub = self._sub
        if sub > SUB_MASK:
            raise InvariantError(f"more than {SUB_MASK} changes in one transaction")
        index = self.index
        number, at, chunk = index.find(key)
        if chunk is None:
            old, create_revision, version, old_lease = None, main, 0, 0
        else:
            _, create_revision, version, old_lease, _ = NUMBERS.unpack_from(chunk.numbers, at * NUMBERS.size)
            old = chunk.pairs[at] or chunk.entry(at)
            if self.replaced is not None:
                self.replaced.add(chunk, at, main)
        version += 1
        encoded = key_value(key, create_revision, main, version, value, lease)
        revision = main << SUB_BITS | sub
        index.put(number, at, None if old else key, encoded, (revision, create_revision, version, lease, len(value)))
        self.batch.rows.append(_new(RevisionRow, (revision, key, create_revision, version, lease, value, False)))
        self.batch_bytes += len(encoded) + _ROW_BYTES
        self._sub = sub + 1
        if self.subscriber is not None:
            self._changes.append(_new(KeyChange, (key, encoded, old, False)))
        return old_lease

    def delete(self, key: bytes, range_end: bytes = b"") -> list[IndexChunk]:
        """Delete the live keys of a range, and return them."""
        removed = self.index.remove(key, range_end)
        self.deleted(removed)
        return removed

    def switch_to(self, index: KeyIndex) -> None:
        """Replace the index in one short step."""
        self.trash += set(self.index.chunks).difference(index.chunks)
        self.index = index

    def deleted(self, removed: Sequence[IndexChunk]) -> None:
        """Add the rows and events for keys that were removed from the index."""
        main, count = self.revision + 1, length(removed)
        if self._sub + count > SUB_MASK + 1:
            raise InvariantError(f"more than {SUB_MASK} changes in one transaction")
        self.deletions.add(main, removed)
        before = self._before_transaction()
        rows, is_watched = self.batch.rows, self.subscriber is not None
        is_large = count > min(FEW_KEYS, self.slice.items)
        for chunk in removed:
            first = main << SUB_BITS | self._sub
            make_rows = partial(_tombstones, chunk.keys, first)
            make_changes = partial(_deletions, chunk, main, before)
            if is_large:
                self._later_rows.append(Insertion(len(rows), len(chunk), make_rows, chunk.keys, first))
                if is_watched:
                    self._later_changes.append(
                        Insertion(len(self._changes), len(chunk), make_changes, chunk.keys, first)
                    )
                    self._later_chunks.append(chunk)
            else:
                rows += make_rows()
                self._changes += make_changes() if is_watched else ()
                if self.replaced is not None:
                    for at in range(len(chunk)):
                        self.replaced.add(chunk, at, main)
            self._sub += len(chunk)
        weight = self._weight(count) if is_large else count
        self.batch_bytes += weight * _ROW_BYTES
        if is_large:
            self._later_row_count += weight
            self.batch.records[Bucket.META, META_REVISION] = b"%d" % main  # This keeps the batch from being empty.

    def _weight(self, count: int) -> int:
        """The number of rows that a large delete counts as.

        It is never 0, because a batch that has not grown gets no new time.
        """
        return max(1, min(count, DELETE_WEIGHT_ROWS - self._later_row_count))

    def _before_transaction(self) -> dict[bytes, bytes | EvictedValue | None]:
        """The pairs of the keys that the open transaction has changed one by one, as they were before it.

        Source: etcd ``api/v3rpc/watch.go``, which reads the previous pair of an event at its revision minus one.
        """
        before = {change.key: change.previous for change in reversed(self._changes)}
        for key, pair in before.items() if self._later_chunks else ():
            if pair is None and self.index.get(key) is None:  # A large delete may have come before the put of this key.
                for chunk in self._later_chunks:
                    at = bisect_left(chunk.keys, key)
                    if chunk.keys[at : at + 1] == [key] and chunk.column(REVISION)[at] <= last_of(self.revision):
                        before[key] = chunk.entry(at)
        return before

    def compact(self, revision: int) -> None:
        """Make revisions below ``revision`` unreadable. ``Backend.compact`` deletes their rows later.

        Raises:
            CompactedError: ``revision`` is not above that of the last compaction.
            FutureRevisionError: ``revision`` is above the current revision.
        """
        if revision <= self.compacted:
            raise CompactedError
        if revision > self.revision:
            raise FutureRevisionError
        self.compacted = revision
        self.deletions.forget(revision)
        self.batch.records[Bucket.META, META_COMPACTED] = b"%d" % revision

    def record(self, bucket: Bucket, key: bytes, value: bytes | None) -> None:
        """Add a record of a small table to the batch; ``None`` deletes it."""
        self.batch.records[bucket, key] = value
        self.batch_bytes += len(key) + len(value or b"") + _ROW_BYTES

    @property
    def batch_rows(self) -> int:
        """The number of rows that :meth:`take_batch` would return; see :data:`DELETE_WEIGHT_ROWS`."""
        return len(self.batch.rows) + self._later_row_count

    def record_all(self, records: MutableMapping[tuple[Bucket, bytes], bytes | None], size_bytes: int) -> None:
        """Like :meth:`record` for very many records, without copying them; do not use ``records`` afterwards."""
        self.batch_bytes += size_bytes + _ROW_BYTES * len(records)
        for record_key, value in self.batch.records.items():
            records.setdefault(record_key, value)
        self.batch.records = records

    def clear_records(self, cleared: Sequence[ClearedPrefix]) -> None:
        """Delete all records with these prefixes. They count as rows of a large delete."""
        for record_key in record_keys_within(self.batch.records, cleared):
            self.batch.records[record_key] = None
        self._cleared += cleared
        weight = self._weight(sum(len(prefix.keys) for prefix in cleared))
        self._later_row_count += weight
        self.batch_bytes += weight * _ROW_BYTES

    def take_batch(self) -> Batch:
        """Return the changes collected so far and start a new batch.

        After a large delete, the batch's rows are a sequence but not a list; see ``Capabilities.takes_lazy_batches``.
        """
        batch = self.batch
        if batch:
            batch.records[Bucket.META, META_REVISION] = b"%d" % self.revision
        if self._later_rows:
            batch.rows = SplicedSequence(batch.rows, self._later_rows, self.trash)  # type: ignore[assignment]
        if self._cleared:
            batch.records = ClearingRecords(batch.records, self._cleared, self.trash)
        batch.origins = packed(self._origins)
        self._new_batch()
        return batch

    def _new_batch(self) -> None:
        self.batch = Batch()
        self.batch_bytes = 0  # The approximate memory of the batch's rows.
        self._later_rows: list[Insertion[RevisionRow]] = []  # The rows of the batch's large deletes, not yet created.
        self._later_row_count = 0  # The number of rows that these deletes count as; see DELETE_WEIGHT_ROWS.
        self._cleared: list[ClearedPrefix] = []
        self._origins: list[tuple[int, RawOrigin]] = []  # The main revisions of the batch that have an origin.

    def subscribe(self, *queues: list[ChangeSet]) -> None:
        """Append the changes of each later revision to all ``queues`` of the only subscriber, the watch hub."""
        self.subscriber = queues

    def unsubscribe(self) -> None:
        """Stop collecting changes."""
        self.subscriber = None

    # --- snapshots ---------------------------------------------------------------------------------

    def restore(self, other: Store) -> None:
        """Switch to the state of ``other``, a later state of the same history. ``other`` must not be used afterwards.

        The subscriber stays, but does not get the changes in between. Changes that are not in the database yet are
        dropped: the other state includes them.

        Raises:
            InvariantError: ``other`` is an earlier state, or a transaction is open; nothing was changed.
        """
        if self._sub:
            raise InvariantError("a write transaction is open")
        if other.revision < self.revision or other.compacted < self.compacted:
            raise InvariantError(
                f"revision {other.revision}, compacted at {other.compacted}, does not come after revision "
                f"{self.revision}, compacted at {self.compacted}"
            )
        self.switch_to(other.index)
        self.revision = other.revision
        self.compacted = other.compacted
        self.deletions.forget(other.revision)
        self._new_batch()


def _tombstones(keys: Sequence[bytes], first: int) -> list[RevisionRow]:
    return [_new(RevisionRow, (revision, key, 0, 0, 0, b"", True)) for revision, key in enumerate(keys, first)]


def _deletions(chunk: IndexChunk, main: int, before: Mapping[bytes, bytes | EvictedValue | None]) -> list[KeyChange]:
    """The events for deleted keys. ``before`` has the previous pairs of keys that the same transaction has put."""
    mod_revision = b"\x18" + varint(main)  # The pair of a deletion has only this field and the key.
    return [
        _new(KeyChange, (key, prefixed(b"\n", key) + mod_revision, before.get(key, pair or chunk.entry(at)), True))
        for at, (key, pair) in enumerate(zip(chunk.keys, chunk.pairs, strict=True))
    ]
