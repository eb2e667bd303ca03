"""What a database server must add to its :class:`~twistedkv.storage.sql.dialect.Dialect` to hold a member's WAL.

It needs locks that belong to a session, that only one session of all servers can have, and that end with the session.
:mod:`twistedkv.storage.sql.log.session` explains why that is enough.

The abstract methods are all that a plugin has to write; ``docs/plugins.md`` has an example, and
:mod:`twistedkv.storage.contract.log` has the tests. The caller ends the transactions that these methods begin.

=========================================================  ===================================
If the database                                            also override
=========================================================  ===================================
can return from a commit before its replicas have it       ``check_commit``
can become read-only, or stop syncing, during a session    ``confirm``
limits the size of a statement                             ``max_append_bytes``
has no ``EXTRACT(epoch FROM …)``                           ``unix_time``
tells a full disk or a rejection from a lost session       ``is_disk_full``, ``keeps_session``
has a faster way to commit one row, or to read all         ``wal_writer``, ``wal_rows``
=========================================================  ===================================
"""

from abc import abstractmethod
from collections.abc import Callable, Generator, Sequence
from enum import Enum, auto
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Engine, Table, extract, insert, select
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.storage.keyring import Keyring
from twistedkv.storage.sql.dialect import Dialect, DirectDialect, constant
from twistedkv.storage.sql.log.rows import WALRow, replay
from twistedkv.storage.sql.schema import create_tables, has_own_table, raft_log, revisions
from twistedkv.storage.wal.format import RecoveredLog, WALContents

ROWS_PER_PAGE: Final = 64  # Each row may have more than 1 MB.


class MemberLock(Enum):
    """The locks of a process that serves a member. Each is held by the session that writes that part."""

    STATE = auto()
    WAL = auto()


class LogDialect(Dialect):
    """A type of database server that supports ``--log-in-storage`` and ``--standby``."""

    is_remote = True
    # The maximum size of the entries in one row, unless the row has only one entry.
    max_append_bytes: int | None = None

    @abstractmethod
    def lock_wal(self, connection: Any, wait_s: float) -> bool:
        """Set up a new driver connection for durable commits, and lock the WAL. Returns whether it got the lock.

        Args:
            wait_s: how long to wait while another session has the lock; 0 for a single attempt.

        Raises:
            BackendError: the server could lose commits, or give the lock to a second process.
        """

    @abstractmethod
    def end_if_silent(self, silence_s: int) -> str:
        """The statement that makes the server end this session if it receives nothing for ``silence_s``.

        That must also hold in the middle of a transaction.
        """

    @abstractmethod
    def held_locks(self, connection: Connection) -> set[MemberLock]:
        """The locks of this member that any session has."""

    @abstractmethod
    def end_state_session(self, connection: Connection) -> bool:
        """End the session that has locked the state, if any. If that is not allowed, warn and return False."""

    @abstractmethod
    def lock_authority(self, connection: Connection) -> None:
        """Wait for the lock of the member's CA, and keep it at least until the open transaction ends.

        The next statement of that transaction must see what the previous holder of the lock has committed. Without
        ``has_transactional_ddl``, the lock must last until the session ends.
        """

    @abstractmethod
    def begin_watching(self, connection: Any, timeout_s: int) -> None:
        """Set up a new driver connection that locks neither the WAL nor the state, with a limit for each statement."""

    def unlock_wal(self, connection: Connection) -> None:
        """Release the lock before the session ends. Without this, the server releases it a moment later."""

    def keeps_session(self, error: SQLAlchemyError) -> bool:
        """Whether it is certain that the server has rejected the statement, and that the session still exists.

        If not, the session is replaced. That is always safe, but the lock is free for a moment.
        """
        return False

    def watching_engine(self, timeout_s: int) -> Engine:
        """Create an engine for :meth:`begin_watching`."""
        return self.engine_with(lambda connection: self.begin_watching(connection, timeout_s))

    def is_disk_full(self, error: SQLAlchemyError) -> bool:
        """Whether the statement has failed because the server has no room."""
        return False

    def confirm(self, connection: Connection) -> None:
        """Run a statement in the session of the WAL, to confirm that the session still exists.

        Raises:
            BackendError: this server must not have the WAL any more.
        """
        connection.execute(select(constant(1)))

    def check_commit(self, connection: Connection) -> None:
        """Raise SQLAlchemyError if a commit in this session has returned although it is not as durable as promised."""

    def skip_replicas(self, connection: Connection) -> None:
        """Let later commits of this session return without waiting for other servers, if that is possible."""

    def create_tables(self, connection: Connection, tables: Sequence[Table]) -> None:
        """Create the tables that do not exist yet. A transaction is open before and after this call."""
        create_tables(connection, tables)
        # That may have ended the transaction. A driver begins the next one itself, except in autocommit mode.
        if not self.has_transactional_ddl and isinstance(self, DirectDialect):
            connection.exec_driver_sql("BEGIN")

    def has_wal(self, connection: Connection) -> bool:
        """Whether the database has a WAL.

        Raises:
            BackendError: another program has a table with its name.
        """
        if not has_own_table(connection, raft_log.name, WALRow._fields):
            return False
        # An interrupted creation may leave the table without rows.
        return self.has_transactional_ddl or connection.execute(select(raft_log.c.number).limit(1)).first() is not None

    def wal_writer(self, connection: Connection) -> Callable[[WALRow], object]:
        """A function that commits one row in this session, or raises SQLAlchemyError. Each write waits for it."""
        statement = insert(raft_log)

        def write(row: WALRow) -> None:
            with self.transaction(connection):
                connection.execute(statement, row._asdict())
            self.check_commit(connection)

        return write

    def wal_rows(self, connection: Connection) -> Generator[WALRow]:
        """All rows of the WAL, in order. They are not all in memory at once."""
        number, last = raft_log.c.number, 0
        page = select(*raft_log.c[WALRow._fields]).order_by(number).limit(ROWS_PER_PAGE)
        while rows := connection.execute(page.where(number > last)).all():
            yield from map(WALRow._make, rows)
            last = rows[-1].number

    def read_wal(self, connection: Connection, name: str, keyring: Keyring | None) -> RecoveredLog | None:
        if not self.has_wal(connection):
            return None
        contents = WALContents(keyring)
        for _ in replay(self.wal_rows(connection), name, contents):
            pass
        return contents.recovered

    def existing(self, connection: Connection, wanted: Sequence[int]) -> Sequence[int]:
        """The packed revisions in ``wanted`` that have a row. ``wanted`` may have several thousand."""
        return connection.execute(select(revisions.c.revision).where(revisions.c.revision.in_(wanted))).scalars().all()

    def unix_time(self, moment: ColumnElement[Any]) -> ColumnElement[Any]:
        """The seconds from 1970 until a :class:`~twistedkv.storage.sql.schema.Moment`."""
        return extract("epoch", moment)

    def file_of(self, table: Table) -> ColumnElement[int]:
        """A number that changes if the table is truncated or created again; constant if the server has none."""
        return constant(0)
