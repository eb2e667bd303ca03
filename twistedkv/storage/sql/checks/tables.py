"""Creates a member's tables on a server again, after some of them were dropped or have become unusable."""

from __future__ import annotations

from sqlalchemy import Connection, delete, insert, inspect
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.storage.sql.dialect import Dialect
from twistedkv.storage.sql.schema import VERSION, create_tables, metadata, schema_version, view_queries


def recreate_tables(dialect: Dialect) -> None:
    """Make a closed database such that it can be opened and replaced. Its data may be lost, but not its WAL. Blocks.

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
    connection.execute(delete(schema_version))
    connection.execute(insert(schema_version).values(version=VERSION))
    # A view may have been dropped with its table. Without its record, the next connection creates it again.
    views = inspect(connection).get_view_names()
    connection.execute(delete(view_queries).where(view_queries.c.name.not_in(views)))
