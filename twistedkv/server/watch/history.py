"""Reads past changes and previous pairs from the database, for watches that are behind.

Each call of the database reads one slice, so that other calls can run in between. While a few watches want only a
small part of the rows, the database searches for those rows, and the others are not read.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.pb.encode import varint
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import EventList
from twistedkv.state.watch.groups import WatchGroups
from twistedkv.state.watch.recent import BATCH_BYTES, CHANGE_BYTES
from twistedkv.storage.backend import SUB_BITS, Backend, DamagedError, RevisionRow, last_of, main_of, pack
from twistedkv.storage.changes import FindsChanges, within
from twistedkv.storage.mvcc.chunks import EvictedValue
from twistedkv.storage.mvcc.encoding import encode_rows
from twistedkv.storage.mvcc.fetching import compacted_in
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange
from twistedkv.storage.optional import method_of
from twistedkv.storage.paging import rows_page, scan_page
from twistedkv.storage.previous import previous_rows

_MOD_REVISION = b"\x18"  # The tag of KeyValue.mod_revision.
SEARCHED_RANGES = 8  # Each range needs a search of its own, so reading all rows is faster for more ranges.
SPARSE_FACTOR = 10  # A search pays off if there are this many rows for each one that is wanted.
_SEARCH_BYTES = 256 << 10  # A search counts as this part of a batch, because new watches wait for the end of the batch.

type _Ranges = set[tuple[bytes, bytes]]


class HistoryDatabase(Protocol):
    """The part of :class:`twistedkv.server.persistence.database.MemberDatabase` that watches read history from."""

    def flush(self) -> Deferred[None]:
        """Fires when everything applied so far is written."""

    def run(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Run ``function(backend, *arguments)`` on the storage thread."""

    def fetch(self, revisions: Sequence[int]) -> Deferred[dict[int, bytes]]:
        """Fires with the encoded pairs of these packed revisions, except those that a compaction has deleted."""


class HistoryBatch(NamedTuple):
    """Past revisions that are delivered together."""

    change_sets: list[ChangeSet]  # These may lack the changes that no watch wants.
    last: int  # The batch is complete up to this revision.
    compacted: int = -1  # The database's compact revision. Changes before it may be missing.


class _Rows(NamedTuple):
    """The result of one call of the database."""

    rows: list[RevisionRow]
    last: int  # No wanted row up to this packed revision is missing.


class RevisionTooLargeError(Exception):
    """The changes that the watches want of one revision do not fit in memory."""

    def __init__(self, revision: int, keys: list[bytes]) -> None:
        self.revision = revision
        self.keys = keys  # A sample of the changed keys.


