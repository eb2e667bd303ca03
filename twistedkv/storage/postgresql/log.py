"""PostgreSQL's :class:`~twistedkv.storage.sql.log.dialect.LogDialect`.

A commit whose wait for a synchronous standby was cancelled counts as failed, and ends the session. Each session begins
with a commit of its own, and a standby that confirms that commit has all earlier ones, too. So no process continues
with rows that only the primary has.

The server's settings decide whether commits wait for a standby. The WAL's session follows them when they are reloaded.
"""

from collections.abc import Callable, Generator, Sequence
from functools import cached_property
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Table, func, literal_column
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.ext.compiler import compiles
from twisted.logger import Logger

from twistedkv.storage.backend import DatabaseUnavailableError
from twistedkv.storage.postgresql.dialect import PostgreSQL, check_replicated
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, AUTHORITY_LOCK, LOCKS, WAL_LOCK, key_of
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock
from twistedkv.storage.sql.log.replication import ReplicationMode, ReplicationReport
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.log.table import SEGMENT_ROWS
from twistedkv.storage.sql.schema import Now, authority, raft_log

_AFTER_CREATION: Final = {
    # By default, the space of deleted rows can only be used again when they are a fifth of the table. Compressing a
    # payload would take longer than writing it.
    raft_log: "ALTER TABLE raft_log ALTER payload SET STORAGE EXTERNAL,"
    f" SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = {SEGMENT_ROWS // 2})",
    # Default privileges may let other roles read the table. This hides the key until allow_copies() has revoked them.
    authority: f"ALTER TABLE {authority.name} ENABLE ROW LEVEL SECURITY",
}
_COPY: Final = "COPY (SELECT number, kind, last_index, payload FROM raft_log ORDER BY number) TO STDOUT (FORMAT BINARY)"
_WAITS_FOR_STANDBY: Final = (
    f"SELECT 1 FROM ({LOCKS}) AS lock JOIN pg_stat_activity USING (pid) WHERE key = %s AND wait_event = 'SyncRep'"
)
# It is text, because psycopg reads times only in DateStyle ISO.
_SETTINGS_LOADED: Final = "extract(epoch FROM pg_conf_load_time())::text"
# The server's setting decides whether acknowledged writes also survive the loss of its disk. With "off" they would not
# even survive a crash. It is set in any case, because a reload could change it to "off" right before a commit.
_COMMIT_DURABLY: Final = (
    "SELECT set_config(name, CASE reset_val WHEN 'off' THEN 'on' ELSE reset_val END, false),"
    f" current_setting('synchronous_standby_names'), {_SETTINGS_LOADED}"
    " FROM pg_settings WHERE name = 'synchronous_commit'"
)
_NO_PRIVILEGE: Final = "42501"  # This constant and the next two are SQLSTATE codes.
_NOT_PREPARED: Final = "26000"
_DISK_FULL: Final = "53100"

_INSERT: Final = b"insert_wal"
_INSERT_FORMATS: Final = [0, 0, 0, 1]  # The numbers are text, and the payload is binary.
_COMMAND_OK: Final = 1  # This is libpq's PGRES_COMMAND_OK.

_log = Logger()


@compiles(Now, "postgresql")
def _now(*_: object, **__: object) -> str:
    return "clock_timestamp()"


