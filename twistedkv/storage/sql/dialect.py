"""The differences between databases: connecting, locking, types, long keys, upserts, syncing, sizes and errors.

All but two methods of :class:`Dialect` have a portable default, which a database overrides if it is wrong or slow
there. The defaults use only what SQLAlchemy promises for every driver: its transactions, placeholders, types, results
and errors. So every statement begins a transaction. Write only within :meth:`Dialect.transaction`, and call
:meth:`Dialect.end_call` after reading.

:class:`DirectDialect` is faster, because it bypasses SQLAlchemy, but it works only with some drivers. Start
with :class:`Dialect`, and change the base class only when the contract passes.

==============================================  ======================================================================
If the database                                 override
==============================================  ======================================================================
runs on a server                                ``is_remote``; also ``is_outage``, if more than a failed connection
                                                and ``OperationalError`` may pass
needs other types or options for tables         ``column_type``, ``adapt``
limits the length of keys in an index           ``max_key_bytes``, ``head_bytes``, ``indexed``
commits when it creates a table                 ``has_transactional_ddl``
does not make each commit durable               ``sync``
needs more than SQLAlchemy's transactions       ``transaction``, ``begin_reading``, ``engine_options``
has a faster way to write                       ``or_replace``, ``bulk_insert``, ``empty``
can give free space back                        ``defragment``; also ``erase``, if that leaves deleted data in files
keeps deleted rows for other transactions       ``keeps_dead_rows``, ``row_bytes``, ``oldest_transaction``
lacks the function ``octet_length``             nothing, but compile ``schema.ByteLength`` with ``@compiles``
==============================================  ======================================================================

:mod:`twistedkv.storage.mysql.dialect` overrides most methods.
"""

import shlex
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import chain
from threading import Event
from time import monotonic
from typing import Any

from sqlalchemy import (
    URL,
    Column,
    ColumnElement,
    Connection,
    Engine,
    FromClause,
    Integer,
    Join,
    NullPool,
    Select,
    Table,
    TableClause,
    and_,
    create_engine,
    delete,
    event,
    false,
    func,
    inspect,
    literal_column,
    select,
)
from sqlalchemy.exc import DBAPIError, InterfaceError, OperationalError, SQLAlchemyError
from sqlalchemy.types import TypeEngine

from twistedkv.storage.backend import (
    BackendError,
    DamagedError,
    DatabaseFiles,
    DatabaseInUseError,
    DatabaseUnavailableError,
    RevisionRow,
    Size,
    UnreadableError,
)
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql import drivers
from twistedkv.storage.sql.passwords import PasswordCommand, shared_command
from twistedkv.storage.sql.remote.connectretry import ConnectRetry
from twistedkv.storage.sql.views.expressions import Expressions
from twistedkv.storage.wal.format import RecoveredLog

type Query = Select[*tuple[Any, ...]]

NO_LIMIT = 1 << 62  # No database reaches this number of rows or bytes.
ROW_BYTES = 110  # The space of a row's header, numbers and index entry, as measured in PostgreSQL.
IN_USE = "another member uses this database; each member needs its own"
ATTEMPT_INTERVAL_S = 0.1  # The pause between the attempts of wait_for_lock().
# The isolation levels for a consistent read, best first. SERIALIZABLE is last because some databases implement it by
# blocking writers.
READING_LEVELS = ("SNAPSHOT", "REPEATABLE READ", "SERIALIZABLE")


def disconnect(connection: Connection) -> None:
    """Close a connection that may be lost already."""
    with suppress(SQLAlchemyError):
        connection.close()


def constant(number: int) -> ColumnElement[int]:
    """A number in the text of a statement, where the planner sees it, and where it costs nothing at each execution."""
    return literal_column(str(number), Integer)


def lowest(column: ColumnElement[int]) -> Select[int]:
    """A query for the minimum of an indexed column. With wrong statistics, PostgreSQL's ``min()`` reads all rows."""
    return select(column).order_by(column).limit(1)


def highest(column: ColumnElement[int]) -> Select[int]:
    """Like :func:`lowest`, for the maximum."""
    return select(column).order_by(column.desc()).limit(1)


