"""Evens out the differences between drivers that SQLAlchemy leaves, for the portable defaults of a dialect."""

import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any

from sqlalchemy import Connection, Engine

from twistedkv.storage.backend import BackendError


def require_names(owner: object, names: Iterable[str], driver: str, extra: str) -> None:
    """Refuse a driver whose internals have changed. Our override of a renamed method would silently have no effect.

    Raises:
        BackendError: ``owner`` lacks one of the names.
    """
    missing = [name for name in names if not hasattr(owner, name)]
    if missing:
        raise BackendError(
            f"this version of {driver} is not supported, because it lacks {', '.join(missing)}; "
            f"run {shlex.quote(sys.executable)} -m pip install 'twistedkv[{extra}]'"
        )


def ignore_errors_of_close(engine: Engine) -> None:
    """Ignore errors while closing a lost connection. Some drivers raise them, and SQLAlchemy prints a traceback."""
    dialect: Any = engine.dialect
    close = dialect.do_close

    def close_quietly(driver: Any) -> None:
        with suppress(dialect.loaded_dbapi.Error, OSError):
            close(driver)

    dialect.do_close = close_quietly


def value_of(driver: Any, query: str) -> object:
    """The only value that a query returns on a connection of the driver."""
    with closing(driver.cursor()) as cursor:
        cursor.execute(query)
        ((answer,),) = cursor.fetchall()
    return answer


def begin(connection: Connection) -> None:
    """Begin a transaction that includes the next statement, whichever it is."""
    connection.begin()
    # Python's sqlite3 delays BEGIN until the first change of a row, which would leave out reads and new tables.
    if connection.dialect.name == "sqlite":
        driver = connection.connection.driver_connection
        if not getattr(driver, "in_transaction", True):
            connection.exec_driver_sql("BEGIN")


def isolation_levels(connection: Connection) -> Sequence[str]:
    """The levels that SQLAlchemy can set on this connection."""
    driver: Any = connection.connection.dbapi_connection
    # The list of levels may then be inherited from another database's dialect.
    if connection.default_isolation_level is None:
        return ()
    try:
        return connection.dialect.get_isolation_level_values(driver)
    except NotImplementedError:
        return ()


@contextmanager
def autocommit(connection: Connection) -> Iterator[None]:
    """Run the block without transactions."""
    usual: Any = connection.default_isolation_level
    connection.execution_options(isolation_level="AUTOCOMMIT")
    try:
        yield
    finally:
        try:
            connection.rollback()
            if not connection.invalidated:  # Otherwise this would connect again.
                connection.execution_options(isolation_level=usual)
        except BaseException:
            connection.invalidate()  # Otherwise later writes would not be atomic.
            raise
