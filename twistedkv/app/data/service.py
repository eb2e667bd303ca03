"""The storage of a member: its database and its WAL, which is on disk or in the same database."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twistedkv.app.data import checks
from twistedkv.app.data.bootstrap import check_can_be_alone, plan_from_database
from twistedkv.app.data.lastindex import check_index
from twistedkv.app.data.urls import former_storage, recorded_storage
from twistedkv.app.data.wal import choose_location, delete_moved_wal, find_wal
from twistedkv.app.platform import Platform
from twistedkv.app.repair.fetcher import StateFetcher
from twistedkv.app.repair.integrity import IntegrityChecker
from twistedkv.app.repair.repairer import DatabaseRepairer
from twistedkv.app.repair.state import RepairTracker
from twistedkv.config.memory import mib_text
from twistedkv.config.options import Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft.log import NO_LIMIT
from twistedkv.server.bootstrap.firststart import check_encryption, continue_from_database, create_wal, force_alone
from twistedkv.server.builder import MemberStorage
from twistedkv.server.core.installer import finish_installation
from twistedkv.server.ids import new_history
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import LoadedState
from twistedkv.storage.backend import Backend, Batch, Bucket, TimedBackend
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.mvcc.consistency import times_repair
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.undated import UndatedRange, add_range, undated_in
from twistedkv.storage.volumes import volume_warning
from twistedkv.storage.wal.base import DiskFullError, DurableWAL, WALLocation, WALMissingError
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.files import RecoveredLog

if TYPE_CHECKING:
    from twistedkv.app.data.preloader import KeyPreloader

_STOP_WAIT_S: Final = 5.0  # How long a stop waits for a database server.

_log = Logger()


class _OpenWAL(NamedTuple):
    location: WALLocation  # Where the WAL is now.
    wal: DurableWAL
    recovered: RecoveredLog


class StorageService(Service):
    """Opens the database and the WAL, each on its own thread, and checks that they belong together.

    Args:
        server_tls, client_tls: for connections from and to other members.
        preloader: has the keys, if this process has waited as a standby.
        while_loading: returns a context manager that is active while all keys are loaded.
    """

    # startService sets these attributes.
    contents: MemberStorage
    remotes: Mapping[int, tuple[str, ...]]  # The URLs of members that are not in the WAL yet.

    def __init__(
        self,
        config: Config,
        platform: Platform,
        repair: RepairTracker,
        server_tls: ServerContext | None,
        client_tls: ClientContext | None,
        preloader: KeyPreloader | None,
        while_loading: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self.worker, self.wal_worker = platform.new_worker("database"), platform.new_worker("wal")
        self.remotes = {}
        self._config = config
        self._platform = platform
        self._repair = repair
        self._reactor = platform.reactor
        self._server_tls, self._client_tls = server_tls, client_tls
        self._preloader = preloader
        self._while_loading = while_loading
        self._backend = platform.database(config)
        self._capabilities = Capabilities.of(self._backend)
        self._wal: DurableWAL | None = None
        self._give_up: IDelayedCall | None = None  # This timer is only set while the member stops.

    def startService(self) -> Deferred[None]:
        """Open the database and the WAL. If there is no WAL, first bootstrap a cluster or join one.

        A corrupt database is repaired first. Apart from that, nothing is written to the WAL until all checks have
        passed.
        """
        super().startService()
        self.worker.start()
        self.wal_worker.start()
        return Deferred.fromCoroutine(self._open())

    def limit_waiting(self) -> None:
        """End the connections to a database server unless this service stops soon. A commit may wait for ever."""
        if self._capabilities.is_remote:
            self._give_up = self._reactor.callLater(_STOP_WAIT_S, self._capabilities.interrupt)

    def stopService(self) -> Deferred[None]:
        """Close the WAL and the database, and end their threads."""
        super().stopService()
        return Deferred.fromCoroutine(self._close())

    async def _close(self) -> None:
        try:
            if self._wal is not None:
                with suppress(DiskFullError):  # The WAL is closed all the same, and lacks only a commit index.
                    await self.wal_worker.run(self._wal.close)
        finally:
            try:
                self._capabilities.interrupt()
                await self.worker.run(self._backend.close)
            finally:
                await self.wal_worker.stop()
                await self.worker.stop()
                if self._give_up is not None and self._give_up.active():
                    self._give_up.cancel()

    async def _open(self) -> None:
        config = self._config
        keyring = await self.worker.run(keyring_of, config)
        backend = encrypted(self._backend, keyring)
        _warn_if_unsafe(config)
        directory = self._platform.wal_directory(config, keyring)
        location = await self.wal_worker.run(choose_location, config, backend, directory)
        current_location = await self.wal_worker.run(find_wal, location, directory)
        # Of a WAL that is too large, only the entries that the database lacks are loaded, once it is known which those
        # are. The checks and a repair need only the terms and the changes of members.
        is_partial = (
            bool(config.memory)
            and current_location is location is directory
            and not config.force_new_cluster
            and await self.wal_worker.run(directory.exceeds_memory)
        )
        if current_location is None:
            if self._repair.was_running:  # A repair never bootstraps.
                raise WALMissingError(location)
            loaded = await self._load(backend)
            open_wal = await self._bootstrap(loaded, location, keyring)
        else:
            # Open the WAL first, because that ends the session of a suspended process, which still locks the database.
            open_wal = await self._open_wal(
                current_location, partial(directory.open_after, NO_LIMIT) if is_partial else None
            )
            if self._is_own_database(open_wal, location):
                repairer = self._repairer(backend, keyring, open_wal)
                loaded = await repairer.load(self._preloader)
                open_wal = open_wal._replace(recovered=repairer.recovered)
            else:
                loaded = await self._load(backend)
        self._check(loaded, open_wal)
        if loaded.last_second:
            loaded = await self.worker.run(_with_fitting_times, backend, loaded)
        open_wal = await self._move_wal(open_wal, directory, location)
        applied = loaded.applied_meta
        if is_partial:
            await self.wal_worker.run(open_wal.wal.close)
            open_wal = await self._open_wal(directory, partial(directory.open_after, applied.index))
        recovered = await self._adapt_wal(loaded, open_wal)
        if is_partial and applied.index:
            recovered = recovered.after(applied)
            _log.warn(
                "the WAL is too large for {limit}, so its entries up to index {index} were not loaded; a member or a "
                "backup that lacks some of them gets a snapshot instead",
                limit=str(config.memory),
                index=applied.index,
            )
        _log_cache_size(config, loaded.store.index)
        if warning := volume_warning(self._capabilities.volume_bytes(), config.quota_backend_bytes):
            _log.warn("the volume of the database {problem}. {advice}", problem=warning[0], advice=warning[1])
        identity = Metadata.FromString(recovered.metadata)
        self.contents = MemberStorage(
            identity.NodeID, identity.ClusterID, backend, loaded, open_wal.wal, recovered, keyring, identity.History
        )

    async def _open_wal(
        self, location: WALLocation, opener: Callable[[], tuple[DurableWAL, RecoveredLog]] | None = None
    ) -> _OpenWAL:
        opened: list[tuple[DurableWAL, RecoveredLog]] = []

        def close_opened() -> None:
            for wal, _ in opened:
                wal.close()

        try:
            with self._while_loading():
                await self.wal_worker.run(lambda: opened.append((opener or location.open)()))
        except CancelledError:
            self.wal_worker.run(close_opened)  # The thread may still open and lock it. The stop waits for this call.
            raise
        wal, recovered = opened[0]
        self._wal = wal
        self._repair.note_wal(wal)
        return _OpenWAL(location, wal, recovered)

    async def _load(self, backend: Backend) -> LoadedState:
        """Load a database that the member must not repair."""
        await self.worker.run(backend.open)
        keys = await self._preloader.finish() if self._preloader else None
        with self._while_loading():
            return await self.worker.run(load_state, backend, self._config, keys)

    # --- bootstrap -------------------------------------------------------------------------------------

    async def _bootstrap(self, loaded: LoadedState, location: WALLocation, keyring: Keyring | None) -> _OpenWAL:
        """Create the WAL of a member that has none."""
        plan = plan_from_database(self._config, loaded, location)
        # Check before the bootstrap, because the next start would ignore new options for the cluster.
        self._check_ports()
        if plan is None:
            plan = await self._platform.bootstrap_or_join(self._config, self._client_tls)
            check_encryption(plan, keyring)
            plan = plan._replace(history=new_history())
        self.remotes = plan.remotes
        await self.wal_worker.run(create_wal, location, plan, loaded.applied_meta)
        return await self._open_wal(location)

    # --- repair ----------------------------------------------------------------------------------------

    def _is_own_database(self, open_wal: _OpenWAL, location: WALLocation) -> bool:
        """Whether the member has run with this ``--storage`` before. Otherwise the data may be somebody else's."""
        config = self._config
        if self._repair.was_running:
            return True
        has_the_wal = config.log_in_storage and open_wal.location is location
        is_known = has_the_wal or recorded_storage(config.data_dir) is not None
        return is_known and former_storage(config.data_dir, config.storage) is None

    def _repairer(self, backend: Backend, keyring: Keyring | None, open_wal: _OpenWAL) -> DatabaseRepairer:
        def new_fetcher(recovered: RecoveredLog) -> StateFetcher:
            return StateFetcher(
                config=self._config,
                platform=self._platform,
                server_tls=self._server_tls,
                client_tls=self._client_tls,
                worker=self.worker,
                wal_worker=self.wal_worker,
                wal=open_wal.wal,
                recovered=recovered,
                is_encrypted=keyring is not None,
            )

        checker = IntegrityChecker(
            config=self._config, worker=self.worker, wal_location=open_wal.location, while_loading=self._while_loading
        )
        return DatabaseRepairer(
            config=self._config,
            platform=self._platform,
            repair=self._repair,
            checker=checker,
            worker=self.worker,
            wal_worker=self.wal_worker,
            keyring=keyring,
            backend=backend,
            plain=self._backend,
            wal=open_wal.wal,
            recovered=open_wal.recovered,
            new_fetcher=new_fetcher,
        )

    # --- checking, and what follows when all checks have passed ----------------------------------------

    def _check(self, loaded: LoadedState, open_wal: _OpenWAL) -> None:
        config, recovered, identity = self._config, open_wal.recovered, Metadata.FromString(open_wal.recovered.metadata)
        checks.check_not_forgotten(config, loaded.meta, recovered)
        checks.check_owner(config, loaded.meta, recovered, open_wal.location)
        checks.check_continues(config, loaded.meta, recovered)
        if config.log_in_storage:  # The database is ahead of the WAL while a snapshot is being installed.
            last = max(recovered.last_index, loaded.applied_meta.index)
            check_index(config.data_dir, identity.History, last, is_forced=config.force_new_cluster)
        if config.force_new_cluster:
            check_can_be_alone(config, loaded, recovered, identity.NodeID)
        self._check_ports()

    def _check_ports(self) -> None:
        if self._preloader is None:  # A standby is already listening on its ports.
            self._platform.check_ports(self._config)

    async def _move_wal(self, open_wal: _OpenWAL, directory: WALDirectory, location: WALLocation) -> _OpenWAL:
        """Move a WAL that is still on disk into the database, if ``--log-in-storage`` is new."""
        if open_wal.location is not location:
            await self.wal_worker.run(location.create, open_wal.recovered)
            await self.wal_worker.run(open_wal.wal.close)
            open_wal = await self._open_wal(location)
        await self.wal_worker.run(delete_moved_wal, directory, location, open_wal.recovered.metadata)
        return open_wal

    async def _adapt_wal(self, loaded: LoadedState, open_wal: _OpenWAL) -> RecoveredLog:
        """Make the WAL continue the database, and carry out ``--force-new-cluster``. Returns the WAL's contents."""
        config, run = self._config, self.wal_worker.run
        recovered, applied = open_wal.recovered, loaded.applied_meta
        if config.force_new_cluster and checks.is_ahead(loaded.meta, recovered):
            recovered = await run(continue_from_database, open_wal.wal, recovered, applied)
        recovered = await run(finish_installation, open_wal.wal, recovered, loaded.installed, applied)
        if config.force_new_cluster:
            member_id = Metadata.FromString(recovered.metadata).NodeID
            urls = tuple(map(str, config.initial_advertise_peer_urls))
            recovered = await run(
                force_alone, open_wal.wal, recovered, loaded.membership, applied.index, member_id, urls
            )
        return recovered