class Dialect(ABC):
    """The base class for the adapter of one type of SQL database.

    Args:
        url: the database's location, with SQLAlchemy's driver name.
    """

    def __init__(self, url: URL) -> None:
        self.url = url
        self.display_url = url.render_as_string(hide_password=True)  # The URL for messages.
        self._interrupted = Event()
        self._passwords: PasswordCommand | None = None

    def use_password_command(self, command: str) -> None:
        """Pass a recent output of this command to the driver as ``password``, for each new connection."""
        self._passwords = shared_command(command)

    def fresh_password(self) -> str | None:
        """The output of the password command; None without a command. Blocks.

        Raises:
            DatabaseUnavailableError: the command has failed, or the member is stopping.
        """
        try:
            return self._passwords.password(self._interrupted) if self._passwords else None
        except ValueError as error:
            reason = f"the password command {error}; run it yourself to see why, and note that it gets no shell"
            if self._interrupted.is_set():
                reason = "connection refused, because this member is stopping"
            raise DatabaseUnavailableError(f"{self.display_url}: {reason}") from None

    def _add_password(self, _dialect: object, _record: object, _arguments: object, options: dict[str, Any]) -> None:
        if password := self.fresh_password():
            options["password"] = password

    def engine(self) -> Engine:
        """Create the engine. Each new connection, also after a loss, is set up and locked before its first use."""
        return self.engine_with(self.on_connect)

    def engine_with(
        self, on_connect: Callable[[Any], None], url: URL | None = None, connect_args: dict[str, Any] | None = None
    ) -> Engine:
        """Create an engine that passes each new driver connection to ``on_connect``, and closes it after an error.

        Args:
            url, connect_args: replace the attributes with these names.
        """

        def connected(connection: Any, _record: object) -> None:
            try:
                on_connect(connection)
                self._end_setup(connection)
            except BaseException:
                # Otherwise it would keep its locks as long as the exception is referenced.
                engine.dialect.do_close(connection)
                raise

        engine = create_engine(
            url or self.url,
            poolclass=NullPool,
            connect_args=connect_args or self.connect_args,
            hide_parameters=True,  # Keep users' data out of error messages.
            execution_options={"display_url": self.display_url, "twistedkv": self},  # See schema.dialect_of().
            **self.engine_options(),
        )
        drivers.ignore_errors_of_close(engine)
        if self.is_remote:
            ConnectRetry(self._passwords).watch(engine)
        event.listen(engine, "do_connect", self._add_password)
        event.listen(engine, "connect", connected)
        return engine

    def engine_options(self) -> dict[str, Any]:
        """Further arguments for SQLAlchemy's ``create_engine``."""
        return {}

    def _end_setup(self, connection: Any) -> None:
        connection.commit()  # Otherwise the first rollback would undo the settings.

    connect_args: dict[str, Any] = {}
    extra = ""  # The extra of twistedkv that installs the driver. It is empty if the standard library has the driver.
    driver = ""  # The module that this extra installs.
    has_transactional_ddl = True  # If this is false, a start completes the tables that an interrupted start has left.
    has_reflection = False  # Whether SQLAlchemy can list primary keys and indexes. Only then are they checked.
    # Whether stored_bytes() includes deleted rows. The quota then counts an estimate; see twistedkv.storage.sql.usage.
    keeps_dead_rows = False
    is_remote = False  # Whether the database is on a server, which may lose written data while the member runs.
    lock_wait_s = 5.0  # See wait_for_lock().
    max_key_bytes = 1 << 30  # The maximum length of a record's key. Longer keys cannot be in an index.
    max_value_bytes = 500_000_000  # PostgreSQL's messages and dumps have up to 1 GB, with two digits for each byte.
    head_bytes: int | None = None  # How much of a key the index of key_revisions has, or None for all of it.
    # A tombstone's row for the driver's INSERT, with placeholders for revision, key and checksum. It saves time.
    tombstone_row = ""
    views: Expressions | None = Expressions()  # This is None for a database without views.
    files: DatabaseFiles | None = None  # This is set if the member itself has the files of the database.

    @abstractmethod
    def on_connect(self, connection: Any) -> None:
        """Set up a new driver connection, and lock the database until the connection ends. A commit follows.

        Raises:
            BackendError: another process has locked the database.
        """

    def wait_for_lock(self, connection: Any, query: str) -> None:
        """For :meth:`on_connect`: repeat a query that tries to lock the database, until it returns true.

        One attempt is not enough, because a server takes a moment to notice that the previous session has ended.

        Raises:
            DatabaseInUseError: :attr:`lock_wait_s` is over, or :meth:`interrupt` was called.
        """
        if not self.try_lock(connection, query, self.lock_wait_s):
            raise DatabaseInUseError(f"{self.display_url}: {IN_USE}")

    def try_lock(self, connection: Any, query: str, wait_s: float) -> bool:
        """Like :meth:`wait_for_lock`, but wait for up to ``wait_s``, and return whether the session has the lock."""
        end_s = monotonic() + wait_s
        while not drivers.value_of(connection, query):
            if monotonic() >= end_s or self._interrupted.wait(ATTEMPT_INTERVAL_S):
                return False
        return True

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        """Run the block in a transaction and commit. After an error, the caller must roll back."""
        self.end_call(connection)  # This lets the block see all commits up to now.
        drivers.begin(connection)
        yield
        connection.commit()

    def end_call(self, connection: Connection) -> None:
        """End the transaction that statements outside :meth:`transaction` have begun, before the connection is idle.

        Otherwise it would keep its locks, and the database could not remove the old versions of rows.
        """
        connection.commit()

    def maintenance(self, connection: Connection) -> AbstractContextManager[None]:
        """A context around :meth:`defragment` and :meth:`erase`, which many databases reject in a transaction."""
        self.end_call(connection)
        return drivers.autocommit(connection) if "AUTOCOMMIT" in drivers.isolation_levels(connection) else nullcontext()

    def check_role(self, connection: Connection) -> None:  # noqa: B027
        """Check that this process may still write to the server of this connection. Called about once a second.

        Raises:
            BackendError: the process may no longer write, and must connect again.
        """

    def has_several_primaries(self) -> bool:
        """See :class:`~twistedkv.storage.capabilities.Capabilities`."""
        return False

    def interrupt(self) -> None:
        """Stop waiting for a lock. May be called on any thread."""
        self._interrupted.set()

    def reading_engine(self) -> Engine:
        """Create an engine whose connections are only used to read, and do not lock the database.

        Raises:
            BackendError: there is no database.
        """
        return self.engine_with(lambda connection: None)

    def foreign_engine(self) -> Engine:
        """Like :meth:`reading_engine`, for the tables of another program."""
        return self.reading_engine()

    def begin_reading(self, connection: Connection, tables: Sequence[str]) -> None:
        """Begin a transaction that sees ``tables`` as they are at its first query, until the connection is closed."""
        self.end_call(connection)  # The level cannot change within a transaction.
        offered = drivers.isolation_levels(connection)
        levels = [level for level in READING_LEVELS if level in offered]
        if levels:
            connection.execution_options(isolation_level=levels[0])
        drivers.begin(connection)

    def damage(self, connection: Connection, tables: Sequence[str]) -> list[str]:
        """Check the integrity of the files, and the column types in ``tables``. Returns one line per problem."""
        return []

    def read_wal(self, connection: Connection, name: str, keyring: Keyring | None) -> RecoveredLog | None:
        """Read the member's WAL after :meth:`begin_reading`. Returns None if this type of database cannot store one.

        Raises:
            WALCorruptError: rows are missing or corrupt. The message begins with ``name``.
        """
        return None

    def rows(self, connection: Connection, query: Query, parameters: Mapping[str, object]) -> list[tuple[Any, ...]]:
        """Run a query and return its rows as tuples."""
        with self.streamed(connection, query, parameters) as rows:
            return [row for row in rows]  # noqa: C416  list() would keep the interpreter lock

    def many_rows(
        self, connection: Connection, query: Query, parameters: Mapping[str, object]
    ) -> list[tuple[Any, ...]]:
        """Like :meth:`rows`, for a query of integers and bytes that has no order, limit or grouping."""
        return self.rows(connection, query, parameters)

    @contextmanager
    def streamed(
        self, connection: Connection, query: Query, parameters: Mapping[str, object]
    ) -> Iterator[Iterable[tuple[Any, ...]]]:
        """Like :meth:`rows`, but a row is only converted when the block takes it."""
        with connection.execute(query, parameters) as result:
            yield map(tuple, result)

    def visit_rows(self, connection: Connection, first: int, last: int, visit: Callable[..., bool]) -> bool:
        """Call ``visit`` with all columns of the rows from ``first`` to ``last`` in order, until it returns true.

        Returns False and does nothing if that is no faster than a query for the rows.
        """
        return False

    def size_refusal(self, size_bytes: int) -> str:
        """See :class:`~twistedkv.storage.capabilities.Capabilities`."""
        if size_bytes <= self.max_value_bytes:
            return ""
        return f"the database stores at most {self.max_value_bytes} bytes; set --max-request-bytes to that or less"

    def column_type(self, column: Column[Any]) -> TypeEngine[Any]:
        """The type to create a column with. Bytes must have room for several MiB, and must be compared bytewise."""
        return column.type

    def column_names(self, connection: Connection, name: str) -> set[str]:
        """The columns of a table or view that exists."""
        # This uses no reflection, which is incomplete in many of SQLAlchemy's external dialects.
        no_rows: Query = select(literal_column("*")).select_from(TableClause(name)).where(false())
        with connection.execute(no_rows) as result:
            return set(result.keys())

    def unusable_indexes(self, connection: Connection) -> Sequence[str]:
        """The names of the indexes, also those of primary keys, that are invalid, partial or deferrable."""
        return ()

    def adapt(self, table: Table) -> None:  # noqa: B027
        """Change the options or indexes of a table that is about to be created. ``table`` is a copy."""

    def prepare_tables(self, connection: Connection) -> None:  # noqa: B027
        """Called for each new connection, in a transaction, when the tables exist but may still need a migration."""

    def copy_rights(self, connection: Connection, source: Table, target: Table) -> None:  # noqa: B027
        """Give a table that an upgrade has just created the owner and the privileges of another one."""

    def rename_table(self, connection: Connection, name: str, new_name: str) -> None:
        """Rename a table in a migration."""
        quote = connection.dialect.identifier_preparer.quote_identifier
        connection.exec_driver_sql(f"ALTER TABLE {quote(name)} RENAME TO {quote(new_name)}")

    def or_replace(self, columns: Sequence[str]) -> str:
        """The end of an INSERT that changes these columns if the ``key`` exists. If empty, rows are deleted first."""
        return ""

    def indexed(self, key: ColumnElement[bytes]) -> ColumnElement[bytes]:
        """What ``key_revisions`` stores for a key: the key itself, or its head and a hash if it is longer than that.

        The head is the first :attr:`head_bytes` of the key.
        """
        return key

    def equal(self, key: ColumnElement[bytes], other: ColumnElement[bytes]) -> ColumnElement[bool]:
        """Whether the ``key`` of ``key_revisions`` stands for ``other``, using the index."""
        return key == self.indexed(other)

    def flatten(self, rows: Sequence[tuple[Any, ...]]) -> tuple[object, ...]:
        """The parameters of one INSERT of ``rows``, which have their checksums."""
        return tuple(chain.from_iterable(rows))

    def bulk_insert(self, connection: Connection, rows: Sequence[RevisionRow]) -> bool:
        """Write ``rows`` faster than INSERT can, within the open transaction. Returns False if it wrote nothing."""
        return False

    def empty(self, connection: Connection, tables: Sequence[Table]) -> None:
        """Delete all rows of ``tables``, within the open transaction."""
        for table in tables:
            connection.execute(delete(table))

    def drop_if_damaged(self, connection: Connection, tables: Sequence[Table]) -> None:  # noqa: B027
        """Drop or empty those of ``tables`` that may be too corrupt to be read. The caller creates missing ones."""

    def replacing(self, connection: Connection) -> AbstractContextManager[None]:
        """A context around the transaction that replaces all data, which may be huge and slow."""
        return nullcontext()

    def sync(self, connection: Connection) -> None:
        """Return when all commits are durable.

        By default, each commit is durable already, and this only checks that the session has survived.
        """
        connection.execute(select(constant(1))).all()

    @abstractmethod
    def stored_bytes(self, connection: Connection) -> int:
        """The size of the tables and indexes. Changes nothing, and is called about once a second."""

    def size(self, connection: Connection) -> Size:
        """See :meth:`~twistedkv.storage.backend.Backend.size`."""
        total = int(self.stored_bytes(connection))  # Some drivers return a sum as a Decimal.
        return Size(total, total)

    def defragment(self, connection: Connection) -> bool:
        """See :meth:`~twistedkv.storage.backend.Backend.defragment`."""
        return True

    def check_defragmented(self, connection: Connection, size: Size) -> None:  # noqa: B027 - it is optional
        """With :attr:`keeps_dead_rows`, log a warning if :meth:`defragment` may have kept many of them."""

    def row_bytes(self, *columns: ColumnElement[bytes]) -> ColumnElement[int]:
        """With :attr:`keeps_dead_rows`, the approximate space of a row with these binary columns."""
        return sum(map(func.octet_length, columns), constant(ROW_BYTES))

    def volume_bytes(self) -> int:
        """See :attr:`~twistedkv.storage.capabilities.Capabilities.volume_bytes`."""
        return 0

    def oldest_transaction(self, connection: Connection) -> str:
        """See :class:`~twistedkv.storage.capabilities.Capabilities`."""
        return ""

    def erase(self, connection: Connection, log_tables: Sequence[str]) -> bool:
        """Like :meth:`defragment`, but leave nothing in the files that was deleted, also from ``log_tables``."""
        return self.defragment(connection)

    def is_outage(self, error: Exception) -> bool:
        """Whether the call that raised this error may succeed later, without a change to the member."""
        if not self.is_remote or not isinstance(error, DBAPIError):
            return False
        # Drivers disagree on the class of an error while connecting, such as "the server is starting up".
        is_about_connection = error.connection_invalidated or error.statement is None
        return is_about_connection or isinstance(error, OperationalError | InterfaceError)

    def is_damage(self, cause: BaseException | None) -> bool:
        """Whether this error of the driver says that the stored data is corrupt, or that a table is gone."""
        return False

    def is_read_error(self, cause: BaseException | None) -> bool:
        """Whether this error of the driver says that the disk has failed to read."""
        return False

    def failure(self, error: Exception) -> BackendError:
        """Convert an error of the driver."""
        cause = error.orig if isinstance(error, DBAPIError) else error
        kind: type[BackendError]
        if self.is_damage(cause):
            kind = DamagedError
        elif self.is_read_error(cause):
            kind = UnreadableError
        else:
            kind = DatabaseUnavailableError if self.is_outage(error) else BackendError
        _, advice = self._reason_and_advice(cause or error)
        return kind(self.explain(error).removesuffix(f"; {advice}"), advice=advice)  # A plugin may override explain().

    def explain(self, error: Exception) -> str:
        """Describe an error in one line for the operator."""
        cause = error.orig if isinstance(error, DBAPIError) and error.orig is not None else error
        reason, advice = self._reason_and_advice(cause)
        return str(BackendError(f"{self.display_url}: {reason}", advice=advice))

    def _reason_and_advice(self, cause: BaseException) -> tuple[str, str]:
        if isinstance(cause, ImportError):
            return self._without_driver(cause)
        return " ".join(str(cause).split()) or type(cause).__name__, ""

    def _without_driver(self, error: ImportError) -> tuple[str, str]:
        """Explain that the database's driver cannot be imported, and how to install it."""
        if isinstance(error, ModuleNotFoundError):
            reason = f"the database driver {error.name} is not installed"
        else:
            reason = f"the database driver cannot be loaded: {' '.join(str(error).split())}"
        if self.extra and (error.name or "").partition(".")[0] in ("", self.driver):  # The URL may name another one.
            return reason, f"run {shlex.quote(sys.executable)} -m pip install 'twistedkv[{self.extra}]'"
        return reason, ""


