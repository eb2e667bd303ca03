"""Reads any backend in pages that are limited by bytes, too, so that large values do not fill the memory.

The methods of :class:`~twistedkv.storage.backend.Backend` limit only the number of rows. A backend that knows the size
of a row before it reads the value implements methods of :class:`SizedBackend`. Other backends are asked for a few rows
at a time. All functions block.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, runtime_checkable

from twistedkv.storage.backend import MAX_MAIN, Backend, PagedBackend, RevisionRow, last_of
from twistedkv.storage.optional import Exposes, method_of, optional, overrides

PAGE_BYTES: Final = 4 << 20  # A good limit for the keys and values of a page, for work that reads the whole database.
UNKNOWN: Final = -1  # This stands for the length of a value that a backend does not report.

# A backend that cannot report sizes is asked for this many rows per call, which is 48 MiB with the largest usual
# values.
_BLIND_ROWS: Final = 32
_MEASURED_ROWS: Final = 500  # This many rows are read per call when values are read to learn their lengths.
# A backend that cannot report sizes examines at most this many rows per compaction step.
_BLIND_STEP_ROWS: Final = 5_000


class Page(NamedTuple):
    """The first rows of a result. It ends with the row that reaches a limit, so it is empty only if the result is."""

    rows: list[RevisionRow]
    more: bool  # Whether a limit was reached, so that further rows may follow.


class RowColumns(NamedTuple):
    """The fields of rows, each in a sequence of its own. Work on many rows costs half as much in this form."""

    revisions: Sequence[int]  # The packed revisions.
    keys: Sequence[bytes]
    create_revisions: Sequence[int]
    versions: Sequence[int]
    leases: Sequence[int]
    values: Sequence[bytes]
    tombstones: Sequence[bool]

    @classmethod
    def of(cls, rows: Iterable[RevisionRow]) -> RowColumns:
        """Transpose rows."""
        return cls._make(list(zip(*rows, strict=True)) or (() for _ in cls._fields))


class ColumnPage(NamedTuple):
    """A :class:`Page` by columns."""

    columns: RowColumns
    more: bool


class KeyColumns(NamedTuple):
    """Keys without their values, in bytewise order. The lists have the same length."""

    revisions: list[int]  # The packed revisions.
    keys: list[bytes]
    create_revisions: list[int]
    versions: list[int]
    leases: list[int]
    value_bytes: list[int]  # The length of each value, or UNKNOWN.

    @classmethod
    def of(cls, rows: Iterable[Sequence[object]]) -> KeyColumns:
        """Transpose rows that have these six fields."""
        columns = [list(column) for column in zip(*rows, strict=True)]
        return cls._make(columns or ([] for _ in cls._fields))


class Scanned(Protocol):
    """Anything that can scan rows: a backend, or a reader of its database."""

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        """See :meth:`~twistedkv.storage.backend.Backend.scan`."""


class SizedBackend(PagedBackend, Protocol):
    """The methods of a backend that knows the sizes of its rows. It may leave out any of them.

    The body of each method is the default. The member calls them through the functions of this module.
    """

    @optional(Exposes.PAGE)
    def scan_page(self, first: int, last: int, limit: int, limit_bytes: int) -> Page:
        """The rows of ``scan``, up to the one with which their keys and values reach ``limit_bytes``."""
        rows = _in_parts(lambda start, count: self.scan(start, last, count), first, limit)
        return take_page(rows, limit, limit_bytes)

    @optional(Exposes.RAW_VALUES)
    def scan_columns(self, first: int, last: int, limit: int, limit_bytes: int) -> ColumnPage:
        """The result of :meth:`scan_page` by columns."""
        rows, more = scan_page(self, first, last, limit, limit_bytes)
        return ColumnPage(RowColumns.of(rows), more)

    @optional(Exposes.PAGE)
    def surviving_page(self, first: int, last: int, compacted: int, limit: int, limit_bytes: int) -> Page:
        """The rows of ``surviving``, up to the one with which their keys and values reach ``limit_bytes``.

        A backend that implements this must also keep each step of ``compact`` short, whatever the limit.
        """
        rows = _in_parts(lambda start, count: self.surviving(start, last, compacted, count), first, limit)
        return take_page(rows, limit, limit_bytes)

    @optional(Exposes.PAGE)
    def rows_page(self, revisions: Sequence[int], limit_bytes: int) -> Page:
        """The rows of ``rows``, which ascend, up to the one with which their keys and values reach ``limit_bytes``."""
        wanted = sorted(set(revisions))
        parts = (self.rows(wanted[start : start + _BLIND_ROWS]) for start in range(0, len(wanted), _BLIND_ROWS))
        return take_page((row for part in parts for row in part), len(wanted) + 1, limit_bytes)

    @optional(Exposes.COLUMNS)
    def columns_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
        """The result of ``keys_at`` by columns, with the lengths of the values.

        Only the last page has fewer than ``limit`` keys.
        """
        rows = self.keys_at(key, range_end, last, limit)
        return KeyColumns.of(
            (row.revision, row.key, row.create_revision, row.version, row.lease, UNKNOWN) for row in rows
        )

    @optional(Exposes.NOTHING)
    def last_indexed(self) -> int:
        """The packed revision up to which :meth:`columns_at` writes nothing. An index may be completed on demand."""
        return last_of(MAX_MAIN)


@runtime_checkable
class Overstating(Protocol):
    """A backend whose ``columns_at`` sometimes has only upper bounds for the lengths of the values."""

    def overstates_lengths(self) -> bool:
        """Whether the lengths of the values are only upper bounds now."""


def scan_page(source: Scanned, first: int, last: int, limit: int, limit_bytes: int = PAGE_BYTES) -> Page:
    """See :meth:`SizedBackend.scan_page`."""
    return method_of(source, SizedBackend.scan_page)(first, last, limit, limit_bytes)


def scan_columns(source: Scanned, first: int, last: int, limit: int, limit_bytes: int = PAGE_BYTES) -> ColumnPage:
    """See :meth:`SizedBackend.scan_columns`."""
    return method_of(source, SizedBackend.scan_columns)(first, last, limit, limit_bytes)


def surviving_page(
    backend: Backend, first: int, last: int, compacted: int, limit: int, limit_bytes: int = PAGE_BYTES
) -> Page:
    """See :meth:`SizedBackend.surviving_page`."""
    return method_of(backend, SizedBackend.surviving_page)(first, last, compacted, limit, limit_bytes)


def rows_page(backend: Backend, revisions: Sequence[int], limit_bytes: int = PAGE_BYTES) -> Page:
    """See :meth:`SizedBackend.rows_page`."""
    return method_of(backend, SizedBackend.rows_page)(revisions, limit_bytes)


def columns_at(backend: PagedBackend, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
    """See :meth:`SizedBackend.columns_at`."""
    return method_of(backend, SizedBackend.columns_at)(key, range_end, last, limit)


def exact_columns_at(backend: PagedBackend, key: bytes, range_end: bytes | None, last: int, limit: int) -> KeyColumns:
    """Like :func:`columns_at`, but reads the values if the backend does not know their exact lengths."""
    columns = columns_at(backend, key, range_end, last, limit)
    if UNKNOWN not in columns.value_bytes[:1] and not (
        isinstance(backend, Overstating) and backend.overstates_lengths()
    ):
        return columns
    lengths: dict[int, int] = {}
    unread = sorted(columns.revisions)
    while unread and (rows := rows_page(backend, unread[:_MEASURED_ROWS]).rows):
        lengths.update({row.revision: len(row.value) for row in rows})
        del unread[: bisect_right(unread, rows[-1].revision)]
    # A missing row is reported by the first read of its value.
    return columns._replace(value_bytes=[lengths.get(revision, 0) for revision in columns.revisions])


def last_indexed(backend: PagedBackend) -> int:
    """See :meth:`SizedBackend.last_indexed`."""
    return method_of(backend, SizedBackend.last_indexed)()


def compact_step(backend: Backend, compacted: int, after: int, limit: int) -> tuple[int, int]:
    """Call ``compact``, with a lower limit unless the backend keeps its steps short by itself."""
    if not overrides(backend, SizedBackend.surviving_page):
        limit = min(limit, _BLIND_STEP_ROWS)
    return backend.compact(compacted, after, limit)


def take_page(rows: Iterable[RevisionRow], limit: int, limit_bytes: int) -> Page:
    """Take rows until a limit is reached, and none after that."""
    taken: list[RevisionRow] = []
    for row in rows:
        taken.append(row)
        limit_bytes -= len(row.key) + len(row.value)
        if limit_bytes <= 0 or len(taken) >= limit:
            return Page(taken, True)
    return Page(taken, False)


def _in_parts(read: Callable[[int, int], list[RevisionRow]], first: int, limit: int) -> Iterator[RevisionRow]:
    """Up to ``limit`` rows from revision ``first`` on, of which ``read(first, limit)`` returns a few at a time."""
    while limit > 0:
        rows = read(first, min(limit, _BLIND_ROWS))
        yield from rows
        if len(rows) < _BLIND_ROWS:
            return
        first, limit = rows[-1].revision + 1, limit - len(rows)
