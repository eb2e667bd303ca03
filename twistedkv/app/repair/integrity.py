"""Reads a whole database, to find out whether the member can run with it. Changes none of its data."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from twistedkv.app.data import checks
from twistedkv.config.options import Config
from twistedkv.errors import MustStopError
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import META_APPLIED_INDEX, LoadedState
from twistedkv.storage.backend import (
    MAX_MAIN,
    Backend,
    BackendError,
    Bucket,
    DamagedError,
    DatabaseInUseError,
    UnreadableError,
    last_of,
)
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.keyring import MissingKeyError
from twistedkv.storage.paging import scan_page
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.format import RecoveredLog

if TYPE_CHECKING:
    from twistedkv.app.data.preloader import KeyPreloader

_ROWS_PER_STEP: Final = 1_000
# The operator has to decide about these errors: replacing the database could destroy somebody else's data.
REFUSALS: Final = (checks.MismatchError, MissingKeyError, DatabaseInUseError, MustStopError)


class IntegrityStatus(Enum):
    """The outcome of one integrity check."""

    HEALTHY = "sound"
    CORRUPT = "damaged"  # The database returns something other than what was written.
    LOST = "lost"  # The database is empty, or ends before the log begins.
    UNREADABLE = "unreadable"  # The disk fails to read the database, which says nothing about its content.
    UNAVAILABLE = "unavailable"  # There was any other error, such as an outage of the database server.


@dataclass(frozen=True, slots=True)
class IntegrityResult:
    """The status of a database, with its loaded state if it is healthy, and otherwise with the error."""

    status: IntegrityStatus
    loaded: LoadedState | None = None
    error: BackendError | None = None

    @property
    def reason(self) -> str:
        """The error in one line, without its advice."""
        return "" if self.error is None else self.error.without_advice


@dataclass(kw_only=True, eq=False)
class IntegrityChecker:
    """Checks the integrity of databases. Each must be closed beforehand, and is left open only if it is intact.

    Args:
        while_loading: returns a context manager that is active while all keys are loaded.
    """

    config: Config
    worker: StorageWorker
    wal_location: WALLocation
    while_loading: Callable[[], AbstractContextManager[None]]

    async def load(self, backend: Backend, recovered: RecoveredLog, preloader: KeyPreloader | None) -> IntegrityResult:
        """Like :meth:`examine`, but read only what every start reads."""
        return await self._judge(backend, self._load(backend, recovered, preloader))

    async def examine(self, backend: Backend, recovered: RecoveredLog) -> IntegrityResult:
        """Open the database, load the state, and read everything else.

        Raises:
            BackendError, MustStopError: one of :data:`REFUSALS`.
        """
        return await self._judge(backend, self._read_all(backend, recovered))

    async def _judge(self, backend: Backend, reading: Awaitable[LoadedState]) -> IntegrityResult:
        try:
            return IntegrityResult(IntegrityStatus.HEALTHY, loaded=await reading)
        except BackendError as error:
            await self.worker.run(backend.close)
            if isinstance(error, DamagedError):
                return await self._corrupt_or_unreadable(backend, error)
            if isinstance(error, checks.TooOldError):
                return IntegrityResult(IntegrityStatus.LOST, error=error)
            if isinstance(error, REFUSALS):
                raise
            if isinstance(error, UnreadableError):
                return IntegrityResult(IntegrityStatus.UNREADABLE, error=error)
            return IntegrityResult(IntegrityStatus.UNAVAILABLE, error=error)

    async def _corrupt_or_unreadable(self, backend: Backend, error: DamagedError) -> IntegrityResult:
        """Tell corruption from a failed read by reading the files, because SQLite reports both as corruption."""
        files = Capabilities.of(backend).files
        if files is not None:
            try:
                await self.worker.run(files.check_readable)
            except UnreadableError as unreadable:
                return IntegrityResult(IntegrityStatus.UNREADABLE, error=unreadable)
        return IntegrityResult(IntegrityStatus.CORRUPT, error=error)

    async def _load(self, backend: Backend, recovered: RecoveredLog, preloader: KeyPreloader | None) -> LoadedState:
        try:
            await self.worker.run(backend.open)
        except DamagedError:
            await self._check_remains(recovered)
            raise
        # Check the owner first, so that somebody else's database is refused even if it is corrupt.
        meta = await self.worker.run(backend.records, Bucket.META)
        checks.check_owner(self.config, meta, recovered, self.wal_location)
        if not int(meta.get(META_APPLIED_INDEX, b"0")) and await self.worker.run(_has_rows, backend):
            raise DamagedError("the database is damaged: it has keys, but no applied index")
        checks.check_continues(self.config, meta, recovered)
        keys = await preloader.finish() if preloader else None
        with self.while_loading():
            return await self.worker.run(load_state, backend, self.config, keys)

    async def _check_remains(self, recovered: RecoveredLog) -> None:
        """Refuse a partly restored database whose log was cut, too. Such a log must not be used for a repair."""
        from twistedkv.storage.sql.checks.tables import remaining_meta  # These imports are slow, so they are deferred.
        from twistedkv.storage.sql.log.table import WALDatabase

        if isinstance(self.wal_location, WALDatabase):
            meta = await self.worker.run(remaining_meta, self.wal_location.database)
            checks.check_owner(self.config, meta, recovered, self.wal_location)
            if checks.is_ahead(meta, recovered):
                checks.check_continues(self.config, meta, recovered)

    async def _read_all(self, backend: Backend, recovered: RecoveredLog) -> LoadedState:
        loaded = await self._load(backend, recovered, None)
        steps = _steps_of_reading(backend)
        # Read in steps, so that a stop or a snapshot need not wait.
        while not await self.worker.run(next, steps, True):
            pass
        return loaded


def _has_rows(backend: Backend) -> bool:
    return bool(backend.scan(0, last_of(MAX_MAIN), 1))


def _steps_of_reading(backend: Backend) -> Iterator[None]:
    yield from Capabilities.of(backend).scrub()
    # Not every backend has a scrub, and none of them decrypts.
    first = 0
    while True:
        rows = scan_page(backend, first, last_of(MAX_MAIN), _ROWS_PER_STEP).rows
        if not rows:
            return
        first = rows[-1].revision + 1
        yield
