"""The space that PostgreSQL needs for a row, and what keeps it from removing dead rows."""

from typing import Final

from sqlalchemy import ColumnElement, Connection, func
from twisted.logger import Logger

from twistedkv.gocompat.sizes import size_text
from twistedkv.storage.backend import Size
from twistedkv.storage.sql.dialect import ROW_BYTES, constant
from twistedkv.storage.sql.schema import dialect_of

# Without dead rows, most tables exceed their estimate by less than this factor, plus the size of empty tables.
_MAX_FACTOR: Final = 1.5
_EMPTY_BYTES: Final = 1 << 20

# Every role sees these columns, except xact_start of other roles. A transaction that has written counts in any
# database, because it holds back all later snapshots. These then have the same age, so the writer is sorted first.
_OLDEST: Final = """SELECT holder FROM (
    SELECT greatest(age(backend_xid), age(backend_xmin)), age(backend_xid), 'process ' || pid || ' (' || concat_ws(
        ', ', 'user ' || usename, 'database ' || datname, nullif(application_name, ''),
        'open for ' || date_trunc('second', clock_timestamp() - xact_start)
    ) || ')'
    FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND usename IS NOT NULL
        AND (backend_xid IS NOT NULL OR datname IS NULL OR datname = current_database())
    UNION ALL SELECT age(xmin), NULL, 'the replication slot ' || slot_name FROM pg_replication_slots
    UNION ALL SELECT age(transaction), age(transaction), 'the prepared transaction ' || quote_literal(gid)
    FROM pg_prepared_xacts
) AS holders (age, write_age, holder) WHERE age > 0 ORDER BY age DESC, write_age DESC NULLS LAST LIMIT 1"""

_log = Logger()


def row_bytes(*columns: ColumnElement[bytes]) -> ColumnElement[int]:
    """The approximate space of a row, after compression. This reads no value that is stored outside of its row."""
    return sum(map(func.pg_column_size, columns), constant(ROW_BYTES))


def check_defragmented(connection: Connection, size: Size) -> None:
    """Warn if VACUUM FULL may have copied many dead rows, which it does silently."""
    if size.total > _MAX_FACTOR * size.in_use + _EMPTY_BYTES and (oldest := oldest_transaction(connection)):
        _log.warn(
            "{database} is about {excess} larger than estimated after its defragmentation. If rows were compacted "
            "recently, {oldest} may be keeping them; in that case, defragment again when it has ended",
            database=dialect_of(connection).display_url,
            excess=size_text(size.total - size.in_use),
            oldest=oldest,
        )


def oldest_transaction(connection: Connection) -> str:
    """See :meth:`~twistedkv.storage.sql.dialect.Dialect.oldest_transaction`."""
    return connection.exec_driver_sql(_OLDEST).scalar() or ""
