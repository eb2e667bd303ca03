"""Frees the space that compactions have left between the rows of an SQLite database.

SQLite merges a page with its neighbours only when two thirds of it are unused, and new rows go to the end of the table.
So deleting every second row frees no page, and its space is never used again. VACUUM would block all other calls and
needs room for two copies of the database. Instead, a few rows at a time are deleted and inserted again.
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection

from twistedkv.storage.sql.usage import MIN_ROW_BYTES

STEP_ROWS: Final = 1_000
MAX_ROW_BYTES: Final = 8 << 10  # Most of a larger row is in pages of its own, so it is left alone.
MEASURED_ROWS: Final = 20_000  # One step measures this many rows, which is much faster than repacking them.
PACKED_SHARE: Final = 0.88  # If the rows fill this share of their pages, repacking cannot free much.

_MEASURE: Final = (
    f"SELECT count(*), max(revision), total(size) FROM (SELECT revision, 2 * (length(key) + {MIN_ROW_BYTES})"
    " + length(value) AS size FROM revisions WHERE revision > ? ORDER BY revision LIMIT ?)"
)


class _Cursor(NamedTuple):
    table: str
    key: str  # The columns of the primary key.
    row_bytes: str
    after: tuple[object, ...]  # The primary key of the last repacked row.


class Repacker:
    """One pass over the tables that compactions delete from."""

    def __init__(self) -> None:
        self._measured: int | None = 0  # The last revision measured; None after all of them.
        self._rows_bytes = 0.0
        self._cursors = [
            _Cursor("revisions", "revision", "length(key) + length(value)", (0,)),
            _Cursor("key_revisions", "key, revision", "length(key)", (b"", 0)),
        ]

    def step(self, connection: Connection) -> bool:
        """Measure or repack the next rows, in a transaction without other changes. Returns False if none were left."""
        if self._measured is not None:
            self._measure(connection)
            return True
        if not self._cursors:
            return False
        table, key, row_bytes, after = cursor = self._cursors[0]
        marks = ", ".join("?" * len(after))
        rows = f"FROM {table} WHERE ({key}) > ({marks})"
        query = f"SELECT {key} {rows} ORDER BY {key} LIMIT 1 OFFSET {STEP_ROWS - 1}"
        last = tuple(connection.exec_driver_sql(query, after).first() or ())
        if last:
            rows += f" AND ({key}) <= ({marks})"
        _insert_again(connection, table, f"{rows} AND {row_bytes} <= {MAX_ROW_BYTES}", after + last)
        self._cursors[:1] = [cursor._replace(after=last)] if last else []
        return True

    def _measure(self, connection: Connection) -> None:
        rows, self._measured, size_bytes = connection.exec_driver_sql(_MEASURE, (self._measured, MEASURED_ROWS)).one()
        self._rows_bytes += size_bytes
        if rows < MEASURED_ROWS:
            self._measured = None
            page_bytes = connection.exec_driver_sql("PRAGMA page_size").scalar_one()
            if self._rows_bytes >= PACKED_SHARE * _used_pages(connection) * page_bytes:
                self._cursors.clear()


def _insert_again(connection: Connection, table: str, rows: str, parameters: tuple[object, ...]) -> None:
    execute = connection.exec_driver_sql
    # A temporary table would need a writable directory.
    if all(database.name != "scratch" for database in execute("PRAGMA database_list").all()):
        execute("ATTACH ':memory:' AS scratch")
    pages_before = _used_pages(connection)
    execute(f"CREATE TABLE scratch.moved AS SELECT * {rows}", parameters)
    execute(f"DELETE {rows}", parameters)
    execute(f"INSERT INTO {table} SELECT * FROM scratch.moved")
    execute("DROP TABLE scratch.moved")
    if _used_pages(connection) >= pages_before:  # Rows in the middle of a table fill only about 90 % of their pages.
        connection.rollback()


def _used_pages(connection: Connection) -> int:
    execute = connection.exec_driver_sql
    return int(execute("PRAGMA page_count").scalar_one() - execute("PRAGMA freelist_count").scalar_one())
