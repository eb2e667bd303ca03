"""What this process has committed to a database server, so that a new connection can check what the server still has.

A database server can return to an earlier state while the member runs: after a failover to a standby that lagged
behind, or a crash of a server with unsafe settings. And if the answer to a commit was lost, the commit may have
succeeded or not. So each transaction also changes a mark: a record with the name of this process and the number of the
transaction. After a reconnection, the mark shows which transactions the server has. The last batches are kept, so that
those that the server lost can be written again.

The mark also excludes other writers: a transaction is rolled back unless it finds the previous transaction's mark.
It says nothing about a restore of single tables, so their ends are checked, too, before anything is added to them.
"""

from collections import deque
from typing import NamedTuple
from uuid import uuid4

from sqlalchemy import Connection, delete, insert, select, update

from twistedkv.config.memory import read_memory_limit
from twistedkv.errors import MustStopError
from twistedkv.scheduling.slices import in_slices
from twistedkv.storage.backend import Batch, Bucket, DamagedError
from twistedkv.storage.sql.checks.consistency import check_ends
from twistedkv.storage.sql.schema import buckets

MARK = b"session"  # The key of the mark in Bucket.META. The value is the name of the process, a space, and a number.
# Batches are kept up to this total size. A standby that lags by more is behind by several seconds of full load.
KEPT_BYTES = 64 << 20

_PART_ROWS = 10_000
_ROW_BYTES = 200  # The memory that a row takes in addition to its key and value.
_meta = buckets[Bucket.META]


class DatabaseChangedError(MustStopError):
    """Another process has changed the database, or the server has lost changes that cannot be written again."""

    def __init__(self, database: str) -> None:
        super().__init__(
            f"{database} has changed unexpectedly: either the server has lost changes, a dump is being restored, or "
            "another member writes to it, which is possible through a connection pooler in transaction mode. Let a "
            "restore finish, and restart this member: it writes the missing changes again"
        )


class DatabaseEmptiedError(DatabaseChangedError, DamagedError):
    """The database has no commit mark. No member removes it, so the tables were emptied or dropped."""

    def __init__(self, database: str) -> None:
        DamagedError.__init__(self, f"{database} was emptied while the member was using it")


class _Kept(NamedTuple):
    number: int  # The number of the transaction.
    parts: list[Batch]  # The transaction's batch is split into parts, so that no single call frees millions of rows.
    size_bytes: int


