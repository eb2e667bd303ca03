"""Waits while another process serves the member, and decides when this one must take over.

Only the database's session locks decide which process serves. The database server releases them when that process has
ended, and when it has heard nothing from it for some seconds; see :mod:`twistedkv.storage.sql.log.session`.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from enum import Enum
from functools import partial
from typing import Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.api.rest.site import NoHandlers
from twistedkv.api.standby import StandbyEndpoints, refused_methods
from twistedkv.app.data.lastindex import save_index
from twistedkv.app.data.preloader import KeyPreloader
from twistedkv.app.data.urls import record_storage, recorded_storage, without_password
from twistedkv.app.data.wal import wal_database
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.config.options import Config
from twistedkv.errors import NotServingError
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.ids import META_HISTORY
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import META_APPLIED_INDEX, META_INSTALLED
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.database import PLAIN, needed_keys, open_rows
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.sql.log.dialect import MemberLock
from twistedkv.storage.sql.log.keyreplica import Decrypt, KeyReplica
from twistedkv.storage.sql.log.lockmonitor import LockMonitor

CHECK_INTERVAL_S: Final = 0.5
# After this many checks, a process that still runs but has lost its sessions has locked the WAL again.
RECONNECT_CHECKS: Final = 6
_AUTHORITY_S: Final = 10.0  # The time between two checks of the CA in the database.

_log = Logger()


class StandbyService(Service):
    """Delays the start while another process serves the member. Meanwhile, it refuses clients and loads the keys.

    Args:
        on_waiting: called once, if this process has to wait.
        share_authority: gets a CA that the other process has put into the database.

    Attributes:
        preloader: has the keys, if this process had to wait.

    Raises:
        BackendError: the WAL is not on a database server.
    """

    def __init__(
        self,
        config: Config,
        reactor: Reactor,
        ports: ClientPorts,
        metrics: Metrics,
        on_waiting: Callable[[], None],
        share_authority: Callable[[], Awaitable[None]],
    ) -> None:
        database = wal_database(config)
        if database is None:
            raise BackendError(
                "--standby requires PostgreSQL, MySQL, MariaDB or a plugin's database that can hold the log, not "
                f"{without_password(config.storage)}"
            )
        self.preloader: KeyPreloader | None = None
        self._config = config
        self._authority_checks = PeriodicCall(reactor, _AUTHORITY_S, self._follow_authority)
        self._authority_error = RepeatedError()
        self._reactor = reactor
        self._ports = ports
        self._metrics = metrics
        self._on_waiting = on_waiting
        self._share_authority = share_authority
        self._replica = KeyReplica(database, config.value_cache_bytes, META_INSTALLED, self._decryption, self._record)
        self._standby = Standby(LockMonitor(database), StorageWorker(reactor, "standby"), reactor, self._begin_waiting)

    def _record(self, meta: Mapping[bytes, bytes]) -> None:
        """Record how far the member has come, so that this process refuses an older or an emptied database."""
        if index := int(meta.get(META_APPLIED_INDEX, b"0")):
            if recorded_storage(self._config.data_dir) is None:
                record_storage(self._config.data_dir, self._config.storage)
            save_index(self._config.data_dir, meta.get(META_HISTORY, b""), index)

    def _decryption(self, meta: Mapping[bytes, bytes]) -> Decrypt:
        keyring = keyring_of(self._config)  # Read the keys again, because the active process may have got a new key.
        allows_plain = PLAIN in needed_keys(meta, keyring)
        return list if keyring is None else partial(open_rows, keyring, allows_plain)

    def startService(self) -> Deferred[None]:
        """The Deferred fires when this process must serve the member."""
        super().startService()
        return Deferred.fromCoroutine(self._wait())

    def stopService(self) -> Deferred[None] | None:
        """Close the client ports and the connection for loading the keys, if this process had to wait."""
        super().stopService()
        preloader = self.preloader
        if preloader is None:
            return None
        return self._ports.stop().addCallback(lambda _: Deferred.fromCoroutine(preloader.stop()))

    async def _wait(self) -> None:
        try:
            await self._standby.wait()
        finally:
            self._authority_checks.stopService()

    async def _follow_authority(self) -> None:
        """Fetch the current CA, so that probes and clients can still reach this process after the CA is replaced."""
        try:
            await self._share_authority()
        except BackendError:
            pass  # Standby logs that the database cannot be reached.
        except (CertificateFileError, OSError) as error:
            if self._authority_error.is_new(error):
                _log.warn("cannot update the certificates, will retry: {error}", error=error)

    def _begin_waiting(self) -> None:
        self._authority_checks.startService()
        self.preloader = KeyPreloader(self._replica, StorageWorker(self._reactor, "preloader"), self._reactor)
        self.preloader.start()
        ports, methods, metrics = self._ports, refused_methods(), self._metrics
        monitoring = StandbyEndpoints(lambda: self._standby.reason, metrics.exposition)
        endpoints = replace(monitoring, on_client_port=True)
        ports.serve(methods, metrics, endpoints=endpoints, monitoring=monitoring, rest=NoHandlers(NotServingError()))
        self._on_waiting()


class StandbyState(Enum):
    """What a standby is doing. Clients get the value, so it has no details.

    It begins with STARTING, changes between WAITING and DISCONNECTED as often as necessary, and ends with TAKING_OVER.
    """

    STARTING = "this process is starting"
    WAITING = "another process serves this member"
    DISCONNECTED = "the database cannot be reached"
    TAKING_OVER = "this process is taking over"


class Standby:
    """A process that waits for its turn to serve a member.

    Args:
        worker: a thread for the monitor.
        on_waiting: called once, if this process has to wait.
    """

    def __init__(
        self, monitor: LockMonitor, worker: StorageWorker, clock: IReactorTime, on_waiting: Callable[[], None]
    ) -> None:
        self._monitor = monitor
        self._worker = worker
        self._clock = clock
        self._on_waiting = on_waiting
        self._state = StandbyState.STARTING
        self._logged = ""  # The last reason for waiting.
        self._free_checks = 0  # The number of consecutive checks in which no process had locked the WAL.

    @property
    def reason(self) -> str:
        """Why this process does not serve clients."""
        return self._state.value

    async def wait(self) -> None:
        """Return when this process must serve the member."""
        self._worker.start()
        try:
            while not (await self._may_take_over() and await self._is_still_free()):
                await deferLater(self._clock, CHECK_INTERVAL_S)
        finally:
            await self._worker.run(self._monitor.close)
            await self._worker.stop()
        if self._state is not StandbyState.STARTING:
            _log.info("taking over: no other process serves this member any more")
        self._state = StandbyState.TAKING_OVER

    async def _may_take_over(self) -> bool:
        """Check the locks once."""
        try:
            held = await self._worker.run(self._monitor.held)
        except BackendError as error:
            self._free_checks = 0
            self._enter(StandbyState.DISCONNECTED, f"cannot check whether another process serves this member: {error}")
            return False
        if MemberLock.WAL in held:
            self._free_checks = 0
            self._enter(StandbyState.WAITING, "another process serves this member")
            return False
        self._free_checks += 1
        if not held and self._state is not StandbyState.DISCONNECTED:
            return True  # The other process has ended.
        if self._state is StandbyState.STARTING:
            self._enter(StandbyState.WAITING, "another process has locked the database of this member")
        return self._free_checks >= RECONNECT_CHECKS

    async def _is_still_free(self) -> bool:
        """Check once more with a new session, because another server may have become a primary since the last one."""
        if self._state is StandbyState.STARTING:
            return True  # The session is new.
        await self._worker.run(self._monitor.close)
        return await self._may_take_over()

    def _enter(self, state: StandbyState, reason: str) -> None:
        former, self._state = self._state, state
        if reason != self._logged:
            self._logged = reason
            log = _log.warn if state is StandbyState.DISCONNECTED else _log.info
            log("waiting: {reason}", reason=reason)
        if former is StandbyState.STARTING:
            self._on_waiting()