class PostgreSQLWithLog(PostgreSQL, LogDialect):
    """A PostgreSQL server that can also hold the WAL. It ends silent sessions from version 14 on."""

    _settings_loaded = ""  # When the WAL's session read the server's configuration.

    @cached_property
    def _report(self) -> ReplicationReport:
        return ReplicationReport(self.display_url)

    def lock_wal(self, connection: Any, wait_s: float) -> bool:
        self._follow_settings(connection.execute)
        if self.begin_session(connection, WAL_LOCK, wait_s):
            return True
        if wait_s and connection.execute(_WAITS_FOR_STANDBY, (key_of(WAL_LOCK, connection.execute),)).fetchone():
            raise DatabaseUnavailableError(  # A session that waits for a standby remains even after a kill.
                f"{self.display_url}: the last commit of this member still waits for a synchronous standby; "
                "start it, or change synchronous_standby_names"
            )
        return False

    def _follow_settings(self, execute: Callable[[str], Any]) -> None:
        """Make the WAL's commits as durable as the server's settings ask for, and report what they wait for."""
        level, standbys, self._settings_loaded = execute(_COMMIT_DURABLY).fetchone()
        if not standbys:
            self._report.note(ReplicationMode.NOT_SET_UP, "synchronous_standby_names is empty; name a standby there")
        elif level == "local":
            self._report.note(ReplicationMode.SUSPENDED, "synchronous_commit is local for this role; set it to on")
        else:
            self._report.note(ReplicationMode.SYNCHRONOUS, "")

    def confirm(self, connection: Connection) -> None:
        if connection.exec_driver_sql(f"SELECT {_SETTINGS_LOADED}").scalar() != self._settings_loaded:
            self._follow_settings(connection.exec_driver_sql)  # This takes much longer than the check.

    def unlock_wal(self, connection: Connection) -> None:
        connection.exec_driver_sql("SELECT pg_advisory_unlock_all()")

    def end_if_silent(self, silence_s: int) -> str:
        return (
            f"SELECT set_config(name, '{silence_s}s', false) FROM pg_settings"
            " WHERE name IN ('idle_session_timeout', 'idle_in_transaction_session_timeout')"
        )

    def held_locks(self, connection: Connection) -> set[MemberLock]:
        locks = {MemberLock.STATE: ADVISORY_LOCK, MemberLock.WAL: WAL_LOCK}
        keys = {name: key_of(lock, connection.exec_driver_sql) for name, lock in locks.items()}
        held = {row.key for row in connection.exec_driver_sql(LOCKS)}
        return {name for name in locks if keys[name] in held}

    def end_state_session(self, connection: Connection) -> bool:
        key = key_of(ADVISORY_LOCK, connection.exec_driver_sql)
        end = f"SELECT pg_terminate_backend(pid) FROM (SELECT DISTINCT pid FROM ({LOCKS}) l WHERE key = {key}) s"
        for role in ("", "SET LOCAL ROLE NONE; "):  # The login may have more rights than the role that it acts as.
            try:
                connection.exec_driver_sql(role + end)
            except DBAPIError as error:
                if getattr(error.orig, "sqlstate", None) != _NO_PRIVILEGE:
                    raise
            else:
                return True
        _log.warn(
            "{database}: waiting until the server ends the session of the former process, which has another login; to "
            "let this login end it, grant it the role pg_signal_backend",
            database=self.display_url,
        )
        return False

    def lock_authority(self, connection: Connection) -> None:
        connection.exec_driver_sql(_COMMIT_DURABLY)
        connection.exec_driver_sql("SET client_min_messages = warning")  # A cancelled wait is only a warning.
        connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock({AUTHORITY_LOCK})")

    def begin_watching(self, connection: Any, timeout_s: int) -> None:
        connection.prepare_threshold = None  # A plan without the parameters could read and sort the whole table.
        connection.execute(f"SET statement_timeout = '{timeout_s}s'")
        connection.execute("SET default_transaction_isolation = 'read committed'")  # See LogDialect.lock_authority.

    def keeps_session(self, error: SQLAlchemyError) -> bool:
        diagnostic = getattr(getattr(error, "orig", None), "diag", None)
        return diagnostic is not None and diagnostic.severity_nonlocalized == "ERROR"

    def is_disk_full(self, error: SQLAlchemyError) -> bool:
        return isinstance(error, DBAPIError) and getattr(error.orig, "sqlstate", None) == _DISK_FULL

    def check_commit(self, connection: Connection) -> None:
        check_replicated(connection)

    def skip_replicas(self, connection: Connection) -> None:
        connection.exec_driver_sql("SET synchronous_commit = local")

    def create_tables(self, connection: Connection, tables: Sequence[Table]) -> None:
        super().create_tables(connection, tables)
        for table in tables:
            if table in _AFTER_CREATION:
                connection.exec_driver_sql(_AFTER_CREATION[table])

    def wal_writer(self, connection: Connection) -> Callable[[WALRow], object]:
        return _PreparedInsert(connection).write

    def wal_rows(self, connection: Connection) -> Generator[WALRow]:
        driver: Any = connection.connection.driver_connection
        try:
            with driver.cursor() as cursor, cursor.copy(_COPY) as copy:
                copy.set_types(("int8", "int2", "int8", "bytea"))
                yield from map(WALRow._make, copy.rows())
        except connection.dialect.loaded_dbapi.Error as error:  # SQLAlchemy does not know this statement.
            raise DBAPIError("COPY", None, error) from error

    def existing(self, connection: Connection, wanted: Sequence[int]) -> Sequence[int]:
        # This needs one parameter instead of thousands.
        query = "SELECT revision FROM revisions WHERE revision = ANY(%s)"
        return connection.exec_driver_sql(query, (list(wanted),)).scalars().all()

    def file_of(self, table: Table) -> ColumnElement[int]:
        return func.pg_relation_filenode(literal_column(f"'{table.name}'"))  # This also changes with VACUUM FULL.


class _PreparedInsert:
    """Inserts WAL rows directly through libpq.

    Through psycopg, an insert takes four times the CPU time, and acquires the interpreter lock several times.
    """

    def __init__(self, connection: Connection) -> None:
        self._driver: Any = connection.connection.driver_connection
        self._psycopg: Any = connection.dialect.loaded_dbapi  # The psycopg module.
        self._is_prepared = False

    def write(self, row: WALRow) -> None:
        number, kind, last_index, payload = row
        server = self._driver.pgconn
        # This is a list, because psycopg 3.2 takes no tuples.
        values = [b"%d" % number, b"%d" % kind, b"%d" % last_index, payload]
        try:
            with self._driver.monitor:
                if not self._is_prepared:
                    self._check(server.prepare(_INSERT, b"INSERT INTO raft_log VALUES ($1, $2, $3, $4)"))
                    self._is_prepared = True
                self._check(server.exec_prepared(_INSERT, values, _INSERT_FORMATS))
            self._driver.check_replicated()
        except self._psycopg.Error as error:
            if error.sqlstate == _NOT_PREPARED:  # The driver runs DEALLOCATE ALL when it drops its own statements.
                self._is_prepared = False
            raise DBAPIError("INSERT INTO raft_log", None, error) from error

    def _check(self, result: Any) -> None:
        """Raise the error in a result of libpq, which raises none itself."""
        if result.status != _COMMAND_OK:
            raise self._psycopg.errors.error_from_result(result)
