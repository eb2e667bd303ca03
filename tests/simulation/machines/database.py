"""The database of a machine: in memory, which is quick, or a real SQLite file, which has checksums.

Both can refuse writes and fail reads. In a power failure they lose some of the transactions that were not synced,
always the newest ones. A failed sync loses them, too, but a second one succeeds.
"""

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Any

from sqlalchemy import make_url

from tests.simulation.machines.condition import Device
from tests.simulation.machines.dumps import restore_some_tables
from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.storage.backend import BackendError, Batch, DamagedError, UnreadableError
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.sqlite import SQLite

_WRITES = ("write", "replace", "compact")
_READS = (
    "records",
    "scan",
    "rows",
    "range_at",
    "keys_at",
    "columns_at",
    "count_at",
    "surviving",
    "scan_times",
    "scan_origins",
)
_WRONG_VALUE = b"changed by the disk"


class Database:
    """The data, which outlives the processes.

    Args:
        device: returns the current condition of the database.
    """

    def __init__(self, device: Callable[[], Device]) -> None:
        self.device = device
        self.sync_error: type[BackendError] | None = None  # raised by the next sync, which loses its data
        self.has_lost = False  # nothing becomes durable any more, until the process ends
        self.has_failed = False  # the current process has got an error

    def connect(self) -> Any:
        """A backend for the current process."""
        raise NotImplementedError

    def crash(self, random: Random, power_cut: bool) -> None:
        """The process has ended. Its backends can no longer change the data."""
        self.sync_error = None
        self.has_lost = self.has_failed = False

    def lose(self, random: Random) -> None:
        """Destroy the data, while no process runs."""
        raise NotImplementedError

    def change_a_row(self, random: Random) -> None:
        """Damage the data in a way that only checksums show. A database without checksums is spared."""

    @property
    def has_changed_row(self) -> bool:
        """Whether the damage of :meth:`change_a_row` is still there."""
        return False

    def in_memory(self) -> bytes:
        """All stored values that are in no file."""
        return b""

    def before_write(self) -> None:
        """Fail if the database accepts no writes."""
        if self.device().refuses_writes:
            self._fail(BackendError("simulated: the database is read-only"))

    def before_read(self) -> None:
        """Fail if the disk returns an error, or wrong bytes."""
        if self.device().fails_reads:
            self._fail(UnreadableError("simulated: the database cannot be read"))
        if self.device().garbles_reads:
            self._fail(DamagedError("simulated: the database is damaged: a row does not match its checksum"))

    def before_sync(self) -> None:
        """Fail if this sync is to fail."""
        self.before_write()
        error, self.sync_error = self.sync_error, None
        if error is not None:
            self.has_lost = True
            self._fail(error("simulated: the disk has failed a sync"))

    def _fail(self, error: BackendError) -> None:
        self.has_failed = True
        raise error


def _faulty(backend: type) -> type:
    """Let the methods of a class of backends fail when its attribute ``database`` says so."""

    def guarded(method: Callable[..., Any], check: Callable[[Database], None]) -> Callable[..., Any]:
        def call(self: Any, *arguments: Any, **named: Any) -> Any:
            check(self.database)
            return method(self, *arguments, **named)

        return call

    for names, check in (
        (_WRITES, Database.before_write),
        (_READS, Database.before_read),
        (["sync"], Database.before_sync),
    ):
        for name in names:
            setattr(backend, name, guarded(getattr(backend, name), check))
    return backend


# --- in memory -------------------------------------------------------------------------------------------------------


class MemoryDatabase(Database):
    """Keeps a second copy with what is durable."""

    def __init__(self, device: Callable[[], Device]) -> None:
        super().__init__(device)
        self._durable = MemoryBackend()
        self._backend = _Memory(self, self._durable)

    def connect(self) -> _Memory:
        return self._backend

    def lose(self, random: Random) -> None:
        self._durable = MemoryBackend()
        self._backend = _Memory(self, self._durable)

    def in_memory(self) -> bytes:
        rows, buckets = self._backend._rows.values(), self._backend._records.values()
        return b"".join([*(row.value for row in rows), *(value for each in buckets for value in each.values())])

    def crash(self, random: Random, power_cut: bool) -> None:
        unsynced = len(self._backend.unsynced)
        self._backend.make_durable(random.randrange(unsynced + 1) if power_cut else unsynced)
        self._backend.durable = MemoryBackend()
        self._backend = _Memory(self, self._durable)
        super().crash(random, power_cut)


