"""The :class:`~twistedkv.storage.sql.dialect.Dialect` of MySQL and MariaDB, on one server or in a Galera cluster."""

import errno
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from threading import Lock
from time import monotonic
from typing import TYPE_CHECKING, Any
from uuid import uuid4
from weakref import WeakSet

from sqlalchemy import URL, Column, ColumnElement, Connection, Engine, Integer, LargeBinary, Table, Text, event, func
from sqlalchemy.dialects.mysql import LONGBLOB, VARBINARY, VARCHAR
from sqlalchemy.exc import DBAPIError, InterfaceError, SQLAlchemyError
from sqlalchemy.types import TypeEngine
from twisted.logger import Logger

from twistedkv.errors import MustStopError
from twistedkv.storage.backend import BackendError, DatabaseInUseError, DatabaseUnavailableError, RevisionRow, Size
from twistedkv.storage.mysql import advice, bloat
from twistedkv.storage.mysql.inserts import insert_revisions
from twistedkv.storage.mysql.joined import joined_rows
from twistedkv.storage.mysql.limits import FIT_FRAGMENTS, ServerLimits, query_of_limits
from twistedkv.storage.mysql.rebuilding import rows_of, try_to_rebuild
from twistedkv.storage.mysql.url import MySQLURL
from twistedkv.storage.mysql.views import MySQLExpressions
from twistedkv.storage.sql.dialect import IN_USE, DirectDialect, Query, constant
from twistedkv.storage.sql.remote.lockretry import LockRetry
from twistedkv.storage.sql.remote.primaries import WATCH_S, PrimaryMonitor
from twistedkv.storage.sql.remote.risks import warn_once
from twistedkv.storage.sql.schema import HEAD_BYTES, STATE, key_revisions, log_metadata, metadata, view_queries

if TYPE_CHECKING:
    from twistedkv.storage.mysql.driver import MySQLSession
    from twistedkv.storage.mysql.owner import OwnerLock
    from twistedkv.storage.mysql.roles import MySQLServerList, OwnerHeartbeat

STATE_LOCK = "state"  # See lock_name().
LOCK_WAIT_S = 20.0  # This is longer than a lost member keeps its lock or its owner row.
LOCK_INTERVAL_S = 0.1  # The pause between attempts to get the lock.
RECONNECT_WAIT_S = 2.0  # A running member has to end soon if another process has taken over.
TABLE_WAIT_S = 5  # How long to wait for a table or a row that another session has locked.
STATE_SILENCE_S = 10  # After this much silence, the server ends the session of a running member, which frees its lock.
IDLE_TIMEOUT_S = 86_400  # The server ends all other sessions after this much silence.
# The size is measured again after statements of this total length, or of 2 % of the size if that is more.
MEASURE_BYTES = 1 << 20
# Galera sends a snapshot to the other nodes in fragments of this size, because it limits transactions.
FRAGMENT_BYTES = 1 << 20

# The numbers are the same in MySQL and MariaDB, unless noted; MariaDB's perror prints their names and texts.
CORRUPTION = {
    1033: "ER_NOT_FORM_FILE",
    1034: "ER_NOT_KEYFILE",
    1146: "ER_NO_SUCH_TABLE",
    1194: "ER_CRASHED_ON_USAGE",
    1195: "ER_CRASHED_ON_REPAIR",
    1712: "ER_INDEX_CORRUPT",
    1812: "ER_TABLESPACE_MISSING",
    1814: "ER_TABLESPACE_DISCARDED",
    1817: "ER_INNODB_INDEX_CORRUPT",
    1877: "ER_TABLE_CORRUPT",
    1932: "ER_NO_SUCH_TABLE_IN_ENGINE",  # Only MariaDB has this error.
}
READ_ERROR = 1024  # ER_ERROR_ON_READ
# The text of ER_GET_ERRNO has an error number of the engine or the system, which may mean a full disk.
ENGINE_ERROR = 1030
ENGINE_CORRUPTION = (126, 127, 180)  # These mean a corrupt index, a corrupt file, and a corrupt index in InnoDB.
# This error is recognized by its text, because MariaDB's number for it means "out of memory" in MySQL.
NO_TABLESPACE = "Tablespace is missing"
# This is in the names of the server's temporary tables, which it reports as corrupt if tmpdir is full.
TEMPORARY_TABLE = "#sql"

