"""The base class of the tests of a log in a database: opening it, and looking at it from another connection."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from time import monotonic, sleep  # noqa: TID251 - the tests poll a real server
from typing import TYPE_CHECKING, Final

from sqlalchemy import Connection
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.raft.messages import Entry, HardState
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log import session, table
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock
from twistedkv.storage.sql.log.lockmonitor import LockMonitor
from twistedkv.storage.sql.log.table import WALDatabase, WALTable
from twistedkv.storage.wal.base import DurableWAL, WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog

if TYPE_CHECKING:
    _Base = SynchronousTestCase
else:
    _Base = object  # The mixin is not a TestCase, so that trial does not run it on its own.

SMALL: Final = 4096  # The size of a small segment, in bytes.
WAIT_S: Final = 60  # The timeout for operations that should take only a moment.
_POLL_S: Final = 0.01


def entries(first: int, count: int, term: int = 1, size: int = 10) -> list[Entry]:
    """``count`` entries from index ``first`` on, each with different data."""
    return [Entry(term, index, f"{term}/{index}:".encode().ljust(size, b"x")) for index in range(first, first + count)]


def fill(wal: DurableWAL, first: int, last: int) -> None:
    """Append entries of 500 bytes with these indexes, one in each record."""
    for index in range(first, last + 1):
        wal.append(HardState(1, 1, index - 1), entries(index, 1, size=500))


def persist(wal: DurableWAL, hard_state: HardState | None, new: list[Entry]) -> None:
    """Append as the member does: try again while the database is unavailable."""
    deadline_s = monotonic() + WAIT_S
    while True:
        try:
            wal.append(hard_state, new)
        except WALUnavailableError:
            if monotonic() > deadline_s:
                raise
            sleep(_POLL_S)
        else:
            return


class LogCase(_Base):
    """Closes what a test has opened. Each test starts with an empty database."""

    # The server's times may differ from the local clock by this much, which is less than any time zone's offset.
    clock_error_s = 60.0

    def make_dialect(self) -> LogDialect:
        """Return a new dialect. All dialects of a test must have the same database."""
        raise NotImplementedError

    def end_wal_session(self) -> None:
        """End the session that has the lock of the WAL, from another connection, as an administrator would."""
        raise NotImplementedError

    def setUp(self) -> None:
        """Locate the log, which does not exist yet."""
        super().setUp()
        self.location = WALDatabase(self.make_dialect(), keyring=None)
        self.patch(session, "SILENCE_S", 10 * WAIT_S)  # A test does not confirm its sessions as often as a member does.

    def create(self, *, segment_bytes: int = SMALL) -> WALTable:
        """Create an empty log, and open it."""
        self.location.create(RecoveredLog(b"meta"))
        wal, _ = self.open(segment_bytes=segment_bytes)
        return wal

    def open(self, *, segment_bytes: int = SMALL) -> tuple[WALTable, RecoveredLog]:
        """Open the log as a new process would."""
        self.patch(table, "SEGMENT_BYTES", segment_bytes)
        wal, recovered = WALDatabase(self.make_dialect(), keyring=None).open()
        self.addCleanup(wal.close)
        return wal, recovered

    def open_state(self) -> SQLBackend:
        """Open the backend as a new process would, which takes the lock of the state."""
        backend = SQLBackend(self.make_dialect())
        backend.open()
        self.addCleanup(backend.close)
        return backend

    @contextmanager
    def other_transaction(self) -> Iterator[Connection]:
        """Run the block in a transaction of a new session that has no lock."""
        dialect = self.make_dialect()
        with dialect.watching_engine(WAIT_S).connect() as connection, dialect.transaction(connection):
            yield connection

    def committed(self) -> RecoveredLog:
        """The log as another connection sees it, which is what a restart would find now."""
        with self.other_transaction() as connection:
            found = self.make_dialect().read_wal(connection, str(self.location), None)
        if found is None:
            self.fail("a log that was created has to be committed: another connection does not find it")
        return found

    def lose_session(self) -> None:
        """End the session of the WAL, and wait until the server has released its lock."""
        self.end_wal_session()
        with closing(LockMonitor(self.make_dialect())) as monitor:
            self.wait_until(lambda: MemberLock.WAL not in monitor.held(), "a lock has to end with its session")

    def wait_until(self, is_kept: Callable[[], bool], promise: str) -> None:
        """Fail with ``promise`` unless it is kept within :data:`WAIT_S`."""
        deadline_s = monotonic() + WAIT_S
        while not is_kept():
            if monotonic() > deadline_s:
                self.fail(f"{promise}: that has not happened in {WAIT_S} s")
            sleep(_POLL_S)
