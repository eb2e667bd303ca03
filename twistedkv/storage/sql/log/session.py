"""The database session that writes a member's WAL, and keeps every other process from writing it.

The session holds a lock, and each statement that changes the WAL runs in it. So a process that has lost its
session can write nothing any more, even if it does not know that yet because it was suspended or cut off.

Reads and messages to other members need no write, so they need another rule. The server answers a statement only while
the session exists. So when an answer has arrived, no other process could get the lock before the statement was sent. A
process may act as the owner for :data:`OWNED_S` after sending such a statement. A process that takes over a WAL that
was not closed first waits for :data:`TAKEOVER_S`. Each process measures the time on its own clock.

A running member sends a statement at least twice a second. If the server receives none for :data:`SILENCE_S`, it ends
the session, so that another process can take over from one that was suspended.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final
from uuid import uuid4

from sqlalchemy import Connection, CursorResult, Executable, delete, insert, select, update
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.errors import MustStopError
from twistedkv.storage.backend import BackendError, DatabaseInUseError
from twistedkv.storage.sql.dialect import disconnect
from twistedkv.storage.sql.log.dialect import LogDialect
from twistedkv.storage.sql.log.rows import WALRow
from twistedkv.storage.sql.schema import raft_log_owner
from twistedkv.storage.wal.base import WALUnavailableError

OWNED_S: Final = 1.5
TAKEOVER_S: Final = 2.0  # This is longer than OWNED_S, because clocks differ.
SILENCE_S: Final = 5
# How long a start waits for the lock. This is longer than the server needs to detect a lost client.
LOCK_WAIT_S: Final = 20.0
STATEMENT_TIMEOUT_S: Final = 5  # The timeout for reading which process has taken over.

# This precedes the name of a process that has closed the WAL, and so can never use it again.
_STOPPED: Final = "stopped "
_OWNER: Final = select(raft_log_owner.c.process)

# Linux stops CLOCK_MONOTONIC while the machine is suspended.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now_s() -> float:
    """The time on a monotonic clock that also runs while the machine is suspended."""
    return time.clock_gettime(_CLOCK)


class WALTakenError(MustStopError):
    """This process may not write the WAL any more."""

    def __init__(self, database: str) -> None:
        super().__init__(f"{database}: another process has taken over the Raft log of this member")


class _LockedError(Exception):
    """Another session has the lock of the WAL."""


class WALSession:
    """The session in which a process writes the WAL. A lost one is replaced, unless another process has the lock.

    All calls block, except :attr:`is_owned`. Only one thread may use it at a time. No call leaves a transaction open.
    """

    def __init__(self, dialect: LogDialect) -> None:
        self.dialect = dialect
        self._engine = dialect.engine_with(self._lock)
        self._connection: Connection | None = None
        self._insert: Callable[[WALRow], object] | None = None
        self._ends_if_silent = False  # Whether the server ends the session if it receives nothing.
        self._process = uuid4().hex
        self._former = ""  # The registered owner before this process. It is empty if there was none.
        self._former_remains = False  # Whether the former owner's session that writes the state could not be ended.
        self._locked_s = 0.0
        self._owned_from_s = inf
        self._owned_until_s = 0.0

    @property
    def is_owned(self) -> bool:
        """Whether this process certainly still owns the WAL. May be called on any thread."""
        return self._owned_from_s <= now_s() < self._owned_until_s

    @property
    def is_connected(self) -> bool:
        """Whether there is a session, as far as is known."""
        return self._connection is not None

    @property
    def wait_s(self) -> float:
        """How much longer this process has to wait, because the last owner may not know yet that it was replaced."""
        return max(self._owned_from_s - now_s(), 0.0)

    @property
    def _has_taken_over(self) -> bool:
        """Whether this process has owned the WAL at any time."""
        return self._owned_from_s != inf

    def connect(self) -> Connection:
        """Begin a session and acquire the lock of the WAL.

        Raises:
            DatabaseInUseError: another process has the lock.
            WALTakenError: another process has the lock, and this process had it before.
            WALUnavailableError: the server has not noticed yet that this process has lost its last session.
        """
        try:
            connection = self._engine.connect()
        except _LockedError:
            raise self._refusal() from None
        self._connection = connection
        self._insert = self.dialect.wal_writer(connection)
        self._ends_if_silent = False
        if self._has_taken_over:  # The process may be suspended before the next confirmation.
            self._limit_silence(connection)
        return connection

    def take_over(self) -> None:
        """Register this process as the owner of the WAL.

        If the last owner has not closed it, this also ends its session that writes the state, which may be suspended.
        """
        connection = self._connection
        assert connection is not None
        with self.dialect.transaction(connection):
            former = self._register(connection)
        self._former = former
        self._owned_from_s = self._locked_s
        if not _has_stopped(former):
            self._owned_from_s += TAKEOVER_S
            self._former_remains = not self.dialect.end_state_session(connection)
            connection.rollback()  # A refusal of the server may have aborted the transaction.

    def check_owner(self, connection: Connection) -> None:
        """Check that no other process has owned the WAL between the last session and this one. Runs in a transaction.

        Raises:
            WALTakenError: another process has owned the WAL.
        """
        registered = connection.execute(_OWNER).scalar() or ""
        if not self._was_last(registered):
            raise WALTakenError(self.dialect.display_url)
        if registered != self._process:
            self._register(connection)

    def execute(self, statement: Executable) -> CursorResult[Any]:
        """Commit a statement in a session that is connected. An answer shows that this process still owns the WAL."""
        assert self._connection is not None
        sent_s = now_s()
        with self.dialect.transaction(self._connection):
            result = self._connection.execute(statement)
        self.dialect.check_commit(self._connection)
        self._owned_until_s = sent_s + OWNED_S
        return result

    def insert(self, row: WALRow) -> None:
        """Insert a row into the WAL in a session that is connected. Like :meth:`execute`, but faster."""
        assert self._insert is not None
        sent_s = now_s()
        self._insert(row)
        self._owned_until_s = sent_s + OWNED_S

    def confirm(self) -> None:
        """Send a statement, and have the server end the session if no further statement follows in time."""
        assert self._connection is not None
        if not self._ends_if_silent:
            self._limit_silence(self._connection)
        sent_s = now_s()
        self.dialect.confirm(self._connection)
        self.dialect.check_commit(self._connection)
        self.dialect.end_call(self._connection)
        self._owned_until_s = sent_s + OWNED_S

    def failed(self, error: SQLAlchemyError) -> None:
        """Clean up after an error: end the transaction, and the session if it cannot be used any more."""
        connection = self._connection
        if connection is None:
            return
        if not self.dialect.keeps_session(error):
            # The server has ended the session, the driver has lost it, or a commit is in doubt.
            connection.invalidate()
        with suppress(SQLAlchemyError):  # If the connection was lost, so was the transaction.
            connection.rollback()
        if connection.invalidated:
            self.disconnect()

    def disconnect(self) -> None:
        """End the session, which releases the lock."""
        connection, self._connection = self._connection, None
        if connection is not None:
            disconnect(connection)

    def close(self) -> None:
        """End the session for good. If that succeeds, the next owner need not wait."""
        self._owned_until_s = 0.0
        if self._connection is not None:
            with suppress(BackendError, SQLAlchemyError):
                self._hand_over(self._connection)
        self.disconnect()
        self._engine.dispose()

    def _hand_over(self, connection: Connection) -> None:
        """Register that this process has stopped, and release the lock."""
        connection.rollback()  # Work that an error has interrupted must not be committed below.
        if not (self.wait_s or self._former_remains):  # Otherwise the next owner has to deal with the former one.
            with self.dialect.transaction(connection):
                self.dialect.skip_replicas(connection)  # It is acceptable that a failover loses this write.
                connection.execute(update(raft_log_owner).values(process=_STOPPED + self._process))
        self.dialect.unlock_wal(connection)

    def _limit_silence(self, connection: Connection) -> None:
        """Have the server end this session if it receives nothing for :data:`SILENCE_S`."""
        with self.dialect.transaction(connection):  # A rollback may undo a setting.
            connection.exec_driver_sql(self.dialect.end_if_silent(SILENCE_S))
        self._ends_if_silent = True

    def _register(self, connection: Connection) -> str:
        """Register this process as the owner, and return the former one, or an empty string."""
        former = connection.execute(_OWNER).scalar()
        connection.execute(delete(raft_log_owner))
        connection.execute(insert(raft_log_owner).values(process=self._process))
        return former or ""

    def _was_last(self, registered: str) -> bool:
        """Whether this process was the last owner, according to what the server has registered.

        In a failover, the server may have lost the registration of this process. Then it has the former one. That is
        only accepted if the former owner has stopped, because otherwise it may have used the WAL meanwhile.
        """
        return registered == self._process or (registered == self._former and _has_stopped(registered))

    def _lock(self, connection: Any) -> None:
        """Set up a new driver connection. No connection of the engine exists without the lock."""
        if not self.dialect.lock_wal(connection, 0.0 if self._has_taken_over else LOCK_WAIT_S):
            raise _LockedError
        self._locked_s = now_s()

    def _refusal(self) -> Exception:
        """Find out why another session has the lock, and return the error for :meth:`connect`."""
        name = self.dialect.display_url
        if not self._has_taken_over:
            reason = "another process uses the Raft log of this member; stop it, or add --standby to wait until it ends"
            return DatabaseInUseError(f"{name}: {reason}")
        with self.dialect.watching_engine(STATEMENT_TIMEOUT_S).connect() as connection:
            registered = connection.execute(_OWNER).scalar() or ""
        if not self._was_last(registered):
            return WALTakenError(name)
        reason = "the server has not noticed yet that this member has lost its last session"
        return WALUnavailableError(f"the log's database is unavailable: {name}: {reason}")


def _has_stopped(registered: str) -> bool:
    """Whether a registered owner cannot use the WAL any more; also if there is none."""
    return not registered or registered.startswith(_STOPPED)
