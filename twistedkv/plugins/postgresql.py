"""``postgresql://user:password@host:port/database``: a PostgreSQL database that only this member uses."""

from __future__ import annotations

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.postgresql.url import SCHEMES, parse


@implementer(IStoragePlugin)
class PostgreSQLPlugin:
    """Creates an :class:`~twistedkv.storage.sql.backend.SQLBackend` that uses PostgreSQL through psycopg."""

    schemes = SCHEMES
    example = "postgresql://user@host/database"

    def make(self, url: str) -> Backend:
        """Return a backend for this database. The URL means the same as for psql."""
        from twistedkv.storage.postgresql.dialect import url_with
        from twistedkv.storage.postgresql.log import PostgreSQLWithLog
        from twistedkv.storage.sql.backend import SQLBackend
        from twistedkv.storage.sql.log.table import WALDatabase  # slow to import, so only when needed

        database = PostgreSQLWithLog(url_with(parse(url).parameters))
        return SQLBackend(database, WALDatabase(database))


postgresql = PostgreSQLPlugin()