class CommitTracker:
    """Counts the transactions of one process, and remembers the last batches.

    Args:
        database: the name for error messages.
    """

    def __init__(self, database: str) -> None:
        self._database = database
        self._process = uuid4().hex
        self._number = 0  # The number of the last transaction that was certainly committed.
        self._kept: deque[_Kept] = deque()
        self._kept_bytes = 0
        self._memory = read_memory_limit()  # A storage plugin gets only a URL, and no Config.
        self._kept_after = 0  # The batches of all transactions after this one are kept.
        self._attempted: Batch | None = None  # The batch of transaction _number + 1.
        self._answer_lost: Batch | None = None  # A batch that was committed, although the connection was lost.
        self._is_in_doubt = False  # Whether a COMMIT was sent that the server may still execute.

    def begin(self, connection: Connection, batch: Batch | None) -> None:
        """Count the transaction that has just begun. The first one replaces the mark of another process.

        Args:
            batch: what the transaction writes; None if the change need not be repeated when the server loses it.

        Raises:
            DatabaseChangedError: another process has written to the database.
            MixedStateError: a table was replaced.
        """
        self._attempted = batch
        if self._number:
            self._move_mark(connection, self._number, self._number + 1)
            if batch is not None:
                check_ends(connection)
        else:
            connection.execute(delete(_meta).where(_meta.c.key == MARK))
            self.emptied(connection)

    def emptied(self, connection: Connection) -> None:
        """Write the mark of the current transaction, because there is none, or it was deleted with all records."""
        connection.execute(insert(_meta).values(key=MARK, value=self._mark(self._number + 1)))

    def committing(self) -> None:
        """Note that the COMMIT of the current transaction is about to be sent."""
        self._is_in_doubt = True

    def committed(self) -> None:
        """Count the transaction as committed, and keep its batch."""
        self._number += 1
        self._is_in_doubt = False
        batch, self._attempted = self._attempted, None
        if batch is None:
            return
        size = sum(len(row.key) + len(row.value) + _ROW_BYTES for row in batch.rows)
        size += sum(len(key) + len(value or b"") + _ROW_BYTES for (_, key), value in batch.records.items())
        parts = [Batch(list(rows)) for rows in in_slices(batch.rows, _PART_ROWS)]
        self._kept.append(_Kept(self._number, [*parts, Batch([], batch.records, batch.times, batch.origins)], size))
        self._kept_bytes += size
        while self._kept_bytes > self._memory.scaled(KEPT_BYTES) and len(self._kept) > 1:
            self._drop_oldest()

    def replaced(self) -> None:
        """Forget all batches, because the last transaction has replaced the whole content of the database."""
        while self._kept:
            self._drop_oldest()
        self._kept_after = self._number

    def resume(self, connection: Connection) -> list[Batch]:
        """Compare the database with what this process has committed; called in a transaction of a new connection.

        Returns:
            The batches that the server has lost, in order; the caller writes them in this transaction.

        Raises:
            DatabaseChangedError: the server has lost more than was kept, or another process has written.
            MixedStateError: only some tables have gone back, so the lost batches do not continue them.
        """
        found = _read_mark(connection)
        if self._is_in_doubt and not _exclude_late_commit(connection, found):
            found = _read_mark(connection)  # The late COMMIT has just been executed.
        process, _, digits = found.partition(b" ")
        if process != self._process.encode():
            if self._number:
                raise (DatabaseChangedError if found else DatabaseEmptiedError)(self._database)
            return []  # This process has not written yet.
        number = int(digits)
        if number > self._number:  # The answer to the last commit was lost, but not the commit.
            self._answer_lost = self._attempted or self._answer_lost
            self.committed()
        elif number < self._kept_after:
            raise DatabaseChangedError(self._database)
        check_ends(connection)
        missing = [part for kept in self._kept if kept.number > number for part in kept.parts]
        if number < self._number:
            self._move_mark(connection, number, self._number)
            self.committing()
        return missing

    def verify(self, connection: Connection) -> None:
        """Check between transactions that the tables are as the last one has left them.

        Raises:
            DatabaseChangedError, MixedStateError: see :meth:`begin`.
        """
        found = _read_mark(connection)
        if found != self._mark(self._number):
            raise (DatabaseChangedError if found else DatabaseEmptiedError)(self._database)
        check_ends(connection)

    def has(self, batch: Batch) -> bool:
        """Whether ``batch``, whose write failed, was committed nevertheless."""
        return batch is self._answer_lost

    def _drop_oldest(self) -> None:
        oldest = self._kept.popleft()
        self._kept_bytes -= oldest.size_bytes
        self._kept_after = oldest.number
        while oldest.parts:
            oldest.parts.pop()

    def _mark(self, number: int) -> bytes:
        return f"{self._process} {number}".encode()

    def _move_mark(self, connection: Connection, before: int, after: int) -> None:
        if not _replace_mark(connection, self._mark(before), self._mark(after)):
            raise (DatabaseChangedError if _read_mark(connection) else DatabaseEmptiedError)(self._database)


def _read_mark(connection: Connection) -> bytes:
    return connection.execute(select(_meta.c.value).where(_meta.c.key == MARK)).scalar() or b""


def _replace_mark(connection: Connection, before: bytes, after: bytes) -> bool:
    """Change the mark if it is ``before``, and return whether it was."""
    found = update(_meta).where(_meta.c.key == MARK, _meta.c.value == before)
    return connection.execute(found.values(value=after)).rowcount == 1


def _exclude_late_commit(connection: Connection, mark: bytes) -> bool:
    """Conflict with any open transaction that has changed ``mark``. Returns False if one has been committed already.

    In a Galera cluster, a lost session can outlast the reconnection, and its COMMIT may still be on its way. If that
    succeeded later, it would look like the write of another process. The server skips an update that changes nothing,
    so this takes two updates.
    """
    return _replace_mark(connection, mark, mark + b" ") and _replace_mark(connection, mark + b" ", mark)
