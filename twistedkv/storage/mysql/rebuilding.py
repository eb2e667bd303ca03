"""Rebuilds a table to free its unused space, unless another session has an open transaction on it."""

from contextlib import suppress
from typing import Any, Final

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

from twistedkv.storage.backend import BackendError
from twistedkv.storage.mysql.advice import number_of
from twistedkv.storage.sql.remote.lockretry import LockRetry
from twistedkv.storage.sql.schema import dialect_of

PROBE_S: Final = 0.1  # How long MariaDB waits for the table before the rebuild begins.
LOCK_WAIT_S: Final = 1  # The lock timeout at the beginning and the end of a rebuild. MySQL allows no shorter one.

_TIMED_OUT: Final = (1205, 1969)  # The wait for a lock, or the statement, has timed out.
_NO_PRIVILEGE: Final = (1044, 1142)
_LOCK_TIMEOUT: Final = "Lock wait timeout"  # OPTIMIZE reports its errors as rows, without their numbers.


def try_to_rebuild(connection: Connection, table: str, retry: LockRetry) -> bool:
    """Try once to rebuild a table. Returns False if the table is in use, and the caller should call again.

    Raises:
        BackendError: the table has been in use for too long, or the server has failed.
    """
    if retry.is_pausing():
        return False
    errors = [_LOCK_TIMEOUT] if _is_in_use(connection, table) else _optimize(connection, table)
    if any(_LOCK_TIMEOUT in error for error in errors):
        if retry.note_in_use():
            return False
        reason = " while other sessions use it; end their transactions and try again"
    else:
        retry.reset()
        if not errors:
            return True
        reason = f": {errors[0]}; check the room on the server's disk, end other sessions' transactions, and try again"
    raise BackendError(f"{dialect_of(connection).display_url}: cannot defragment table {table}{reason}")


def rows_of(connection: Connection, statement: str) -> list[Any]:
    """Run a statement, and return its rows if it has any."""
    result = connection.exec_driver_sql(statement)
    return list(result) if result.returns_rows else []


def _is_in_use(connection: Connection, table: str) -> bool:
    """Whether a short wait for the table fails. False if there is no way to find out."""
    if not getattr(connection.dialect, "is_mariadb", False):
        return False
    try:
        connection.exec_driver_sql(f"SET STATEMENT max_statement_time = {PROBE_S} FOR LOCK TABLES {table} WRITE")
    except DBAPIError as error:
        number = number_of(error.orig)
        if number not in (*_TIMED_OUT, *_NO_PRIVILEGE):
            raise
        return number in _TIMED_OUT
    connection.exec_driver_sql("UNLOCK TABLES")
    return False


def _optimize(connection: Connection, table: str) -> list[str]:
    """Rebuild the table, and return the server's errors."""
    usual_s = connection.exec_driver_sql("SELECT @@lock_wait_timeout").scalar_one()
    connection.exec_driver_sql(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_S}")
    try:
        rows = rows_of(connection, f"OPTIMIZE TABLE {table}")
    finally:
        # Restore the timeout. If that fails, the connection is lost, and its replacement starts with the usual timeout.
        with suppress(SQLAlchemyError):
            connection.exec_driver_sql(f"SET SESSION lock_wait_timeout = {usual_s}")
    return [row.Msg_text for row in rows if row.Msg_type.lower() == "error"]
