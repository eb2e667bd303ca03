"""Frees the space that compactions have left between the rows of an SQLite database.

SQLite merges a page with its neighbours only when two thirds of it are unused, and new rows go to the end of the table.
So deleting every second row frees no page, and its space is never used again. VACUUM would block all other calls and
needs room for two copies of the database. Instead, a few rows at a time are deleted and inserted again.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from twistedkv.storage.sql.checks.records import read_position
from twistedkv.storage.sql.schema import dialect_of

STEP_ROWS: Final = 1_000
MAX_ROW_BYTES: Final = 8 << 10  # Most of a larger row is in pages of its own.

_STOP: Final = (
    "SELECT max(revision) FROM"
    " (SELECT revision FROM revisions WHERE revision > ? AND revision <= ? ORDER BY revision LIMIT ?)"
)
_ROWS: Final = f"FROM revisions WHERE revision > ? AND revision <= ? AND length(key) + length(value) <= {MAX_ROW_BYTES}"


def repack_rows(connection: Connection, after: int) -> int:
    """Repack the next compacted rows, within a transaction. Returns their last revision, or 0 if there are none."""
    execute = connection.exec_driver_sql
    position = read_position(dialect_of(connection), connection)
    stop: int | None = execute(_STOP, (after, position, STEP_ROWS)).scalar()
    if stop is None:
        return 0
    # A temporary table would need a writable directory.
    if all(database.name != "scratch" for database in execute("PRAGMA database_list").all()):
        execute("ATTACH ':memory:' AS scratch")
    pages_before = _used_pages(connection)
    execute(f"CREATE TABLE scratch.moved AS SELECT * {_ROWS}", (after, stop))
    execute(f"DELETE {_ROWS}", (after, stop))
    execute("INSERT INTO revisions SELECT * FROM scratch.moved")
    execute("DROP TABLE scratch.moved")
    if _used_pages(connection) >= pages_before:  # Rows in the middle of a table fill only about 90 % of their pages.
        connection.rollback()
    return stop


def _used_pages(connection: Connection) -> int:
    pages, free = (
        connection.exec_driver_sql(f"PRAGMA {name}").scalar_one() for name in ("page_count", "freelist_count")
    )
    return int(pages - free)