@_faulty
class _Memory(MemoryBackend):
    def __init__(self, database: Database, durable: MemoryBackend) -> None:
        super().__init__()
        self.database = database
        self.durable = durable
        self.unsynced: list[Callable[[MemoryBackend], Any]] = []
        self._revisions = list(durable._revisions)
        self._rows = dict(durable._rows)
        self._by_key.update({key: list(revisions) for key, revisions in durable._by_key.items()})
        self._records = {bucket: dict(records) for bucket, records in durable._records.items()}
        self._times, self._origins = durable._times.copy(), durable._origins.copy()
        self._data_bytes = self._held_bytes = durable._data_bytes

    def write(self, batch: Batch) -> None:
        super().write(batch)
        self.unsynced.append(lambda durable: durable.write(batch))

    def replace(self, batches: Iterable[Batch]) -> None:
        collected = list(batches)
        super().replace(collected)
        self.unsynced.append(lambda durable: durable.replace(collected))

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        self.unsynced.append(lambda durable: durable.compact(compacted, after, limit))
        return super().compact(compacted, after, limit)

    def sync(self) -> None:
        self.make_durable(len(self.unsynced))

    def make_durable(self, count: int) -> None:
        """Make this many of the oldest transactions durable."""
        if not self.database.has_lost:
            for change in self.unsynced[:count]:
                change(self.durable)
            del self.unsynced[:count]


# --- SQLite ----------------------------------------------------------------------------------------------------------


class SQLiteDatabase(Database):
    """Remembers the content of the files after each sync, to which a power failure may take them back."""

    def __init__(self, device: Callable[[], Device], directory: Path) -> None:
        super().__init__(device)
        self.path = directory / DATABASE_NAME
        self._files = [self.path, self.path.with_name(f"{DATABASE_NAME}-wal")]
        self._durable: dict[Path, bytes] = {}  # empty while the database is closed
        self._old_copy: dict[Path, bytes] = {}
        self._backends: list[_SQLite] = []
        self._was_changed = False

    def connect(self) -> _SQLite:
        self._backends.append(_SQLite(self))
        return self._backends[-1]

    def crash(self, random: Random, power_cut: bool) -> None:
        goes_back = self.has_lost or (power_cut and random.random() < 0.6)
        left = self._durable if goes_back and self._durable else self._contents()
        for backend in self._backends:
            with suppress(BackendError):
                backend.close()
        self._backends.clear()
        self._durable = {}
        for path, content in left.items():  # undoes the tidying up that a killed process has no time for
            path.write_bytes(content)
        super().crash(random, power_cut)

    def lose(self, random: Random) -> None:
        """Delete the file, cut it short, overwrite it, or put an old copy in its place, or in that of some tables."""
        if random.random() < 0.5 and restore_some_tables(self.path, self._old_copy, random):
            return
        content = self._contents().get(self.path, b"")
        for path in (*self._files, self.path.with_name(f"{DATABASE_NAME}-shm")):
            path.unlink(missing_ok=True)
        short, garbage = content[: random.randrange(len(content) + 1)], random.randbytes(8192)
        for path, left in random.choice([{}, {self.path: short}, {self.path: garbage}, self._old_copy]).items():
            path.write_bytes(left)

    def change_a_row(self, random: Random) -> None:
        self._was_changed = True
        with suppress(sqlite3.Error), self._connected() as connection, connection:
            revisions = connection.execute("SELECT revision FROM revisions WHERE NOT tombstone").fetchall()
            if revisions:
                change = "UPDATE revisions SET value = ? WHERE revision = ?"
                connection.execute(change, (_WRONG_VALUE, *random.choice(revisions)))

    @property
    def has_changed_row(self) -> bool:
        if not self._was_changed:
            return False
        with self._connected() as connection:
            return bool(connection.execute("SELECT 1 FROM revisions WHERE value = ?", (_WRONG_VALUE,)).fetchall())

    def _connected(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(f"file:{self.path}?mode=rw", timeout=0, uri=True))

    def synced(self) -> None:
        """All that was written is durable."""
        if not self.has_lost:
            self._durable = self._contents()

    def keep_old_copy(self) -> None:
        """Remember the files as they are now, unless there is an earlier copy."""
        self._old_copy = self._old_copy or self._durable

    def closed(self) -> None:
        """The member has closed the database, which syncs it."""
        if not self.has_lost:
            self._durable = {}

    def _contents(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self._files if path.exists()}


@_faulty
class _SQLite(SQLBackend):
    def __init__(self, database: SQLiteDatabase) -> None:
        super().__init__(SQLite(make_url(f"sqlite:///{database.path}")))
        self.database = database

    def open(self) -> None:
        super().open()
        self.database.synced()

    def sync(self) -> None:
        super().sync()
        self.database.synced()
        self.database.keep_old_copy()

    def close(self) -> None:
        super().close()
        self.database.closed()
