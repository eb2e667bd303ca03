"""HashKV: a checksum of the keys' history, with the same result on every member, whether etcd or twistedkv.

It is the CRC-32C of ``key`` followed by all records in revision order. A record is its bucket key (8 bytes main, ``_``,
8 bytes sub, big-endian, and ``t`` for a tombstone) and the encoded KeyValue. Source: etcd 3.5 ``server/mvcc/hash.go``
and ``kvstore.go``.
"""

from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Final

import google_crc32c

from twistedkv.errors import CompactedError
from twistedkv.storage.backend import Backend, RevisionRow, last_of, pack
from twistedkv.storage.mvcc.encoding import encode_columns, interleaved, revision_keys
from twistedkv.storage.mvcc.loading import compacted_in
from twistedkv.storage.paging import PAGE_BYTES, RowColumns, scan_columns, surviving_page, take_page

_EMPTY: Final = int(google_crc32c.value(b"key"))  # The name of etcd's bucket, which is hashed first.
_FILE_ROWS: Final = 1_000  # This many rows are hashed at a time in hash_rows().
_SEARCHED: Final = 10_000  # The first step searches this many main revisions for a live key.


class KVHash:
    """Computes the hash at one revision in small steps, so that the storage thread can run other calls in between.

    The hash includes all records above the compact revision. Below it, it includes those that a compaction *at the
    hashed revision* would keep, which etcd gets from its index. If the index returns nothing because there are no live
    keys, etcd does not filter at all, and hashes whatever the last compaction has left.

    Args:
        revision: the main revision to hash at; at least ``compacted``, or negative for an empty history.
        compacted: the compact revision; -1 if there was no compaction. Rows that only a later compaction drops must
            still be there.
        compacting: compute the hash that etcd computes during a compaction to ``revision``. Its index then keeps a
            deletion at exactly that revision.
        pinned: the caller keeps later compactions from deleting rows, so they do not end the hashing.
    """

    def __init__(self, revision: int, compacted: int, *, compacting: bool = False, pinned: bool = False) -> None:
        self.revision = revision
        self.compacted = compacted
        self._value = _EMPTY  # The hash of the records so far, without ``compacting``.
        self._compacting_value: int | None = None  # The hash with ``compacting``; None if that makes no difference.
        self._compacting = compacting
        self._rows_are_kept = compacting or pinned
        # The next step searches this many main revisions, up to ``revision``, for a live key.
        self._searched = _SEARCHED
        self._parts: list[tuple[int, int]] | None = None  # The remaining ranges of packed revisions, inclusive.

    @property
    def value(self) -> int:
        """The hash of the records so far."""
        return self._compacting_value if self._compacting and self._compacting_value is not None else self._value

    @property
    def alternative(self) -> int | None:
        """The hash of the same data with the opposite value of ``compacting``; None if that makes no difference.

        For example, the only key is put at revision 2, compacted at 2, and deleted at 3. The hash at 3 includes both
        records, but during a compaction to 3 only the deletion.
        """
        return self._value if self._compacting and self._compacting_value is not None else self._compacting_value

    def advance(self, backend: Backend, limit: int, limit_bytes: int = PAGE_BYTES) -> bool:
        """Hash one more page of rows. Returns whether there are more. Blocks: run it on the storage thread.

        Raises:
            CompactedError: the database has been compacted beyond ``compacted``, and may have lost rows.
        """
        if not self._rows_are_kept and self.compacted < compacted_in(backend):
            raise CompactedError
        if self._parts is None:
            self._parts = self._divide(backend)
            if self._parts is None:
                return True
        while self._parts:
            first, until = self._parts[0]
            if first > last_of(self.compacted):  # All of these rows survive, so the index by key is not needed.
                columns, more = scan_columns(backend, first, until, limit, limit_bytes)
                if self._compacting_value is not None:
                    self._compacting_value = _extend(self._compacting_value, columns)
            else:
                rows, more = surviving_page(backend, first, until, self.compacted, limit, limit_bytes)
                columns = RowColumns.of(rows)
            self._value = _extend(self._value, columns)
            if more:
                self._parts[0] = columns.revisions[-1] + 1, until
                return True
            del self._parts[0]
        return False

    def _divide(self, backend: Backend) -> list[tuple[int, int]] | None:
        """The ranges to hash; None if it takes another step to know whether there are live keys.

        The newest changes are searched first. They usually have a live key, while a search from the start would have to
        read all changes that later ones have replaced.
        """
        last, border = last_of(self.revision), last_of(self.compacted)
        if self.compacted < 0:
            return [(0, last)]
        first = max(self.revision + 1 - self._searched, 0)
        if backend.surviving(pack(first), last, self.revision, 1):
            return [(0, last)]
        if first:
            self._searched *= 8
            return None
        if self.revision > self.compacted and backend.surviving(pack(self.revision), last, -1, 1):
            self._compacting_value = _EMPTY  # Without live keys, the last change was a deletion.
        return [(0, min(border, last)), (border + 1, last)]


def hash_rows(rows: Callable[[], Iterable[RevisionRow]], revision: int, compacted: int) -> int:
    """Compute the same hash from rows that can only be read in order. Needs memory for all keys, but not for values.

    Args:
        rows: returns all rows, ascending; called two or three times.
        revision, compacted: see :class:`KVHash`.
    """
    last, border = last_of(revision), last_of(compacted)
    kept = _newest_at(rows(), last) or _newest_at(rows(), min(border, last))
    reached = takewhile(lambda row: row.revision <= last, rows())
    hashed = (row for row in reached if row.revision > border or kept.get(row.key) == row.revision)
    value = _EMPTY
    while page := take_page(hashed, _FILE_ROWS, PAGE_BYTES).rows:
        value = _extend(value, RowColumns.of(page))
    return value


def _newest_at(rows: Iterable[RevisionRow], last: int) -> dict[bytes, int]:
    """The newest revision of each key that exists at ``last``."""
    newest: dict[bytes, int] = {}
    for row in rows:
        if row.revision > last:
            break
        if row.tombstone:
            newest.pop(row.key, None)
        else:
            newest[row.key] = row.revision
    return newest


def _extend(value: int, columns: RowColumns) -> int:
    records = interleaved(revision_keys(columns), encode_columns(columns))
    return int(google_crc32c.extend(value, b"".join(records)))
