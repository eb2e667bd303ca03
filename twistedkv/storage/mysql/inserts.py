"""Inserts rows of ``revisions`` and of the WAL with prepared statements.

Compared with the text of an INSERT, that takes the member and the server less than half the CPU time for small values,
and a fifth for large ones. Each function returns False, and writes nothing, if the caller has to send text instead.
"""

from collections.abc import Iterator, Sequence
from functools import cache
from itertools import accumulate
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from sqlalchemy.exc import DBAPIError

from twistedkv.storage.backend import RevisionRow
from twistedkv.storage.checksums import with_checksums
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.schema import raft_log, revisions

if TYPE_CHECKING:
    from twistedkv.storage.mysql.driver import MySQLSession
    from twistedkv.storage.mysql.prepared import PreparedStatement

# The server keeps a prepared statement for each of these numbers of rows.
ROWS_PER_STATEMENT: Final = (256, 64, 16, 4, 1)
# The keys and values of a statement have at most this size, unless it has only one row.
STATEMENT_BYTES: Final = 1 << 20
ROW_TEXT_BYTES: Final = 300  # In the text of an INSERT, a row takes at most this much in addition to its key and value.

# The types of parameters in the binary protocol. Numbers are signed and little-endian. The length precedes a BLOB.
_TINYINT: Final = b"\x01\0"
_BIGINT: Final = b"\x08\0"
_BLOB: Final = b"\xfc\0"
_LENGTH_FOLLOWS: Final = 0xFE  # This byte says that the length follows in 8 bytes.

_REVISION_TYPES: Final = b"".join([_BIGINT, _BLOB, _BIGINT, _BIGINT, _BIGINT, _BLOB, _TINYINT, _BIGINT])
_BEFORE_KEY: Final = Struct("<qBQ")  # revision, length of the key
_BEFORE_VALUE: Final = Struct("<qqqBQ")  # create revision, version, lease, length of the value
_AFTER_VALUE: Final = Struct("<?q")  # tombstone, checksum

_WAL_TYPES: Final = b"".join([_BIGINT, _BIGINT, _BIGINT, _BLOB])
_BEFORE_PAYLOAD: Final = Struct("<qqqBQ")  # number, kind, last index, length of the payload

_REVISION_COLUMNS: Final = tuple(revisions.c.keys())


class _Group(NamedTuple):
    rows: Sequence[RevisionRow]
    size_bytes: int  # The size of the rows' keys and values.


def insert_revisions(session: MySQLSession, rows: Sequence[RevisionRow]) -> bool:
    """Insert rows with their checksums, within the open transaction.

    Raises:
        DBAPIError: the server has refused a statement, or the connection is lost.
    """
    planned: list[tuple[PreparedStatement, Sequence[RevisionRow]]] = []
    try:
        for group in _groups(rows):
            statement = session.prepared(_text(revisions.name, _REVISION_COLUMNS, len(group.rows)))
            if statement is None or not _fits_as_text(session, len(group.rows), group.size_bytes):
                return False
            planned.append((statement, group.rows))
        for statement, some in planned:
            session.execute_prepared(statement, _REVISION_TYPES * len(some), _values(some))
    except session.Error as error:  # SQLAlchemy does not see this error.
        raise DBAPIError(f"INSERT INTO {revisions.name}", None, error) from error
    return True


def insert_wal_row(session: MySQLSession, row: WALRow) -> bool:
    """Commit a row of the WAL, with one packet each way. Raises the driver's errors."""
    statement = session.prepared(_text(raft_log.name, WALRow._fields, 1))
    if statement is None or not _fits_as_text(session, 1, len(row.payload)):
        return False
    numbers = _BEFORE_PAYLOAD.pack(row.number, row.kind, row.last_index, _LENGTH_FOLLOWS, len(row.payload))
    session.execute_prepared(statement, _WAL_TYPES, (numbers, row.payload))
    return True


def _fits_as_text(session: MySQLSession, rows: int, size_bytes: int) -> bool:
    # Otherwise a row could be accepted now, and be too large when it has to be written again as text.
    return 2 * size_bytes + rows * ROW_TEXT_BYTES < int(session.settings["max_allowed_packet"])


@cache
def _text(table: str, columns: tuple[str, ...], rows: int) -> str:
    names = ", ".join(f"`{name}`" for name in columns)
    placeholders = f"({', '.join('?' * len(columns))})"
    return f"INSERT INTO {table} ({names}) VALUES {', '.join([placeholders] * rows)}"


def _groups(rows: Sequence[RevisionRow]) -> Iterator[_Group]:
    """Divide rows into groups that are as large as ROWS_PER_STATEMENT and STATEMENT_BYTES allow."""
    bytes_before = [0, *accumulate(len(row.key) + len(row.value) for row in rows)]
    start = 0
    while start < len(rows):
        for end in (start + count for count in ROWS_PER_STATEMENT):
            if end <= len(rows) and bytes_before[end] - bytes_before[start] <= STATEMENT_BYTES:
                break
        # If no group fits, this is a single row.
        yield _Group(rows[start:end], bytes_before[end] - bytes_before[start])
        start = end


def _values(rows: Sequence[RevisionRow]) -> list[bytes]:
    parts: list[bytes] = []
    for revision, key, create_revision, version, lease, value, tombstone, checksum in with_checksums(rows):
        parts += (
            _BEFORE_KEY.pack(revision, _LENGTH_FOLLOWS, len(key)),
            key,
            _BEFORE_VALUE.pack(create_revision, version, lease, _LENGTH_FOLLOWS, len(value)),
            value,
            _AFTER_VALUE.pack(tombstone, checksum),
        )
    return parts
