"""Keeps the data of a twistedkv member in DuckDB, with ``--storage=duckdb:////path/of/a/file``.

DuckDB is made for analysis, so each small query takes milliseconds. It lets only one process open a file, so
``tkv storage check`` needs a stopped member.
"""

from pathlib import Path
from typing import Any

from sqlalchemy import Connection
from zope.interface import implementer

from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.dialect import Dialect


class DuckDB(Dialect):
    views = None

    def on_connect(self, connection: Any) -> None:
        # DuckDB locks its file against other processes, but not against other connections of this one.
        self.wait_for_lock(connection, "SELECT count = 1 FROM duckdb_connection_count()")

    def stored_bytes(self, connection: Connection) -> int:
        files = [Path(f"{self.url.database}{ending}") for ending in ("", ".wal")]
        return sum(file.stat().st_size for file in files if file.exists())


@implementer(IStoragePlugin)
class DuckDBPlugin:
    schemes = ("duckdb",)
    example = "duckdb:////path/of/a/file"

    def make(self, url: str) -> SQLBackend:
        return SQLBackend(DuckDB(parse_url(url)))


plugin = DuckDBPlugin()
