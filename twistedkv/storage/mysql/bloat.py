"""The space that InnoDB needs for a row, and what keeps it from purging deleted rows."""

from typing import Final

from sqlalchemy import ColumnElement, Connection, case, func
from sqlalchemy.exc import DBAPIError

from twistedkv.storage.mysql.advice import number_of
from twistedkv.storage.sql.dialect import constant

_PAGE_BYTES: Final = 16 << 10  # The default of innodb_page_size.
_PAGE_DATA_BYTES: Final = 16_330
_MAX_INLINE_BYTES: Final = 8_000  # A longer value gets pages of its own.
_ROW_BYTES: Final = 70  # The header of a row, and its numbers.
_NO_PRIVILEGE: Final = 1227  # ER_SPECIFIC_ACCESS_DENIED_ERROR
_OLDEST: Final = (
    "SELECT CONCAT('connection ', trx_mysql_thread_id, ' (', CONCAT_WS(', ', CONCAT('user ', user),"
    " CONCAT('database ', db), CONCAT('open since ', trx_started)), ')')"
    " FROM information_schema.innodb_trx LEFT JOIN information_schema.processlist ON id = trx_mysql_thread_id"
    " WHERE trx_mysql_thread_id <> CONNECTION_ID() ORDER BY trx_started LIMIT 1"
)


def row_bytes(*columns: ColumnElement[bytes]) -> ColumnElement[int]:
    """See :meth:`~twistedkv.storage.sql.dialect.Dialect.row_bytes`."""
    total = constant(_ROW_BYTES)
    for length in map(func.length, columns):
        pages = func.ceiling(length / constant(_PAGE_DATA_BYTES))
        total += case((length > constant(_MAX_INLINE_BYTES), pages * constant(_PAGE_BYTES)), else_=length)
    return total


def oldest_transaction(connection: Connection) -> str:
    """See :meth:`~twistedkv.storage.sql.dialect.Dialect.oldest_transaction`."""
    try:
        return connection.exec_driver_sql(_OLDEST).scalar() or ""
    except DBAPIError as error:
        if number_of(error.orig) != _NO_PRIVILEGE:
            raise
        return "unknown without the PROCESS privilege; see information_schema.innodb_trx"
