"""Adds the write-ahead log to the plugin ``tinypg``. It needs PostgreSQL 14 or later.

Install both packages, and start each process of the member with
``--storage=tinylog+psycopg2://user@host/database --log-in-storage --standby``.

This example leaves out some methods that ``twistedkv.storage.postgresql.log`` and ``twistedkv.storage.mysql.log`` have.
It does not notice when an administrator cancels a commit's wait for a synchronous replica, and all processes need the
same login.
"""

from typing import Any

from sqlalchemy import Connection, text
from zope.interface import implementer

from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock
from twistedkv_tinypg import TinyPG

STATE, WAL, AUTHORITY = 1, 2, 3  # the keys of advisory locks; TinyPG takes the first
LOCKS = (
    "FROM pg_locks WHERE locktype = 'advisory' AND granted AND classid = 0"
    " AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
)


class TinyLog(TinyPG, LogDialect):
    def lock_wal(self, connection: Any, wait_s: float) -> bool:
        connection.cursor().execute("SET synchronous_commit = on")
        return self.try_lock(connection, f"SELECT pg_try_advisory_lock({WAL})", wait_s)

    def end_if_silent(self, silence_s: int) -> str:
        return (
            f"SELECT set_config('idle_session_timeout', '{silence_s}s', false),"
            f" set_config('idle_in_transaction_session_timeout', '{silence_s}s', false)"
        )

    def begin_watching(self, connection: Any, timeout_s: int) -> None:
        cursor = connection.cursor()
        cursor.execute(f"SET statement_timeout = '{timeout_s}s'")
        cursor.execute("SET default_transaction_isolation = 'read committed'")  # for lock_authority

    def held_locks(self, connection: Connection) -> set[MemberLock]:
        held = connection.scalars(text(f"SELECT objid {LOCKS}")).all()
        return {lock for lock, key in [(MemberLock.STATE, STATE), (MemberLock.WAL, WAL)] if key in held}

    def end_state_session(self, connection: Connection) -> bool:
        connection.execute(text(f"SELECT pg_terminate_backend(pid) {LOCKS} AND objid = {STATE}"))
        return True

    def lock_authority(self, connection: Connection) -> None:
        connection.execute(text(f"SELECT pg_advisory_xact_lock({AUTHORITY})"))


@implementer(IStoragePlugin)
class TinyLogPlugin:
    schemes = ("tinylog+psycopg2", "tinylog+pg8000")
    example = "tinylog+psycopg2://user@host/database"

    def make(self, url: str) -> SQLBackend:
        return SQLBackend(TinyLog(parse_url(url.replace("tinylog", "postgresql", 1))))


plugin = TinyLogPlugin()
