"""Reads what is left of a member's tables on a server, and creates them again, after some have become unusable."""

from sqlalchemy import Connection, delete, insert, inspect
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.storage.backend import Bucket, DamagedError
from twistedkv.storage.sql.checks.records import read_records
from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import (
    VERSION,
    buckets,
    check_keys,
    create_tables,
    has_columns,
    metadata,
    schema_version,
    view_queries,
)


def remaining_meta(dialect: Dialect) -> dict[bytes, bytes]:
    """The records of ``Bucket.META`` in a database that may not open; empty if they are lost, too. Blocks.

    Raises:
        BackendError: the server has refused.
    """
    table = buckets[Bucket.META]
    engine = dialect.reading_engine()
    try:
        with engine.connect() as connection:
            if inspect(connection).has_table(table.name) and has_columns(connection, table.name, table.c.keys()):
                return read_records(dialect, connection, Bucket.META)
    except SQLAlchemyError as error:
        failure = dialect.failure(error)
        if not isinstance(failure, DamagedError):
            raise failure from error
    except DamagedError:
        pass
    finally:
        engine.dispose()
    return {}


def recreate_tables(dialect: Dialect) -> None:
    """Make a closed database usable, so that it can be opened and replaced. Blocks.

    Its data may be lost, but not its WAL.

    Raises:
        BackendError: the server has refused.
    """
    engine = dialect.engine()
    try:
        with engine.connect() as connection, dialect.transaction(connection):
            _recreate(dialect, connection)
    except SQLAlchemyError as error:
        raise dialect.failure(error) from error
    finally:
        engine.dispose()


def _recreate(dialect: Dialect, connection: Connection) -> None:
    dialect.drop_if_damaged(connection, list(metadata.tables.values()))
    create_tables(connection, metadata.tables.values())
    check_keys(connection)
    connection.execute(delete(schema_version))
    connection.execute(insert(schema_version).values(version=VERSION))
    # Dropping a table may drop its views. The next connection creates each view that ``view_queries`` lacks.
    views = inspect(connection).get_view_names()
    connection.execute(delete(view_queries).where(view_queries.c.name.not_in(views)))