class DirectDialect(Dialect):
    """A database whose driver is used directly where SQLAlchemy would cost time. The built-in dialects do that.

    Connections are in autocommit mode, so a read needs no round trips to begin and end a transaction. Rows go to the
    driver and come from it without conversion, which halves their cost. The driver must:

    - send COMMIT and ROLLBACK after an explicit BEGIN, even in autocommit mode (psycopg2 does not);
    - accept and return ``bytes``, ``int`` and ``bool``, and have a cursor that yields tuples;
    - raise ``OperationalError`` for an outage, unless :meth:`is_outage` is overridden.
    """

    # The driver's parameter style, "qmark" or "format". Both are positional, so rows can be passed as tuples.
    paramstyle: str
    has_reflection = True

    def engine_options(self) -> dict[str, Any]:
        return {"isolation_level": "AUTOCOMMIT", "paramstyle": self.paramstyle}

    def _end_setup(self, connection: Any) -> None:
        pass

    @contextmanager
    def transaction(self, connection: Connection) -> Iterator[None]:
        connection.exec_driver_sql("BEGIN")
        yield
        connection.commit()

    def end_call(self, connection: Connection) -> None:
        pass

    def maintenance(self, connection: Connection) -> AbstractContextManager[None]:
        return nullcontext()

    def begin_reading(self, connection: Connection, tables: Sequence[str]) -> None:
        connection.exec_driver_sql("BEGIN")

    @contextmanager
    def streamed(
        self, connection: Connection, query: Query, parameters: Mapping[str, object]
    ) -> Iterator[Iterable[tuple[Any, ...]]]:
        with connection.execute(query, parameters) as result:
            try:
                yield result.cursor  # type: ignore[misc]
            except connection.dialect.loaded_dbapi.Error as error:  # SQLAlchemy does not see this error.
                raise DBAPIError(None, None, error) from error

    def column_names(self, connection: Connection, name: str) -> set[str]:
        # Unlike a query, this also works for a table that is locked, or that this user may not read.
        return {column["name"] for column in inspect(connection).get_columns(name)}

    def is_outage(self, error: Exception) -> bool:
        return self.is_remote and isinstance(error, OperationalError)


