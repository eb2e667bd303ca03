"""Loads the keys in a standby while another process serves the member, so that a takeover need not wait for that."""

from typing import Final

from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.sql.log.keyreplica import KeyReplica, ReplicaError

INTERVAL_S: Final = 0.5  # The time between two updates of the replica.

_log = Logger()


class KeyPreloader:
    """Keeps a replica of the keys up to date until this process takes over.

    Args:
        worker: a thread for the replica.
    """

    def __init__(self, replica: KeyReplica, worker: StorageWorker, clock: IReactorTime) -> None:
        self._replica = replica
        self._worker = worker
        self._updates = PeriodicCall(clock, INTERVAL_S, self._update)
        self._error = RepeatedError()
        self._is_loaded = False

    def start(self) -> None:
        """Load the keys, and then follow their changes."""
        self._worker.start()
        self._updates.startService()
        self._updates.check_now()

    async def finish(self) -> Store | None:
        """Return the keys once this process has locked the database; None if they must be loaded from the database."""
        self._updates.stopService()
        try:
            return await self._worker.run(self._replica.finish)
        except CancelledError:  # This process is being stopped.
            raise
        except Exception:  # A takeover must not depend on the preloaded keys.
            _log.failure("the keys that were loaded in advance cannot be used")
            return None

    async def stop(self) -> None:
        """Disconnect, and end the thread."""
        self._updates.stopService()
        await self._worker.run(self._replica.close)
        await self._worker.stop()

    async def _update(self) -> None:
        was_loaded, self._is_loaded = self._is_loaded, False  # After any error, the replica begins a new copy.
        try:
            while not await self._worker.run(self._replica.update):
                pass
        except ReplicaError as error:
            if self._error.is_new(error):
                _log.info("cannot load the keys in advance, will retry: {error}", error=error)
            return
        if not was_loaded:
            _log.info("loaded the keys in advance")
        self._error.clear()
        self._is_loaded = True