def _with_fitting_times(backend: Backend, loaded: LoadedState) -> LoadedState:
    """Repair the times of revisions if they are inconsistent with the rest of the database. Blocks."""
    replace_times = Capabilities.of(backend).replace_times
    if replace_times is None or not isinstance(backend, TimedBackend):
        return loaded
    repair = times_repair(loaded.meta, backend.last_time())
    if repair is None:
        return loaded
    if repair.times and repair.first < (dated := repair.times[0].revision):
        changed = add_range(undated_in(loaded.meta), UndatedRange(repair.first, dated - 1, 0))
        backend.write(Batch(records={(Bucket.META, key): value for key, value in changed.items()}))
    replace_times(repair.first, repair.times)
    _log.warn(
        "revision_times is from another moment than the other tables: {reason}. The keys are not affected, but the "
        "times of revisions from {first} on may be unknown",
        reason=repair.reason,
        first=repair.first,
    )
    last = backend.last_time()
    return loaded._replace(meta=dict(backend.records(Bucket.META)), last_second=last.second if last else 0)


def _log_cache_size(config: Config, index: KeyIndex) -> None:
    _log.info(
        "the value cache holds up to {size} (--value-cache-bytes), with {limit}",
        size=mib_text(index.limit_bytes),
        limit=str(config.memory or "no memory limit"),
    )


def _warn_if_unsafe(config: Config) -> None:
    if config.value_cache_bytes > config.memory.room_bytes:
        _log.warn("--value-cache-bytes does not fit in {limit}; lower it, or remove it", limit=str(config.memory))
    if config.unsafe_no_fsync and config.log_in_storage:
        _log.warn("--unsafe-no-fsync has no effect, because the log is in the database")
    elif config.unsafe_no_fsync:
        _log.warn("--unsafe-no-fsync: a power cut will lose acknowledged writes and may damage the log")
