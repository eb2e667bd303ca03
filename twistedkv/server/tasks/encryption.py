"""Gives all of a member's data the first of its encryption keys, while the member serves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import MustStopError, StoppedError
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import single
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.database import PLAIN, EncryptedBackend
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.wal.format import WALError
from twistedkv.waiting.periodic import PeriodicTask
from twistedkv.waiting.repeatederror import RepeatedError

FILE_S: Final = 2.0  # between two readings of the keys
COMMAND_S: Final = 60.0  # the same for a command, which may call a service that charges for it
PAUSE_S: Final = 0.02  # between two steps, which take about as long
WAIT_S: Final = 0.5
RETRY_S: Final = 60.0  # after erasing has failed; each attempt may hold up requests

_log = Logger()


class KeyChanger(PeriodicTask, Collector):
    """Reads the keys regularly, and encrypts again what has another key than the first, or none.

    Args:
        worker: a thread for reading the keys.

    Attributes:
        on_changed: called with the ID of a key when existing data has got it.
    """

    def __init__(self, member: Member, backend: EncryptedBackend, worker: StorageWorker) -> None:
        super().__init__(member.reactor, COMMAND_S if member.config.encryption_key_command else FILE_S)
        self._config, self._clock, self._state, self._wal = member.config, member.reactor, member.state, member.wal
        self._backend, self._keyring, self._worker = backend, backend.keyring, worker
        self.on_changed: list[Callable[[str], None]] = []
        self._changing: Deferred[None] = succeed(None)
        self._retry_s = 0.0
        self._unreadable, self._unchanged = RepeatedError(), RepeatedError()

    @property
    def is_pending(self) -> bool:
        """Whether some data may have another key than the current one, or none."""
        return self._backend.needed != [self._keyring.current]

    def startService(self) -> None:
        """Start the task, and continue a change now."""
        self._worker.start()
        super().startService()
        self._begin(reads_keys=False)

    def stopService(self) -> None:
        """Stop after the current step. The next start continues."""
        super().stopService()
        self._changing.cancel()
        self._worker.stop()

    def check(self) -> None:
        if self._changing.called:
            self._begin(reads_keys=True)

    def collect(self) -> Iterator[Metric]:
        """The metrics, which only a member with encryption has."""
        yield single("twistedkv_encryption_enabled", "gauge", "Whether data is encrypted at rest.", 1)
        text = "Whether some data still has a former encryption key, or none."
        yield single("twistedkv_encryption_pending", "gauge", text, int(self.is_pending))

    def _begin(self, reads_keys: bool) -> None:
        self._changing = Deferred.fromCoroutine(self._change(reads_keys)).addErrback(self._failed)

    async def _change(self, reads_keys: bool) -> None:
        if reads_keys:
            await self._read_keys()
        if not self.is_pending or self._clock.seconds() < self._retry_s:
            return
        backend, run, key = self._backend, self._state.database.run, self._keyring.current
        is_new = self._state.applier.store.revision == 1 and not reads_keys  # a first start
        if not self._unchanged.text:
            _log.info("encrypting all data with the key {key}", key=key)
        while not await run(lambda _: backend.rewrite_some()):
            await deferLater(self._clock, PAUSE_S)
        await self._drop_old_log()
        try:
            while not await run(lambda _: backend.erase_some()):
                await deferLater(self._clock, WAIT_S)
        except BackendError:
            self._retry_s = self._clock.seconds() + RETRY_S
            raise
        while not await run(lambda _: self._finish()):  # a server may have lost steps
            pass
        self._unchanged.clear()
        _log.info("all data is encrypted with the key {key}; only older backups need other keys", key=key)
        for path in sorted(self._config.data_dir.glob("*.damaged-*")):
            _log.warn("{path} still has a former key or none; delete it", path=str(path))
        for each in () if is_new else self.on_changed:
            each(key)

    def _finish(self) -> bool:
        if is_done := self._backend.rewrite_some():
            self._backend.forget_former_keys()
        return is_done

    async def _read_keys(self) -> None:
        try:
            keyring = await self._worker.run(keyring_of, self._config)
            assert keyring is not None
            if missing := {self._keyring.current, *self._backend.needed} - {PLAIN, *keyring.ids}:
                raise BackendError(f"{keyring.source} lacks the key {min(missing)}, which the next start needs")
        except BackendError as error:
            if self._unreadable.is_new(error):
                _log.error("continuing with the former encryption keys: {error}", error=error)
            return
        self._unreadable.clear()
        if keyring.current != self._keyring.current:  # on the storage thread, so that no transaction has two keys
            await self._state.database.run(lambda _: self._keyring.adopt(keyring))

    async def _drop_old_log(self) -> None:
        """Delete the segments of the WAL that have a former key or none, as soon as the database has their entries."""
        writer = self._wal.writer
        await writer.run(lambda wal: wal.retire_segments())
        while writer.wal.has_retired_segments:
            await self._wal.compactor.truncate(self._state.applier.describe())
            await deferLater(self._clock, WAIT_S)

    def _failed(self, failure: Failure) -> None:
        assert failure.value is not None
        if failure.check(CancelledError, MustStopError, StoppedError) or not self._unchanged.is_new(failure.value):
            return
        if failure.check(BackendError, WALError, OSError):
            _log.error("cannot encrypt all data with the current key, will retry: {error}", error=failure.value)
        else:
            _log.failure("unexpected error while encrypting, will retry", failure)
