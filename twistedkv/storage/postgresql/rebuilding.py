"""Finds the sessions that keep a table from being rebuilt, without waiting for its lock."""

from threading import Event
from typing import Final

from sqlalchemy import Connection

from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.remote.lockretry import LockRetry
from twistedkv.storage.sql.schema import dialect_of

PROBE_S: Final = 0.1  # A rebuild waits for transactions that are shorter than this.

_READERS: Final = (  # This leaves out the member's own writes to its WAL, and autovacuum, which gives way.
    "SELECT virtualtransaction FROM pg_locks"
    " WHERE granted AND relation = %s::regclass AND mode IN ('AccessShareLock', 'RowShareLock')"
    " AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
    " AND pid IS DISTINCT FROM pg_backend_pid()"
)


def is_free(connection: Connection, table: str, retry: LockRetry) -> bool:
    """Whether the table can be rebuilt now. If not, the caller should ask again.

    Raises:
        BackendError: the table has been in use for too long.
    """
    if retry.is_pausing():
        return False
    if not _has_lasting_reader(connection, table):
        retry.reset()
        return True
    if retry.note_in_use():
        return False
    raise in_use_error(connection, table)


def in_use_error(connection: Connection, table: str) -> BackendError:
    """The error for a table that other sessions have locked."""
    return BackendError(
        f"{dialect_of(connection).display_url}: cannot defragment table {table} while other sessions use it"
        f"{_users_of(connection, table)}; end their transactions and try again"
    )


def _has_lasting_reader(connection: Connection, table: str) -> bool:
    before = _readers(connection, table)
    if not before:
        return False
    Event().wait(PROBE_S)
    return not before.isdisjoint(_readers(connection, table))


def _readers(connection: Connection, table: str) -> set[str]:
    return set(connection.exec_driver_sql(_READERS, (f'"{table}"',)).scalars())


def _users_of(connection: Connection, table: str) -> str:
    """The other sessions that have locked ``table``, for an error message."""
    found = connection.exec_driver_sql(
        "SELECT DISTINCT a.pid, coalesce(a.usename, a.backend_type), a.application_name"
        " FROM pg_locks l JOIN pg_stat_activity a USING (pid)"
        " WHERE l.granted AND l.relation = %s::regclass AND a.pid <> pg_backend_pid() ORDER BY a.pid",
        (f'"{table}"',),
    ).fetchall()
    sessions = ", ".join(f"process {pid} ({user}{', ' if program else ''}{program})" for pid, user, program in found)
    return f": {sessions}" if sessions else ""
