"""``mysql://user:password@host:port/database``: a database in MySQL or MariaDB that only this member uses."""

from __future__ import annotations

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.mysql.url import SCHEMES, parse


@implementer(IStoragePlugin)
class MySQLPlugin:
    """Creates an :class:`~twistedkv.storage.sql.backend.SQLBackend` that uses MySQL or MariaDB through PyMySQL."""

    schemes = SCHEMES
    example = "mysql://user@host/database"

    def make(self, url: str) -> Backend:
        """Return a backend for this database."""
        from twistedkv.storage.mysql.log import MySQLWithLog  # slow to import, so only when needed
        from twistedkv.storage.sql.backend import SQLBackend
        from twistedkv.storage.sql.log.table import WALDatabase

        database = MySQLWithLog(parse(url))
        return SQLBackend(database, WALDatabase(database))


mysql = MySQLPlugin()
