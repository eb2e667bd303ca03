"""Rotates the encryption key: encrypts all of a member's data with the first of its keys, while the member serves."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.errors import MustStopError, StoppedError
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.metrics.primitives import single
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import Applier
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.database import PLAIN, EncryptedBackend
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.format import WALError

FILE_S: Final = 2.0  # The time between two readings of a key file.
COMMAND_S: Final = 60.0  # The time between two runs of a key command, which may call a service that charges for it.
PAUSE_S: Final = 0.02  # The pause between two steps, which take about as long.
WAIT_S: Final = 0.5  # The time between two attempts to remove old data from the files.
RETRY_S: Final = 60.0  # The delay after erasing has failed. Each attempt may hold up requests.

_log = Logger()


class _FailedErasure(NamedTuple):
    reason: str
    retry_s: float  # No attempt is made before this time.


@dataclass(kw_only=True, eq=False)
class KeyChanger(PeriodicTask, Collector):
    """Reads the encryption keys regularly, and re-encrypts all data that is not encrypted with the first key.

    Args:
        read_keys: returns the keys of the member's options, or raises BackendError. It blocks.
        worker: a thread for ``read_keys``, which the task starts and stops.
        interval_s: the time between two readings of the keys.
        backend: the backend of ``database``.
        on_changed: called with the ID of a key when existing data has got that key.
    """

    read_keys: Callable[[], Keyring | None]
    worker: StorageWorker
    interval_s: float
    backend: EncryptedBackend
    database: MemberDatabase
    applier: Applier
    wal_writer: WALWriter
    wal_compactor: WALCompactor
    data_dir: Path
    clock: IReactorTime
    on_changed: Callable[[str], None]

    expected_errors = (BackendError, WALError, OSError, MustStopError, StoppedError)

    def __post_init__(self) -> None:
        super().__init__(self.clock, self.interval_s)
        self._keyring = self.backend.keyring  # The keyring is shared with the WAL and the backups.
        self._is_first_check = True
        self._failed_erasure: _FailedErasure | None = None
        # An error in the keys does not fail the check, which continues with the former keys.
        self._keys_error = RepeatedError()

    @property
    def is_pending(self) -> bool:
        """Whether some data may have another key than the current one, or none."""
        return self.backend.needed != [self._keyring.current]

    def startService(self) -> None:
        """Start the task, and continue a change now."""
        self.worker.start()
        super().startService()
        self.check_now()

    def stopService(self) -> None:
        """Stop after the current step, without waiting for it. The next start continues."""
        super().stopService()
        self.worker.stop()

    async def check(self) -> None:
        """Read the keys, and encrypt all data with the first one."""
        is_first_check = self._is_first_check
        self._is_first_check = False
        is_new_member = is_first_check and self.applier.store.revision == 1
        if not is_first_check:  # The member has read the keys at its start.
            await self._adopt_keys()
        if not self.is_pending:
            return
        await self._change_key()
        if not is_new_member:
            self.on_changed(self._keyring.current)

    def report(self, error: BaseException) -> None:
        if not isinstance(error, MustStopError | StoppedError):  # The member stops, and logs the reason itself.
            _log.error("cannot encrypt all data with the current key, will retry: {error}", error=error)

    def collect(self) -> Iterator[Metric]:
        """The metrics, which only a member with encryption has."""
        yield single("twistedkv_encryption_enabled", "gauge", "Whether data is encrypted at rest.", 1)
        text = "Whether some data is unencrypted or still uses an old key."
        yield single("twistedkv_encryption_pending", "gauge", text, int(self.is_pending))

    # --- the keys ----------------------------------------------------------------------------------------

    async def _adopt_keys(self) -> None:
        """Encrypt new data with the first of the keys from now on, unless the keys are unusable."""
        try:
            keyring = await self.worker.run(self.read_keys)
            assert keyring is not None  # The options have a source of keys, or this task would not exist.
            self._check_has_needed_keys(keyring)
        except BackendError as error:
            if self._keys_error.is_new(error):
                _log.error("continuing with the former encryption keys: {error}", error=error)
            return
        self._keys_error.clear()
        # The keys change on the storage thread, so that no transaction uses two keys.
        if keyring.current != self._keyring.current:
            await self.database.run(lambda _: self._keyring.adopt(keyring))

    def _check_has_needed_keys(self, keyring: Keyring) -> None:
        needed = {self._keyring.current, *self.backend.needed} - {PLAIN}
        missing = needed.difference(keyring.ids)
        if missing:
            raise BackendError(f"{keyring.source} lacks the key {min(missing)}, which the next start needs")

    # --- the steps of a change ---------------------------------------------------------------------------

    async def _change_key(self) -> None:
        if self._failed_erasure is not None and self.clock.seconds() < self._failed_erasure.retry_s:
            # delay_checks() is not used, because it would also delay reading the keys.
            raise BackendError(self._failed_erasure.reason)
        key = self._keyring.current
        if not self.is_failing:
            _log.info("encrypting all data with the key {key}", key=key)
        await self._repeat(self.backend.rewrite_some, PAUSE_S)
        await self._drop_old_log()
        await self._erase()
        await self._repeat(self._forget_former_keys, PAUSE_S)
        _log.info("all data is encrypted with the key {key}; only older backups need other keys", key=key)
        for path in sorted(self.data_dir.glob("*.damaged-*")):
            _log.warn("{path} is not encrypted again; delete it if it is older than this key", path=str(path))

    async def _repeat(self, step: Callable[[], bool], pause_s: float) -> None:
        """Call ``step`` on the storage thread until it returns that all is done."""
        while not await self.database.run(lambda _: step()):
            await deferLater(self.clock, pause_s)

    async def _drop_old_log(self) -> None:
        """Delete the segments of the WAL that have a former key or none, as soon as the database has their entries."""
        await self.wal_writer.run(lambda wal: wal.retire_segments())
        wal = self.wal_writer.wal
        last_retired = wal.last_index
        while wal.has_retired_segments:
            # Each attempt writes to the WAL, and without a quorum, the entries may not be applied for a long time.
            if self.applier.applied_index >= min(last_retired, wal.last_index):
                await self.wal_compactor.truncate(self.applier.describe())
            await deferLater(self.clock, WAIT_S)

    async def _erase(self) -> None:
        """Remove from the database's files what was overwritten."""
        try:
            await self._repeat(self.backend.erase_some, WAIT_S)
        except BackendError as error:
            self._failed_erasure = _FailedErasure(str(error), retry_s=self.clock.seconds() + RETRY_S)
            raise

    def _forget_former_keys(self) -> bool:
        """Record that only the current key is needed, and return whether that is so. Runs on the storage thread."""
        is_done = self.backend.rewrite_some()  # A database server may have lost earlier steps.
        if is_done:
            self.backend.forget_former_keys()
        return is_done
