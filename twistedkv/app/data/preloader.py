"""Loads the keys in a standby while another process serves the member, so that a takeover need not wait for that."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.sql.log.keyreplica import KeyReplica, ReplicaError
from twistedkv.waiting.repeatederror import RepeatedError

INTERVAL_S: Final = 0.5  # between updates

_log = Logger()


class KeyPreloader:
    """Keeps a replica of the keys up to date until this process takes over.

    Args:
        worker: a thread for the replica.
    """

    def __init__(self, replica: KeyReplica, worker: StorageWorker, clock: IReactorTime) -> None:
        self._replica = replica
        self._worker = worker
        self._clock = clock
        self._updating: Deferred[None] = succeed(None)

    def start(self) -> None:
        """Load the keys, and then follow their changes."""
        self._worker.start()
        self._updating = Deferred.fromCoroutine(self._update()).addErrback(self._ended)

    async def finish(self) -> Store | None:
        """Return the keys, after this process has locked the database. None if they have to be loaded from there."""
        self._updating.cancel()
        try:
            return await self._worker.run(self._replica.finish)
        except CancelledError:  # this process is being stopped
            raise
        except Exception:  # a takeover must not depend on this
            _log.failure("the keys that were loaded in advance cannot be used")
            return None

    async def stop(self) -> None:
        """Disconnect, and end the thread."""
        self._updating.cancel()
        await self._worker.run(self._replica.close)
        await self._worker.stop()

    def _ended(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            _log.failure("cannot load the keys in advance", failure)

    async def _update(self) -> None:
        failure, is_loaded = RepeatedError(), False
        while True:
            try:
                while not await self._worker.run(self._replica.update):
                    pass
                if not is_loaded:
                    _log.info("loaded the keys in advance")
                failure.clear()
                is_loaded = True
            except ReplicaError as error:
                if failure.is_new(error):
                    _log.info("cannot load the keys in advance, will retry: {error}", error=error)
                is_loaded = False
            await deferLater(self._clock, INTERVAL_S)
