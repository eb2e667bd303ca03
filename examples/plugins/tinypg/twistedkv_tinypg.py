"""Keeps the data of a twistedkv member in PostgreSQL, through drivers that twistedkv does not use.

Start a member with ``--storage=tinypg+psycopg2://user@host/database`` or ``tinypg+pg8000://…``. It reconnects by itself
after an outage, and writes again what the server has lost. The dialect adds a lock that ends with the session, and a
hash for keys that are too long for an index.
"""

from typing import Any

from sqlalchemy import ColumnElement, Connection, LargeBinary, case, cast, func, text
from zope.interface import implementer

from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.dialect import Dialect


class TinyPG(Dialect):
    keeps_dead_rows = True
    is_remote = True
    views = None
    max_key_bytes = 2000  # an entry of an index can have 2,704
    head_bytes = 1024

    def on_connect(self, connection: Any) -> None:
        self.wait_for_lock(connection, "SELECT pg_try_advisory_lock(1)")

    def indexed(self, key: ColumnElement[bytes]) -> ColumnElement[bytes]:
        key = cast(key, LargeBinary)  # a parameter would be taken for text
        hashed = func.substr(key, 1, self.head_bytes, type_=LargeBinary).concat(func.sha256(key))
        return case((func.length(key) > self.head_bytes, hashed), else_=key)

    def stored_bytes(self, connection: Connection) -> int:
        return int(connection.scalar(text("SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables")) or 0)

    def defragment(self, connection: Connection) -> bool:
        connection.exec_driver_sql("VACUUM FULL")
        return True


@implementer(IStoragePlugin)
class TinyPGPlugin:
    schemes = ("tinypg+psycopg2", "tinypg+pg8000")
    example = "tinypg+psycopg2://user@host/database"

    def make(self, url: str) -> SQLBackend:
        return SQLBackend(TinyPG(parse_url(url.replace("tinypg", "postgresql", 1))))


plugin = TinyPGPlugin()