_SESSION = (
    "SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', sql_safe_updates = 0, sql_big_selects = 1,"
    " sql_select_limit = 18446744073709551615, completion_type = 0, time_zone = '+00:00',"
    f" max_sort_length = 4096, wait_timeout = {IDLE_TIMEOUT_S},"  # By default, only 1,024 bytes of a key are sorted.
    " group_concat_max_len = 67108864,"  # See joined_rows().
    f" lock_wait_timeout = {TABLE_WAIT_S}, innodb_lock_wait_timeout = {TABLE_WAIT_S}"
)
_MARIADB = (
    ", max_statement_time = 0, idle_transaction_timeout = 0, idle_write_transaction_timeout = 0,"
    # With statistics tables, ANALYZE would read all rows.
    " idle_readonly_transaction_timeout = 0, use_stat_tables = NEVER"
)
_MYSQL = ", max_execution_time = 0, information_schema_stats_expiry = 0"
# Without these settings, a node answers before it has all commits.
_GALERA = ", wsrep_sync_wait = 7, wsrep_dirty_reads = OFF"
_TABLES = "FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE'"

_log = Logger()


class ReplacedError(MustStopError):
    """Another process owns the database. This process must stop serving from its memory and its WAL."""


class MySQL(DirectDialect):
    """The dialect of MySQL and MariaDB. It uses the server in the URL that accepts writes, through PyMySQL.

    An index can have 3,072 bytes, so ``key_revisions`` has the head and a hash in place of a long key.

    Args:
        location: the database.
        lock_wait_s: how long to wait for the lock, which the old session of a killed member may still hold.
    """

    paramstyle = "format"
    views = MySQLExpressions()
    extra = "mysql"
    driver = "pymysql"
    is_remote = True
    keeps_dead_rows = True
    has_transactional_ddl = False
    max_key_bytes = 2000
    head_bytes = HEAD_BYTES

    def __init__(self, location: MySQLURL, lock_wait_s: float = LOCK_WAIT_S) -> None:
        super().__init__(URL.create("mysql+pymysql"))  # This driver name also recognizes MariaDB.
        self.display_url = location.shown()
        self.location = location
        self.is_galera = False  # This is known after the first connection.
        self._lock_wait_s = lock_wait_s
        self._servers = list(location.servers)  # The server that answered last comes first.
        self._primaries = PrimaryMonitor(self.display_url, self._interrupted)
        self._heartbeats: dict[str, OwnerHeartbeat] = {}
        self._ask_replica_at_s = 0.0
        self._is_replica = False
        self._sessions: WeakSet[MySQLSession] = WeakSet()
        self._sessions_lock = Lock()
        self._process = uuid4().hex
        self._owner: OwnerLock | None = None
        self._had_lock = False
        self._ends_if_silent = False
        self._size_bytes = 0
        self._measure_at = 0  # The size is measured again when the session's sent_bytes reaches this.
        self._to_defragment: list[Table] = []
        self._lock_retry = LockRetry()
        self._limits = ServerLimits()

    def engine(self) -> Engine:
        self._had_lock = False
        engine = super().engine()
        event.listen(engine, "engine_disposed", lambda _: self._release())
        # The event handle_error cannot be used, because SQLAlchemy turns it off for a connection that has inspected a
        # table.
        dialect: Any = engine.dialect
        is_lost = dialect.is_disconnect
        dialect.is_disconnect = lambda error, *at: advice.number_of(error) in advice.RECONNECTS or is_lost(error, *at)
        return engine

    def engine_with(
        self, on_connect: Callable[[Any], None], url: URL | None = None, connect_args: dict[str, Any] | None = None
    ) -> Engine:
        engine = super().engine_with(on_connect, url, connect_args)
        event.listen(engine, "do_connect", lambda _dialect, _record, _arguments, options: self._for_engine(**options))
        return engine

    def reading_engine(self) -> Engine:
        return self.engine_with(lambda _: None, connect_args={"writes": False})  # The server may be a replica.

    def _for_engine(self, writes: bool = True, client_flag: int = 0, password: str = "", **_: object) -> MySQLSession:
        session = self.connect(writes, client_flag, password)
        with self._sessions_lock:
            if not self._interrupted.is_set():
                self._sessions.add(session)
                return session
        session.close()
        raise DatabaseUnavailableError(f"{self.display_url}: connection refused, because this member is stopping")

    def connect(self, writes: bool = True, client_flag: int = 0, password: str = "") -> MySQLSession:
        """Open a session without a lock. If no server is suitable, raises the most telling of the driver's errors.

        Raises:
            BackendError: the server's version or settings do not allow safe writes.
        """
        from twistedkv.storage.mysql.driver import Error, MySQLSession  # This needs the driver.

        location = replace(self.location, password=password or self.fresh_password() or self.location.password)
        errors: list[Exception] = []
        servers = self._servers
        if writes and len(location.servers) > 1:
            server_list = self._server_list(location.password)
            servers = [server_list.servers[self._primaries.choose(server_list)]]
        elif len(location.servers) > 1:
            self._primaries.allow_reading(self._server_list(location.password))
        for server in servers:
            if errors and self._interrupted.is_set():
                break
            session = MySQLSession(location, *server, client_flag)
            try:
                session.start(self.fresh_password)
                self._configure(session, writes)
            except BaseException as error:
                session.close()
                if not isinstance(error, Error):
                    raise
                errors.append(error)
            else:
                self._servers = [server, *(other for other in self._servers if other != server)]
                if writes:
                    self._primaries.add(session, str(server))
                return session
        raise min(errors, key=lambda error: advice.number_of(error) in (2003, 2013))

    def _server_list(self, password: str) -> MySQLServerList:
        from twistedkv.storage.mysql.roles import MySQLServerList  # This needs the driver.

        return MySQLServerList(replace(self.location, password=password), self.lock_name(STATE_LOCK), self._heartbeats)

    def check_role(self, connection: Connection) -> None:
        from twistedkv.storage.mysql.roles import change_of_role  # This needs the driver.

        session: Any = connection.connection.driver_connection
        try:
            reason = change_of_role(session)
            self._warn_of_replica(session)
        except session.Error as error:  # SQLAlchemy does not see this error.
            connection.invalidate()
            raise DBAPIError(None, None, error) from error
        if reason:
            self._primaries.leave(reason)
            connection.invalidate()
            raise DatabaseUnavailableError(f"{self.display_url}: {reason}")
        if len(self.location.servers) > 1:
            self._primaries.watch(lambda: self._server_list(self.fresh_password() or self.location.password))

    def _warn_of_replica(self, session: MySQLSession) -> None:
        from twistedkv.storage.mysql.roles import is_replica  # This needs the driver.

        if monotonic() < self._ask_replica_at_s:
            return
        self._ask_replica_at_s = monotonic() + WATCH_S
        was_replica, self._is_replica = self._is_replica, is_replica(session, session.settings)
        # This is only a warning, because two servers may replicate from each other.
        if self._is_replica and not was_replica:
            _log.warn(
                "{database}: the server is a replica, but is writable; unless its source also replicates from it, the "
                "source lacks this member's writes: set read_only on the replica, and name the source in --storage",
                database=self.display_url,
            )

    def has_several_primaries(self) -> bool:
        return self._primaries.are_several

    def _configure(self, session: MySQLSession, writes: bool) -> None:
        from twistedkv.storage.mysql.driver import OperationalError
        from twistedkv.storage.mysql.roles import read_settings

        settings = read_settings(session, advice.SETTINGS)
        session.settings, is_galera = settings, advice.is_galera(settings)
        if writes:
            if advice.is_read_only(settings):
                raise OperationalError(1290, "the server is read-only")
            for reason in advice.refusals(settings):
                # A running member waits until the setting is changed back.
                raise (DatabaseUnavailableError if self._had_lock else BackendError)(f"{self.display_url}: {reason}")
            for risk in advice.risks(settings):
                warn_once(self.display_url, risk)
        session.execute(_SESSION + (_MARIADB if "MariaDB" in settings["version"] else _MYSQL) + _GALERA * is_galera)
        session.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        if is_galera:
            if session.execute("SHOW STATUS LIKE 'wsrep_ready'")[0][1] != "ON":
                raise OperationalError(1047, "the server is not ready")
            self.is_galera = True

    def interrupt(self) -> None:
        """Interrupt any wait, end all connections, even those whose server does not answer, and allow no new ones."""
        with self._sessions_lock:
            super().interrupt()
            for session in self._sessions:
                session.abort()

    def lock_name(self, purpose: str) -> str:
        """A name for ``GET_LOCK``, whose names are valid for the whole server and have at most 64 characters."""
        return f"twistedkv {purpose} {sha256(self.location.database.lower().encode()).hexdigest()}"[:64]

    def on_connect(self, connection: MySQLSession) -> None:
        wait_s = min(self._lock_wait_s, RECONNECT_WAIT_S) if self._had_lock else self._lock_wait_s
        if self.is_galera:
            from twistedkv.storage.mysql.owner import OwnerLock  # This needs the driver.

            owner = self._owner = self._owner or OwnerLock(self.connect)
            is_mine = self._wait_for(lambda: owner.claim(connection), 0 if self._had_lock else wait_s)
            # Unlike a lock, the row is never held by an old session of this process.
            if self._had_lock and not is_mine:
                raise ReplacedError(
                    f"{self.display_url}: another process has taken over the database while this one was silent; give "
                    "each member its own database, and run each member only once"
                )
        else:
            self._end_lost_session(connection)
            is_mine = self.begin_session(connection, STATE_LOCK, wait_s)
        if not is_mine:
            reason = "another session has the lock of this member" if self._had_lock else IN_USE
            raise DatabaseInUseError(f"{self.display_url}: {reason}")
        self._had_lock, self._ends_if_silent, self._measure_at = True, False, 0
        self._primaries.begin_serving()
        self._follow_limits(connection, connection.execute)
        unsafe = f"SELECT table_name {_TABLES} AND engine <> 'InnoDB' AND table_name IN %s"
        if names := connection.execute(unsafe, list(metadata.tables)):
            statements = "; ".join(f"ALTER TABLE {name} ENGINE = InnoDB" for (name,) in names)
            raise BackendError(f"{self.display_url}: tables without transactions can lose writes; run {statements}")

    def _follow_limits(self, session: MySQLSession, execute: Callable[[str], Sequence[Any]]) -> None:
        is_galera = advice.is_galera(session.settings)
        (limits,) = execute(query_of_limits(is_galera))
        self._limits = ServerLimits(*limits)
        if is_galera:
            execute(FIT_FRAGMENTS)

    def size_refusal(self, size_bytes: int) -> str:
        return self._limits.refusal(size_bytes)

    def begin_session(self, connection: MySQLSession, lock: str, wait_s: float) -> bool:
        """Acquire the lock for this purpose, until the session ends. Returns whether that succeeded in time."""
        name = self.lock_name(lock)
        return self._wait_for(lambda: connection.execute("SELECT GET_LOCK(%s, 0)", name) == [(1,)], wait_s)

    def _end_lost_session(self, session: MySQLSession) -> None:
        """End this process's previous session, if the server has not noticed its loss. A second lock identifies it."""
        name = self.lock_name(self._process)
        ((previous,),) = session.execute("SELECT IS_USED_LOCK(%s)", name)
        if previous:
            with suppress(session.Error):  # The session may have just ended.
                session.execute("KILL %s", previous)
        session.execute("SELECT GET_LOCK(%s, %s)", name, RECONNECT_WAIT_S)

    def _wait_for(self, attempt: Callable[[], bool], wait_s: float) -> bool:
        """Repeat ``attempt`` until it succeeds, the time is over, or :meth:`interrupt` is called."""
        end_s, attempts = monotonic() + wait_s, 0
        while not attempt():
            if monotonic() >= end_s or self._interrupted.wait(LOCK_INTERVAL_S):
                return False
            if (attempts := attempts + 1) == 2:
                _log.info("{database}: waiting for another session to release its lock", database=self.display_url)
        return True

    def _release(self) -> None:
        owner, self._owner = self._owner, None
        if owner is not None:
            owner.release()

    def begin_reading(self, connection: Connection, tables: Sequence[str]) -> None:
        connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        for table in tables:  # Otherwise a defragmentation could rebuild a table, and this transaction would fail.
            connection.exec_driver_sql(f"SELECT 1 FROM `{table}` LIMIT 1").all()

    def column_type(self, column: Column[Any]) -> TypeEngine[Any]:
        if isinstance(column.type, LargeBinary):
            key_bytes = HEAD_BYTES + sha256().digest_size if column.table.name == key_revisions.name else None
            return VARBINARY(key_bytes or self.max_key_bytes) if column.primary_key else LONGBLOB()
        return VARCHAR(64) if isinstance(column.type, Text) and column.primary_key else column.type

    def adapt(self, table: Table) -> None:
        table.dialect_kwargs.update(mysql_engine="InnoDB", mysql_row_format="DYNAMIC", mysql_charset="utf8mb4")
        if not table.primary_key.columns:  # Galera and many cloud services require a primary key.
            table.append_column(Column("id", Integer, primary_key=True))

    def or_replace(self, columns: Sequence[str]) -> str:
        return f"ON DUPLICATE KEY UPDATE {', '.join(f'`{name}` = VALUES(`{name}`)' for name in columns)}"

    def indexed(self, key: ColumnElement[bytes]) -> ColumnElement[bytes]:
        hashed = func.concat(func.left(key, constant(HEAD_BYTES)), func.unhex(func.sha2(key, constant(256))))
        stored = func.if_(func.length(key) <= constant(HEAD_BYTES), key, hashed)
        # The result must not be a BLOB, because the server groups those on disk.
        return func.left(stored, constant(HEAD_BYTES + 32), type_=LargeBinary)

    def many_rows(
        self, connection: Connection, query: Query, parameters: Mapping[str, object]
    ) -> list[tuple[Any, ...]]:
        found = joined_rows(connection, query, parameters)
        return self.rows(connection, query, parameters) if found is None else found

    def bulk_insert(self, connection: Connection, rows: Sequence[RevisionRow]) -> bool:
        session: Any = connection.connection.driver_connection
        try:
            return insert_revisions(session, rows)
        except DBAPIError as error:
            if advice.number_of(error.orig) in advice.RECONNECTS:  # SQLAlchemy would keep the session.
                connection.invalidate()
            raise

    def drop_if_damaged(self, connection: Connection, tables: Sequence[Table]) -> None:
        # DELETE has to read the rows, and only reading all of them would tell which table is corrupt. Views and grants
        # outlast a table. The record of the views stays if it can, because the member replaces no view without it.
        for table in tables:
            if table is not view_queries or not self._can_be_read(connection, table):
                connection.exec_driver_sql(f"DROP TABLE IF EXISTS {table.name}")

    def _can_be_read(self, connection: Connection, table: Table) -> bool:
        try:
            connection.execute(table.select()).all()
        except DBAPIError as error:
            if not self.is_damage(error.orig):
                raise
            return False
        return True

    @contextmanager
    def replacing(self, connection: Connection) -> Iterator[None]:
        # The new rows come from a file, which may be slow to read.
        connection.exec_driver_sql(f"SET SESSION wait_timeout = {IDLE_TIMEOUT_S}")
        self._ends_if_silent, self._measure_at = False, 0
        if self.is_galera:
            connection.exec_driver_sql(
                f"SET SESSION wsrep_trx_fragment_unit = 'bytes', wsrep_trx_fragment_size = {FRAGMENT_BYTES}"
            )
        try:
            yield
        finally:
            if self.is_galera:
                with suppress(SQLAlchemyError):  # A new connection has the setting anyway.
                    connection.rollback()
                    connection.exec_driver_sql(FIT_FRAGMENTS)

    def stored_bytes(self, connection: Connection) -> int:
        query = f"SELECT SUM(data_length + index_length) {_TABLES} AND table_name IN %s"
        return int(connection.exec_driver_sql(query, ([table.name for table in STATE],)).scalar() or 0)

    def size(self, connection: Connection) -> Size:
        # A running member calls this every second. The timeout is the server's only way to notice soon that the
        # member's machine is gone.
        session: Any = connection.connection.driver_connection
        if not self._ends_if_silent:
            connection.exec_driver_sql(f"SET SESSION wait_timeout = {STATE_SILENCE_S}")
        self._ends_if_silent = True
        # This comes first, because a node that has left its cluster rejects the next statements.
        self.check_role(connection)
        self._follow_limits(session, partial(rows_of, connection))
        if self._owner is not None and not self._owner.is_kept(connection):
            # The next connection has to claim the row, and finds out whether the data has changed.
            connection.invalidate()
            raise DatabaseInUseError(f"{self.display_url}: another process has taken over this database")
        # Without ANALYZE, which reads a few pages, the sizes are out of date.
        if session.sent_bytes >= self._measure_at:
            connection.exec_driver_sql(f"ANALYZE LOCAL TABLE {', '.join(table.name for table in STATE)}").all()
            self._size_bytes = self.stored_bytes(connection)
            self._measure_at = session.sent_bytes + max(MEASURE_BYTES, self._size_bytes // 50)
        return Size(self._size_bytes, self._size_bytes)

    def row_bytes(self, *columns: ColumnElement[bytes]) -> ColumnElement[int]:
        return bloat.row_bytes(*columns)

    def oldest_transaction(self, connection: Connection) -> str:
        return bloat.oldest_transaction(connection)

    def erase(self, connection: Connection, log_tables: Sequence[str]) -> bool:
        if not self._to_defragment:
            self._to_defragment = [*STATE, *(log_metadata.tables[name] for name in log_tables)]
        return self.defragment(connection)

    def defragment(self, connection: Connection) -> bool:
        *rest, table = self._to_defragment or STATE
        self._to_defragment, self._measure_at = [], 0
        if not try_to_rebuild(connection, table.name, self._lock_retry):
            rest.append(table)
        self._to_defragment = rest
        return not rest

    def is_outage(self, error: Exception) -> bool:
        number = advice.number_of(error.orig if isinstance(error, DBAPIError) else error)
        return number in advice.OUTAGES or isinstance(error, InterfaceError)

    def is_damage(self, cause: BaseException | None) -> bool:
        if advice.number_of(cause) in CORRUPTION:
            return TEMPORARY_TABLE not in str(cause)
        engine_error = _engine_error(cause)
        return engine_error in ENGINE_CORRUPTION or (engine_error != 0 and NO_TABLESPACE in str(cause))

    def is_read_error(self, cause: BaseException | None) -> bool:
        return advice.number_of(cause) == READ_ERROR or _engine_error(cause) == errno.EIO

    def _reason_and_advice(self, cause: BaseException) -> tuple[str, str]:
        if not (number := advice.number_of(cause)):
            return super()._reason_and_advice(cause)
        reason = " ".join(str(cause.args[-1]).split())
        names = {"user": f"'{self.location.user}'", "database": f"`{self.location.database}`"}
        return f"{reason} (error {number})", advice.advice_for(number, reason).format(**names)


def _engine_error(cause: BaseException | None) -> int:
    """The number in an error such as "Got error 126 from storage engine"; 0 for other errors."""
    if cause is None or advice.number_of(cause) != ENGINE_ERROR:
        return 0
    found = re.search(r"-?\d+", str(cause.args[-1]))
    return int(found[0]) if found else 0
