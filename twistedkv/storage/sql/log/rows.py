"""The rows of ``raft_log``, the table with a member's WAL."""

import struct
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import NamedTuple

from twistedkv.storage.wal.format import RecordType, WALContents, WALCorruptError


class WALRow(NamedTuple):
    """A record of the WAL."""

    number: int
    kind: int
    last_index: int  # The last index of the WAL before this record.
    payload: bytes


def replay(rows: Generator[WALRow], name: str, contents: WALContents) -> Iterator[tuple[WALRow, int]]:
    """Add all rows to ``contents``, which is empty. Yields each row with the highest index in it, 0 for a prologue.

    Raises:
        WALCorruptError: rows are missing or corrupt. The message begins with ``name``.
    """
    last = 0
    with closing(rows):  # After an error, an unfinished read would keep the connection busy.
        for row in rows:
            try:
                highest = _take(row, last, contents)
            except (ValueError, struct.error) as error:
                raise WALCorruptError(name, row.number, str(error)) from None
            last = row.number
            yield row, highest
    if contents.gap or not last:
        raise WALCorruptError(name, 0, contents.gap or "the log is empty")


def _take(row: WALRow, last: int, contents: WALContents) -> int:
    """Add a row to ``contents``, and return the highest index in it.

    Args:
        last: the number of the previous row; 0 for the first row.

    Raises:
        ValueError: the row does not continue the contents.
    """
    if last and row.number != last + 1:
        raise ValueError(f"it follows row {last}")
    if row.kind == RecordType.PROLOGUE:
        contents.begin_segment(row.last_index + 1)
        contents.take_prologue(row.payload, is_first=not last)
        return 0
    if not last:
        raise ValueError("the rows before it are missing")
    return contents.take(row.kind, row.payload)
