"""Keeps the data of a twistedkv member in an SQL database, with ``--storage=tinysql:////path/of/a/file``."""

from typing import Any

from sqlalchemy import Connection
from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.dialect import Dialect


class TinySQL(Dialect):
    connect_args = {"timeout": 0.1}
    views = None  # or the functions that the views for other programs need

    def on_connect(self, connection: Any) -> None:
        """Take a lock that lasts as long as this connection of the driver, or raise an error."""
        connection.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT")

    def stored_bytes(self, connection: Connection) -> int:
        query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
        return int(connection.exec_driver_sql(query).scalar_one())


@implementer(IStoragePlugin)
class TinySQLPlugin:
    schemes = ("tinysql",)
    example = "tinysql:////path/of/a/file"

    def make(self, url: str) -> Backend:
        return SQLBackend(TinySQL(parse_url(url).set(drivername="sqlite")))


plugin = TinySQLPlugin()