class HistoryReader:
    """The past changes in one member's database. The methods raise BackendError if it cannot be read."""

    def __init__(self, database: HistoryDatabase, budget: SliceBudget, memory: MemoryAccount) -> None:
        self._memory = memory
        self._database = database
        self._budget = budget
        self._written = 0  # The database is known to have all revisions up to this one.
        self._declined: _Ranges = set()  # The database does not search for these ranges, so it is not asked again.

    def read(self, first: int, last: int, wanted: WatchGroups) -> Steps[HistoryBatch]:
        """Read a batch of whole revisions from ``first`` on, at most up to ``last``, which must be applied.

        Previous pairs are only looked up: they are :class:`EvictedValue`, like those of recent changes.

        Raises:
            RevisionTooLargeError: the first revision does not fit in memory, together with a response.
        """
        change_sets: list[ChangeSet] = []
        changes: list[KeyChange] = []
        start, newest, current, size = pack(first), last, 0, 0
        wants_puts = any(watch.options.puts for watch in wanted)
        ranges = wanted.ranges(SEARCHED_RANGES)
        limit = 0  # The most rows that the next search may find; 0 if all rows are read instead.
        while start <= last_of(last):
            if start > last_of(self._written):
                yield self._database.flush()
                self._written = newest
            end = last_of(min(last, self._written))
            page: _Rows | None
            if limit:
                page = yield self._database.run(_search, ranges, start, end, self._budget.size._replace(items=limit))
                size += _SEARCH_BYTES
            else:
                page = yield self._database.run(_scan, start, end, self._budget.size)
            if page is None:
                self._declined, limit = ranges, 0
                continue
            rows = page.rows if wants_puts else [row for row in page.rows if row.tombstone]
            keys = yield from self._wanted_keys(rows, wanted)
            rows = [row for row in rows if row.key in keys]
            size += sum(CHANGE_BYTES + len(row.key) + len(row.value) for row in page.rows if row.key not in keys)
            replacing = [row for row in rows if keys[row.key] and row.version != 1]
            previous = (yield self._database.run(_previous, replacing)) if replacing else {}
            for row, pair in zip(rows, encode_rows(rows), strict=True):
                main = row.revision >> SUB_BITS
                if main != current:
                    if size >= BATCH_BYTES and change_sets:
                        last = main - 1
                        break
                    current, changes = main, []
                    change_sets.append(ChangeSet(main, changes))
                if row.tombstone:
                    pair += _MOD_REVISION + varint(main)
                before = previous.get(row.revision)
                changes.append(KeyChange(row.key, pair, before, bool(row.tombstone)))
                size += CHANGE_BYTES + len(pair) + (before.value_bytes if before else 0)
            if limit and len(page.rows) * SPARSE_FACTOR > main_of(page.last - start):
                limit = 0
            elif not limit and ranges and ranges != self._declined and _are_sparse(ranges, page.rows):
                limit = len(page.rows)  # This is fewer if the rows are large, and so slower to search.
            start = page.last + 1
            if size >= BATCH_BYTES:
                last = min(last, main_of(start - 1))
                if changes and last >= current and not self._has_room(changes):
                    if len(change_sets) == 1:
                        raise RevisionTooLargeError(current, [each.key for each in changes[:: len(changes) // 256 + 1]])
                    last = change_sets.pop().revision - 1
        if last == newest:
            self._declined = set()
        return HistoryBatch(change_sets, last, (yield self._database.run(compacted_in)))

    def _has_room(self, changes: list[KeyChange]) -> bool:
        """Whether the changes of a revision are few, or the free memory could hold as much again."""
        limit, size_bytes = self._memory.limit, len(changes) * (CHANGE_BYTES + len(changes[-1].key))
        return size_bytes <= limit.margin_bytes // 2 or limit.has_room(size_bytes)

    def fetch_previous(self, lacking: Iterable[EventList]) -> Steps[int]:
        """Replace the evicted previous pairs of events, with one query for each slice of them.

        Returns:
            The highest revision whose previous pair the database no longer has, which shows that it is compacted up to
            there; -1 if there is none.
        """
        budget, compacted = self._budget, -1
        # Each item has an event list, a position in it, and the packed revision of the previous pair.
        places: list[tuple[EventList, int, int]] = []
        size = 0
        for events in lacking:
            for place, change in enumerate(events.changes):
                if isinstance(change.previous, EvictedValue):
                    places.append((events, place, change.previous.revision))
                    size += change.previous.value_bytes
                    if len(places) >= budget.size.items or size >= budget.size.bytes:
                        compacted = max(compacted, (yield from self._fetch(places)))
                        places, size = [], 0
                if budget.spend(1):
                    yield
            events.lacks_previous = False
        return max(compacted, (yield from self._fetch(places))) if places else compacted

    def _wanted_keys(self, rows: list[RevisionRow], wanted: WatchGroups) -> Steps[dict[bytes, bool]]:
        """The keys of the rows that are watched, and whether a watch wants their previous pairs."""
        keys: dict[bytes, bool] = {}
        for key in dict.fromkeys([row.key for row in rows]):
            groups = wanted.by_range.matching(key)
            for group in groups:
                keys[key] = group.options.prev_kv
                if group.options.prev_kv:
                    break
            if self._budget.spend(wanted.by_range.lookup_items + len(groups)):
                yield
        return keys

    def _fetch(self, places: list[tuple[EventList, int, int]]) -> Steps[int]:
        pairs: dict[int, bytes] = yield self._database.fetch(list({revision for _, _, revision in places}))
        compacted = -1
        for events, place, revision in places:
            key, pair, _, deleted = events.changes[place]
            events.changes[place] = KeyChange(key, pair, pairs.get(revision), deleted)
            if revision not in pairs:
                compacted = max(compacted, events.revisions[place])
        if compacted >= 0:
            yield self._database.run(_check_compacted, compacted)
        return compacted


def _scan(backend: Backend, first: int, last: int, size: SliceSize) -> _Rows:
    rows, more = scan_page(backend, first, last, size.items, size.bytes)
    return _Rows(rows, rows[-1].revision if more else last)


def _are_sparse(ranges: _Ranges, rows: list[RevisionRow]) -> bool:
    """Whether few of the last rows are in these ranges."""
    sample = rows[-100:]
    return SPARSE_FACTOR * sum(within(row.key, key, end) for row in sample for key, end in ranges) < len(sample)


def _search(backend: Backend, ranges: _Ranges, first: int, last: int, size: SliceSize) -> _Rows | None:
    """Like :func:`_scan`, but only for the rows of these ranges; None if the database declines to search."""
    revisions: set[int] = set()
    for key, end in ranges:
        found = method_of(backend, FindsChanges.next_changes)(key, end, first, last, size.items)
        if found is None:
            return None
        revisions.update(found.revisions)
        last = found.last
    wanted = sorted(revision for revision in revisions if revision <= last)[: size.items]
    rows, more = rows_page(backend, wanted, size.bytes)
    more = more or len(rows) == size.items
    return _Rows(rows, rows[-1].revision if more else last)


def _check_compacted(backend: Backend, revision: int) -> None:
    """Raise DamagedError unless a compaction explains why a pair that ``revision`` has replaced is missing."""
    if compacted_in(backend) < revision:
        raise DamagedError("the database is damaged: the row of a key is missing")


def _previous(backend: Backend, rows: list[RevisionRow]) -> dict[int, EvictedValue]:
    """The pairs as of the revision before each row (etcd ``api/v3rpc/watch.go``), by the row's packed revision."""
    return {later: EvictedValue(row.revision, row.value_bytes) for later, row in previous_rows(backend, rows).items()}