class SeekingDialect(DirectDialect):
    """A database that can seek in an index with a value from an outer row, and join many rows into one.

    It gets queries that need fewer round trips than the portable ones in ``queries/plain.py``. Its ``key_revisions``
    has whole keys, even if only their heads are indexed.
    """

    # Whether a compaction fetches keys with the function hex(), and lists them in the statements that delete entries.
    deletes_listed_keys = False

    def or_replace(self, columns: Sequence[str]) -> str:
        return f"ON CONFLICT (key) DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in columns)}"

    def within_bytes(self, query: Query) -> Query:
        """Make a query of ``revisions`` end with the row whose key and value reach the parameter ``limit_bytes``.

        That is not necessary if the driver reads a row only when it is taken.
        """
        return query

    @abstractmethod
    def live_entries(self, entries: Query) -> Query:
        """Reduce a query of ``key_revisions`` to the newest entry of each key, except tombstones, in key order."""

    @abstractmethod
    def joined(self, number: ColumnElement[Any], separator: str) -> ColumnElement[str]:
        """An aggregate: the numbers of all rows as one text."""

    @abstractmethod
    def joined_bytes(self, data: ColumnElement[bytes]) -> ColumnElement[bytes]:
        """An aggregate: the bytes of all rows, one after the other. The caller must check that none are missing."""

    @abstractmethod
    def numbers(self, joined: ColumnElement[str]) -> Select[int]:
        """A query for the numbers in a text, which are separated by commas."""

    def among(self, number: ColumnElement[int], joined: ColumnElement[str]) -> ColumnElement[bool]:
        """Whether ``number`` is one of the :meth:`numbers`, using its index."""
        return number.in_(self.numbers(joined))

    def join_by_index(self, outer: FromClause, table: FromClause, condition: ColumnElement[bool]) -> Join:
        """A left join that does one index lookup in ``table`` for each outer row. Its ``right`` has the columns."""
        return outer.outerjoin(table, condition)

    def one_of(self, value: ColumnElement[bytes], query: Select[bytes]) -> ColumnElement[bool]:
        """Whether ``value`` is in the result of ``query``, using the index of ``value``."""
        return value.in_(query)

    def parts(self, key: ColumnElement[bytes]) -> tuple[ColumnElement[bytes], ...]:
        """Expressions to compare instead of ``key``, so that the database uses its index; equal if the keys are.

        The first one is the key's *head*, by which the index is sorted: its first :attr:`head_bytes`.
        """
        return (key,)

    def equal(self, key: ColumnElement[bytes], other: ColumnElement[bytes]) -> ColumnElement[bool]:
        return and_(*(mine == its for mine, its in zip(self.parts(key), self.parts(other), strict=True)))

    def at_least(self, key: ColumnElement[bytes], first: ColumnElement[bytes]) -> ColumnElement[bool]:
        """``key >= first``, using the index."""
        return and_(*(mine >= its for mine, its in zip(self.parts(key), self.parts(first), strict=True)))

    def before(self, key: ColumnElement[bytes], end: ColumnElement[bytes]) -> ColumnElement[bool]:
        """``key < end``, using the index."""
        return and_(*(part < end for part in self.parts(key)))
