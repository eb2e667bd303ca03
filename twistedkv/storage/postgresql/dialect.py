"""PostgreSQL's :class:`~twistedkv.storage.sql.dialect.Dialect`.

Other sessions, such as psql or a backup, may use the tables at the same time. Waiting for their locks has a time limit,
because the member uses a single connection for everything.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain
from threading import Lock, Thread, Timer
from time import monotonic
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from sqlalchemy import (
    ARRAY,
    URL,
    BigInteger,
    ColumnElement,
    Connection,
    Engine,
    FromClause,
    Index,
    Join,
    LargeBinary,
    PrimaryKeyConstraint,
    Select,
    Table,
    Text,
    any_,
    bindparam,
    cast,
    event,
    func,
    inspect,
    literal_column,
    select,
    true,
)
from sqlalchemy.dialects.postgresql import dialect
from sqlalchemy.exc import DBAPIError, OperationalError, SQLAlchemyError
from twisted.logger import Logger

from twistedkv.storage.backend import (
    BackendError,
    DamagedError,
    DatabaseInUseError,
    DatabaseUnavailableError,
    RevisionRow,
    Size,
)
from twistedkv.storage.postgresql import bloat
from twistedkv.storage.postgresql.advice import with_advice
from twistedkv.storage.postgresql.binarycopy import copied
from twistedkv.storage.postgresql.copies import allow_copies
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, key_of
from twistedkv.storage.postgresql.rebuilding import in_use_error, is_free
from twistedkv.storage.postgresql.rights import copy_rights
from twistedkv.storage.postgresql.schemas import MemberSchema
from twistedkv.storage.postgresql.servers import ServerConnector
from twistedkv.storage.postgresql.url import LOCATION
from twistedkv.storage.postgresql.views import PostgreSQLExpressions
from twistedkv.storage.sql.dialect import IN_USE, Query, SeekingDialect, constant
from twistedkv.storage.sql.remote.lockretry import LockRetry
from twistedkv.storage.sql.remote.risks import warn_once
from twistedkv.storage.sql.schema import (
    DELETED,
    HEAD_BYTES,
    key_revisions,
    metadata,
    revisions,
    schema_version,
    view_queries,
)
from twistedkv.storage.wal.base import NO_ANSWER, NO_ANSWER_S

if TYPE_CHECKING:
    from twistedkv.storage.postgresql.libpq import DriverConnection

LOCK_WAIT_S = 20.0  # This is longer than the server needs to detect a lost client.
LOCK_INTERVAL_S = 0.1  # The pause between attempts to get the lock.
# How long a running member waits for the lock when it reconnects. It repeats its writes anyway, and has to end soon if
# another process has taken over.
RECONNECT_WAIT_S = 2.0
TABLE_WAIT_S = 5.0  # How long to wait for a table that another session has locked.
# How long to wait for an exclusive lock on a table, during which new readers wait. PostgreSQL only cancels a
# conflicting autovacuum after deadlock_timeout, by default one second.
WHOLE_TABLE_WAIT_S = 2.5
STATE_SILENCE_S = 10  # See _END_IF_SILENT.
LOCK_NOT_AVAILABLE = "55P03"  # This constant and the next three are SQLSTATE codes.
CORRUPTION = ("XX001", "XX002", "42P01")  # data_corrupted, index_corrupted, undefined_table
IO_ERROR = "58030"
UNDEFINED_FILE = "58P01"
# A missing library or an unmounted tablespace has that state, too. The path is the same in all languages.
TABLE_FILE = re.compile(r"\bbase/\d+/\d+")
# From this number of rows on, COPY is faster than INSERT. With 1,000 rows, it is three times as fast.
MIN_ROWS_TO_COPY = 10
ROWS_PER_FETCH = 256  # The driver keeps the interpreter lock while it converts the rows of a fetch.

IMITATIONS = {  # The servers that speak PostgreSQL's protocol, and what they lack without reporting an error.
    "CockroachDB": "session locks, so two members could use one database",
    "YugabyteDB": "transactional TRUNCATE, so a failure could leave half of a snapshot",
}

SERVER_SETTINGS = {
    "client_min_messages": "warning",  # Some failures are only reported as warnings.
    # Detect a dead connection after about 10 s, as the client does.
    "tcp_keepalives_idle": 4,
    "tcp_keepalives_interval": 2,
    "tcp_keepalives_count": 3,
    "tcp_user_timeout": 10_000,
    "client_connection_check_interval": 1000,  # This is in ms, and applies while a statement runs.
    # A role or a database may have limits for interactive use. Installing a snapshot can take minutes.
    "statement_timeout": 0,
    "transaction_timeout": 0,
    "idle_in_transaction_session_timeout": 0,
    "idle_session_timeout": 0,
    "default_transaction_isolation": "'read committed'",
    # Without recent statistics, the planner would read and sort a whole table for each part of it, instead of using
    # the index. Queries that have to sort would then be compiled, which takes longer than running them.
    "enable_sort": "off",
    "jit": "off",
}
# In the session that writes the state, every query is meant to follow an index, whatever the statistics say. Otherwise
# the plan for a part of a table, above all one that was prepared without the parameters, could read the whole table.
# Nor do its queries have a join for the planner to choose, which could be a nested loop over all pairs of rows.
_FOLLOW_INDEXES = "; ".join(f"SET enable_{way} = off" for way in ("seqscan", "bitmapscan", "hashjoin", "mergejoin"))

# A process that takes over the WAL ends the session that writes the state; see twistedkv.storage.sql.log.session.
# But it may only end the sessions of roles that it is a member of. So if the login is not the owner of raft_log, the
# server is told to end the session when it is idle.
_END_IF_SILENT = (
    "SELECT set_config(name, %s, false) FROM pg_settings"
    " WHERE name IN ('idle_session_timeout', 'idle_in_transaction_session_timeout')"
    " AND session_user <> (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = to_regclass('raft_log'))"
)
_ALLOW_PAUSES = "SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'"

_UNUSABLE_INDEXES = """SELECT relname FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE NOT (indisvalid AND indimmediate AND indpred IS NULL) AND pg_table_is_visible(c.oid)"""
_TRANSACTION = "SELECT mod(txid_current(), 4294967296)::text"
_SEES_OLDER = """SELECT coalesce(max(age(id)) >= age(%(id)s::text::xid), false) FROM (
    SELECT backend_xid FROM pg_stat_activity
    UNION ALL SELECT backend_xmin FROM pg_stat_activity WHERE datname IS NULL OR datname = current_database()
    UNION ALL SELECT xmin FROM pg_replication_slots
) AS held (id)"""

_log = Logger()


class PostgreSQL(SeekingDialect):
    """A PostgreSQL server, through psycopg. Only the first :data:`~twistedkv.storage.sql.schema.HEAD_BYTES` of keys are
    indexed.

    The server releases the lock when it detects the end of the session. To make that fast, both sides check idle
    connections, and the server also checks the client while a statement runs.

    Args:
        url: the database; its query has further parameters for libpq.
        lock_wait_s: how long to wait for the lock, which the old session of a killed member may still hold.
    """

    views = PostgreSQLExpressions()
    paramstyle = "format"
    extra = "postgres"
    driver = "psycopg"
    is_remote = True
    keeps_dead_rows = True
    max_key_bytes = 2000  # An index entry can have at most 2,704 bytes.
    head_bytes = HEAD_BYTES

    def __init__(self, url: URL, lock_wait_s: float = LOCK_WAIT_S) -> None:
        # Messages only show the parameters that select the database. Any other one may be a secret.
        super().__init__(url.difference_update_query(url.query.keys() - {*LOCATION, "user"}))
        self.connect_args = {
            "target_session_attrs": "read-write",  # During a failover, the name may lead to a standby for a while.
            **{
                name: str(value)
                for name, value in url.translate_connect_args(username="user", database="dbname").items()
            },
            **url.query,
            "client_encoding": "UTF8",  # The default is the database's; with SQL_ASCII, psycopg returns bytes for text.
        }
        self._user = url.username or "…"
        self._schema = MemberSchema(self.display_url)
        self._lock_wait_s = lock_wait_s
        self._locked: DriverConnection | None = None  # The last session that has locked the database.
        self._ends_if_silent = False  # Whether _END_IF_SILENT was run in that session.
        self._sessions: WeakSet[DriverConnection] = WeakSet()
        self._sessions_lock = Lock()
        self._servers = ServerConnector(self.display_url, self._schema, self._interrupted, self.fresh_password)
        self._to_defragment: list[str] = []
        self._lock_retry = LockRetry()
        # The ID of a transaction after the last deletion, while erase() waits for older transactions.
        self._erased_at = ""

    def engine_with(
        self, on_connect: Callable[[Any], None], url: URL | None = None, connect_args: dict[str, Any] | None = None
    ) -> Engine:
        engine = super().engine_with(on_connect, URL.create(self.url.drivername), connect_args)
        event.listen(engine, "do_connect", lambda _dialect, _record, _arguments, options: self._connect(**options))
        event.listen(engine, "connect", self._schema.enter, insert=True)
        event.listen(engine, "do_execute", _choose_format)
        return engine

    def _connect(self, /, context: Any = None, **parameters: str) -> DriverConnection:
        from twistedkv.storage.postgresql import libpq  # This needs the driver.

        if not self._interrupted.is_set():
            parameters = libpq.complete(parameters)
            self._user = parameters.get("user", self._user)
            session = self._servers.connect(parameters, context)
            with self._sessions_lock:
                self._sessions.add(session)  # It is added before the first query, which a pooler may keep waiting.
            imitation = None if self._interrupted.is_set() else session.imitation()
            if not (imitation or self._interrupted.is_set()):
                return session
            session.close()
            if imitation:
                raise BackendError(
                    f"{self.display_url}: this server is {imitation}, which lacks {IMITATIONS[imitation]}; "
                    "use PostgreSQL, MySQL or MariaDB"
                )
        raise DatabaseUnavailableError(f"{self.display_url}: connection refused, because this member is stopping")

    def check_role(self, connection: Connection) -> None:
        self._servers.check_role(connection)

    def has_several_primaries(self) -> bool:
        return self._servers.primaries.are_several

    def interrupt(self) -> None:
        """Interrupt any wait, end all connections, even those whose server does not answer, and allow no new ones."""
        with self._sessions_lock:
            super().interrupt()
            sessions = [session for session in self._sessions if not session.closed]
        for session in sessions:
            Thread(target=session.abort, name="abort", daemon=True).start()

    def reading_engine(self) -> Engine:
        connect_args = {name: value for name, value in self.connect_args.items() if name != "target_session_attrs"}
        return self.engine_with(_configure, connect_args=connect_args)  # The server may be a standby.

    def foreign_engine(self) -> Engine:
        engine = self.reading_engine()
        event.remove(engine, "connect", self._schema.enter)  # Other programs use the whole search_path.
        return engine

    def on_connect(self, connection: Any) -> None:
        # Commits survive a crash of this server. They do not wait for standbys, because that has no time limit, and
        # what a standby lacks after a failover is written again; see twistedkv.storage.sql.commits.
        connection.execute("SET synchronous_commit = local")
        had_lock = self._locked is not None
        wait_s = min(self._lock_wait_s, RECONNECT_WAIT_S) if had_lock else self._lock_wait_s
        connection.end_abandoned(self._locked)
        if not self.begin_session(connection, ADVISORY_LOCK, wait_s):
            reason = "another session still has the lock of this member" if had_lock else IN_USE
            raise DatabaseInUseError(f"{self.display_url}: {reason}")
        self._locked, self._ends_if_silent = connection, False
        connection.mark()
        self._servers.primaries.begin_serving()
        connection.execute(_FOLLOW_INDEXES)
        # This is the default. With much less, a compaction takes quadratic time.
        connection.execute("SET work_mem = '4MB'")
        if not had_lock:
            self._schema.warn_if_elsewhere(connection)

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        """Run the block in a transaction. Raise an error if a synchronous standby may lack the commit."""
        session: Any = connection.connection.driver_connection
        warning = Timer(
            NO_ANSWER_S, _log.warn, ["{database}: {reason}"], {"database": self.display_url, "reason": NO_ANSWER}
        )
        warning.daemon = True
        try:
            with super().transaction(connection):
                yield
                if session is not self._locked:  # The commits of the locking session wait for no standby.
                    warning.start()
        finally:
            warning.cancel()
        check_replicated(connection)

    def begin_session(self, connection: Any, lock: int, wait_s: float) -> bool:
        """Set up a new driver connection and acquire a lock for its session. Returns whether that succeeded.

        Args:
            lock: the lock to acquire; see :mod:`twistedkv.storage.postgresql.locks`.
            wait_s: how long to wait for it.

        Raises:
            BackendError: a connection pooler shares the session with other clients.
        """
        _configure(connection)
        connection.execute(_limit_waiting(TABLE_WAIT_S))
        key = key_of(lock, connection.execute)
        if not self._lock(connection, key, wait_s):
            return False
        if connection.is_shared(key):
            connection.execute("SELECT pg_advisory_unlock_all()")  # The pooler keeps the session open.
            raise BackendError(
                f"{self.display_url}: a connection pooler shares this connection, so that other members could open the "
                "same database; connect to PostgreSQL itself, or set the pooler to session mode"
            )
        self._check_durability(connection)
        return True

    def _check_durability(self, connection: Any) -> None:
        """Refuse tables that a crash of the server would empty, and warn if a power failure may corrupt them."""
        (unlogged,) = connection.execute(
            "SELECT string_agg('ALTER TABLE ' || relname || ' SET LOGGED', '; ') FROM pg_class"
            " WHERE relpersistence = 'u' AND relkind = 'r' AND pg_table_is_visible(oid)"
            " AND (relname = ANY(%s) OR relname LIKE 'raft_log%%')",
            ([table.name for table in metadata.sorted_tables],),
        ).fetchone()
        if unlogged:
            raise BackendError(f"{self.display_url}: a crash of the server would empty unlogged tables; run {unlogged}")
        # Neon turns fsync off, because a commit waits for its storage servers instead of the local disk.
        fsync, neon_timeline = connection.execute(
            "SELECT current_setting('fsync'), current_setting('neon.timeline_id', true)"
        ).fetchone()
        if fsync == "off" and not neon_timeline:
            risk = "fsync is off on the server; a power failure can lose writes and damage the database"
            warn_once(self.display_url, risk)

    def _lock(self, connection: Any, lock: int, wait_s: float) -> bool:
        """Wait for a lock until there is a timeout or :meth:`interrupt` is called. Returns whether it was acquired."""
        end_s = monotonic() + wait_s
        is_waiting = False
        while True:
            (locked,) = connection.execute("SELECT pg_try_advisory_lock(%s)", (lock,)).fetchone()
            if locked or monotonic() >= end_s or self._interrupted.wait(LOCK_INTERVAL_S):
                return bool(locked)
            if not is_waiting:
                is_waiting = True
                _log.info("{database}: waiting for another session to release its lock", database=self.display_url)

    def begin_reading(self, connection: Connection, tables: Sequence[str]) -> None:
        connection.exec_driver_sql(_limit_waiting(TABLE_WAIT_S))
        connection.exec_driver_sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        # This must come before the first query. Otherwise a TRUNCATE after that would make the tables look empty.
        names = ", ".join(f'"{table}"' for table in tables)
        connection.exec_driver_sql(f"LOCK TABLE {names} IN ACCESS SHARE MODE")

    @contextmanager
    def streamed(
        self, connection: Connection, query: Query, parameters: Mapping[str, object]
    ) -> Iterator[Iterable[tuple[Any, ...]]]:
        with connection.execute(query, parameters, execution_options={"binary": True}) as result:
            yield chain.from_iterable(iter(lambda: result.cursor.fetchmany(ROWS_PER_FETCH), []))

    def within_bytes(self, query: Query) -> Query:
        # The driver receives all rows at once. length() does not read a value that is stored outside of its row.
        rows = query.subquery()
        size = func.length(rows.c.key) + func.length(rows.c.value)
        before = func.sum(size).over(order_by=rows.c.revision, rows=(None, 0)) - size
        *columns, before_bytes = select(rows, before.label("before")).subquery().c
        return select(*columns).where(before_bytes < bindparam("limit_bytes", type_=BigInteger)).order_by(columns[0])

    def live_entries(self, entries: Query) -> Query:
        entry = key_revisions.c
        distinct = f"DISTINCT ON ({head(entry.key).compile(dialect=dialect())}, {entry.key})"
        ordered = entries.add_columns(head(entry.key).label("head")).order_by(
            *self.parts(entry.key), entry.revision.desc()
        )
        *columns, first = newest = ordered.prefix_with(distinct).subquery().c
        return select(*columns).where(newest.value_bytes != constant(DELETED)).order_by(first, newest.key)

    def joined(self, number: ColumnElement[Any], separator: str) -> ColumnElement[str]:
        return func.string_agg(cast(number, Text), literal_column(f"'{separator}'"), type_=Text)

    def joined_bytes(self, data: ColumnElement[bytes]) -> ColumnElement[bytes]:
        return func.string_agg(data, literal_column("''"), type_=LargeBinary)

    def numbers(self, joined: ColumnElement[str]) -> Select[int]:
        return select(func.unnest(_array(joined)))

    def among(self, number: ColumnElement[int], joined: ColumnElement[str]) -> ColumnElement[bool]:
        return number == any_(_array(joined))

    def join_by_index(self, outer: FromClause, table: FromClause, condition: ColumnElement[bool]) -> Join:
        # Without OFFSET, it would become a plain join.
        found = select(table).where(condition).correlate(outer).offset(constant(0))
        return outer.outerjoin(found.lateral(), true())

    def one_of(self, value: ColumnElement[bytes], query: Select[bytes]) -> ColumnElement[bool]:
        return value == any_(func.array(query.scalar_subquery()))  # IN would become a join.

    def parts(self, key: ColumnElement[bytes]) -> tuple[ColumnElement[bytes], ...]:
        return head(key), key

    def adapt(self, table: Table) -> None:
        if table.name == key_revisions.name:  # A long key would not fit into a primary key.
            table.c.key.primary_key = table.c.revision.primary_key = False
            table.append_constraint(PrimaryKeyConstraint())
            Index("key_revisions_head", head(table.c.key), table.c.revision)

    def unusable_indexes(self, connection: Connection) -> Sequence[str]:
        return connection.exec_driver_sql(_UNUSABLE_INDEXES).scalars().all()

    def prepare_tables(self, connection: Connection) -> None:
        allow_copies(connection)  # This comes before a migration, whose changes a publication would prevent.

    def copy_rights(self, connection: Connection, source: Table, target: Table) -> None:
        copy_rights(connection, source.name, target.name)

    def bulk_insert(self, connection: Connection, rows: Sequence[RevisionRow]) -> bool:
        if len(rows) < MIN_ROWS_TO_COPY:
            return False
        driver: Any = connection.connection.driver_connection
        try:
            with driver.cursor() as cursor, cursor.copy(f"COPY {revisions.name} FROM STDIN (FORMAT BINARY)") as copy:
                for data in copied(rows):
                    copy.write(data)
        except connection.dialect.loaded_dbapi.Error as error:  # SQLAlchemy does not know this statement.
            raise DBAPIError("COPY", None, error) from error
        return True

    def empty(self, connection: Connection, tables: Sequence[Table]) -> None:
        # TRUNCATE replaces the files when the transaction commits. DELETE leaves all dead rows for a later vacuum, and
        # doubles the size of the tables, but does not have to wait for other sessions that read them.
        names = ", ".join(f'"{table.name}"' for table in tables)
        connection.exec_driver_sql(_ALLOW_PAUSES)  # The new rows come from a file, which may be slow to read.
        connection.exec_driver_sql("SAVEPOINT truncation")
        connection.exec_driver_sql(_limit_waiting(WHOLE_TABLE_WAIT_S, "LOCAL"))
        try:
            connection.exec_driver_sql(f"TRUNCATE {names}")
        except DBAPIError as error:
            if not _is_lock_timeout(error.orig):
                raise
            connection.exec_driver_sql("ROLLBACK TO SAVEPOINT truncation")
            super().empty(connection, tables)

    def drop_if_damaged(self, connection: Connection, tables: Sequence[Table]) -> None:
        # Opening the database reads the tables, so it may fail until they have new files. TRUNCATE creates those
        # without reading the old ones, and keeps views and grants. The member replaces no view without its record.
        existing = inspect(connection).get_table_names()
        emptied = [table for table in tables if table.name in existing and table is not view_queries]
        if emptied:
            self.empty(connection, emptied)

    def sync(self, connection: Connection) -> None:
        # Every commit is durable already. Another commit shows that the session, and so all earlier commits, survived.
        connection.exec_driver_sql(f"UPDATE {schema_version.name} SET version = version")

    def stored_bytes(self, connection: Connection) -> int:
        total = connection.exec_driver_sql(
            "SELECT sum(pg_total_relation_size(to_regclass(name)))::bigint FROM unnest(%s::text[]) AS name",
            ([table.name for table in metadata.sorted_tables],),
        ).scalar_one()
        if total is None:
            raise DamagedError(f"{self.display_url}: the tables of this member are gone")
        return int(total)

    def size(self, connection: Connection) -> Size:
        if not self._ends_if_silent:  # The member calls size() only once it has started.
            connection.exec_driver_sql(_END_IF_SILENT, (f"{STATE_SILENCE_S}s",))
            self._ends_if_silent = True
        self.check_role(connection)
        return super().size(connection)

    def row_bytes(self, *columns: ColumnElement[bytes]) -> ColumnElement[int]:
        return bloat.row_bytes(*columns)

    def oldest_transaction(self, connection: Connection) -> str:
        return bloat.oldest_transaction(connection)

    def check_defragmented(self, connection: Connection, size: Size) -> None:
        bloat.check_defragmented(connection, size)

    def erase(self, connection: Connection, log_tables: Sequence[str]) -> bool:
        if not self._to_defragment:
            # VACUUM FULL copies the deleted rows that an older transaction may still see.
            self._erased_at = self._erased_at or connection.exec_driver_sql(_TRANSACTION).scalar_one()
            if connection.exec_driver_sql(_SEES_OLDER, {"id": self._erased_at}).scalar_one():
                return False
            self._erased_at, self._to_defragment = "", [*log_tables, *metadata.tables]
        table = self._to_defragment[-1]
        is_done = self.defragment(connection)
        if table not in self._to_defragment:
            connection.exec_driver_sql(f'ANALYZE "{table}"')  # The statistics have samples of the values.
        return is_done

    def defragment(self, connection: Connection) -> bool:
        if not self._to_defragment:
            self._to_defragment = [table.name for table in metadata.sorted_tables]
        table = self._to_defragment[-1]
        try:
            if not is_free(connection, table, self._lock_retry):
                return False
        except BackendError:
            self._to_defragment.clear()
            raise
        connection.exec_driver_sql(_limit_waiting(WHOLE_TABLE_WAIT_S))
        session: Any = connection.connection.driver_connection
        file = f"SELECT pg_relation_filenode('\"{table}\"')"
        before = connection.exec_driver_sql(file).scalar_one()
        try:
            connection.exec_driver_sql(f'VACUUM FULL "{table}"')
        except DBAPIError as error:
            self._to_defragment.clear()
            if not _is_lock_timeout(error.orig):
                raise
            raise in_use_error(connection, table) from error
        finally:
            with suppress(SQLAlchemyError):  # A new connection has the setting anyway.
                connection.exec_driver_sql(_limit_waiting(TABLE_WAIT_S))
        if connection.exec_driver_sql(file).scalar_one() == before:  # Without the rights, VACUUM only warns.
            self._to_defragment.clear()
            raise BackendError(f"{self.display_url}: cannot defragment table {table}: {session.warning}")
        self._to_defragment.pop()
        return not self._to_defragment

    def is_damage(self, cause: BaseException | None) -> bool:
        state = getattr(cause, "sqlstate", None)
        return state in CORRUPTION or (state == UNDEFINED_FILE and TABLE_FILE.search(str(cause)) is not None)

    def is_read_error(self, cause: BaseException | None) -> bool:
        return getattr(cause, "sqlstate", None) == IO_ERROR

    def _reason_and_advice(self, cause: BaseException) -> tuple[str, str]:
        if _is_lock_timeout(cause):
            return "another session has locked a table or a row of this member", "pg_locks shows which"
        if isinstance(cause, ImportError):
            return super()._reason_and_advice(cause)
        return with_advice(cause, self._user)


def head(key: ColumnElement[bytes]) -> ColumnElement[bytes]:
    """The part of ``key`` that PostgreSQL indexes, with literals because its planner needs them."""
    return func.substring(key, literal_column("1"), literal_column(str(HEAD_BYTES)))


def url_with(parameters: Mapping[str, str]) -> URL:
    """The URL for :class:`PostgreSQL` with these parameters of libpq."""
    query = dict(parameters)
    host = port = None
    # The parameters name one server, over TCP.
    if re.fullmatch(r"[\w.:-]+", query.get("host", "")) and query.get("port", "1").isdigit():
        host, port = query.pop("host"), int(query.pop("port", 0)) or None
    user, password, database = (query.pop(name, None) for name in ("user", "password", "dbname"))
    return URL.create("postgresql+psycopg", user, password, host, port, database, query)


def check_replicated(connection: Connection) -> None:
    """Raise OperationalError if a commit in this session has returned without a synchronous standby's confirmation."""
    session: Any = connection.connection.driver_connection
    try:
        session.check_replicated()
    except connection.dialect.loaded_dbapi.Error as error:
        raise OperationalError("COMMIT", None, error) from error


def _array(joined: ColumnElement[str]) -> ColumnElement[Sequence[int]]:
    """The numbers in a text, which are separated by commas."""
    return cast(func.string_to_array(joined, literal_column("','")), ARRAY(BigInteger))


def _choose_format(cursor: Any, _statement: str, _parameters: object, context: Any) -> None:
    """Ask for a binary result if the execution has this option. As text, bytes are sent in hexadecimal."""
    if context.execution_options.get("binary"):
        cursor.format = type(cursor.format).BINARY


def _configure(connection: Any) -> None:
    """Change the settings of a new session. Settings that this server does not have are skipped."""
    for name, value in SERVER_SETTINGS.items():
        connection.execute(
            f"DO $$ BEGIN SET {name} = {value};"
            " EXCEPTION WHEN undefined_object OR invalid_parameter_value THEN NULL; END $$"
        )


def _limit_waiting(wait_s: float, scope: str = "SESSION") -> str:
    """The statement that limits how long later statements wait for a lock."""
    return f"SET {scope} lock_timeout = {wait_s * 1000:.0f}"


def _is_lock_timeout(error: object) -> bool:
    return getattr(error, "sqlstate", None) == LOCK_NOT_AVAILABLE
