"""The storage of a member: its database and its WAL, which is on disk or in the same database."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twistedkv.app.data import healing
from twistedkv.app.data.fetching import Fetcher
from twistedkv.app.data.urls import RECORD_NAME, former_storage, recorded_storage, without_password
from twistedkv.app.data.wal import choose_location, delete_moved_wal, find_wal, missing_wal
from twistedkv.app.platform import Platform
from twistedkv.config.options import ClusterState, Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft.messages import HardState
from twistedkv.server.bootstrap.firststart import continue_from_database, create_wal, force_alone, found_or_join
from twistedkv.server.bootstrap.founding import Founding, force_new_cluster
from twistedkv.server.builder import MemberStorage
from twistedkv.server.core.installer import finish_installation
from twistedkv.server.ids import META_CLUSTER, META_HISTORY, META_MEMBER, new_history
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import Loaded
from twistedkv.storage.backend import Backend, BackendError, DamagedError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.wal.base import DurableWAL, WALLocation
from twistedkv.storage.wal.files import Recovered

if TYPE_CHECKING:
    from twistedkv.app.data.preloader import KeyPreloader

_STOP_WAIT_S: Final = 5.0  # how long a stop waits for a database server

_log = Logger()


class StorageService(Service):
    """Opens the database and the WAL, each on its own thread, and checks that they belong together.

    Args:
        server_tls, client_tls: for connections from and to other members.
        preloader: has the keys, if this process has waited as a standby.
        while_loading: returns a context manager that is active while all keys are loaded.
    """

    # Set by the start:
    contents: MemberStorage
    remotes: Mapping[int, tuple[str, ...]]  # the URLs of members that are not in the WAL yet

    def __init__(
        self,
        config: Config,
        platform: Platform,
        server_tls: ServerContext | None,
        client_tls: ClientContext | None,
        preloader: KeyPreloader | None,
        while_loading: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self.worker, self.wal_worker = platform.new_worker(), platform.new_worker()
        self.remotes = {}
        self.is_healing = False  # the database replaces a damaged one; see twistedkv.app.data.healing
        self._config = config
        self._platform = platform
        self._reactor = platform.reactor
        self._server_tls, self._client_tls = server_tls, client_tls
        self._preloader = preloader
        self._while_loading = while_loading
        self._backend = platform.database(config)
        self._capabilities = Capabilities.of(self._backend)
        self._wal: DurableWAL | None = None
        self._give_up: IDelayedCall | None = None  # while the member stops

    def startService(self) -> Deferred[None]:
        """Open both. If there is no WAL, first create a cluster or join one.

        Nothing is written to the WAL until all checks have passed.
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
        config, preloader = self._config, self._preloader
        keyring = await self.worker.run(keyring_of, config)
        backend = encrypted(self._backend, keyring)
        if config.unsafe_no_fsync and config.log_in_storage:
            _log.warn("--unsafe-no-fsync has no effect, because the log is in the database")
        elif config.unsafe_no_fsync:
            _log.warn("--unsafe-no-fsync: a power cut will lose acknowledged writes and may damage the log")
        directory = self._platform.wal_directory(config, keyring)
        with self._while_loading():
            location = await self.wal_worker.run(choose_location, config, backend, directory)
            place = await self.wal_worker.run(find_wal, location, directory)
            if place is not None:
                # Before the database, because this ends the session of a suspended process, which still locks it.
                wal, recovered = await self._open_wal(place)
            # Without this member's log, or with another --storage than before, the data may be somebody else's.
            is_known = (config.log_in_storage and place is location) or recorded_storage(config.data_dir)
            is_own = place and is_known and not former_storage(config.data_dir, config.storage)
            loaded = await self._load(backend, recovered if is_own else None)
        if loaded is None or (self.is_healing and loaded.applied_meta.index < recovered.snapshot.index):
            _log.warn("healing: the log does not reach back far enough; waiting for the data from the leader")
            tls = self._server_tls, self._client_tls
            fetcher = Fetcher(config, self._reactor, *tls, backend, self.worker, self.wal_worker)
            recovered = await fetcher.fetch(wal, recovered)
            await self.worker.run(healing.note_discarded, config.data_dir)
            self.remotes = fetcher.remotes
            with self._while_loading():
                loaded = await self.worker.run(load_state, backend, config)
            what = f"a snapshot at index {loaded.installed}" if loaded.installed else "the beginning of the log"
            _log.info("healing: received {what}", what=what)
        elif self.is_healing:
            _log.info("healing: filling the database from this member's log")
        urls = tuple(map(str, config.initial_advertise_peer_urls))
        if place is None:
            _check_same_storage(config, location)
            founding = _without_wal(loaded, urls) if config.force_new_cluster else None
            if founding is None:
                _check_new(config, loaded, location)
            if preloader is None:  # a standby listens already
                # Before founding, because the next start would ignore new options for the cluster.
                self._platform.check_ports(config)
            if founding is None:
                founding = (await found_or_join(config, self._reactor, self._client_tls))._replace(
                    history=new_history()
                )
            self.remotes = founding.remotes
            await self.wal_worker.run(create_wal, location, founding, loaded.applied_meta)
            place = location
            wal, recovered = await self._open_wal(place)
        _check_not_forgotten(config, loaded, recovered)
        identity = Metadata.FromString(recovered.metadata)
        me, cluster = identity.NodeID, identity.ClusterID
        storage, applied = without_password(config.storage), loaded.applied_meta
        _check_same_member(loaded, me, cluster, storage)
        _check_same_history(loaded, identity.History, storage, place)
        is_installing = recovered.snapshot.index < loaded.installed == applied.index
        replaces_wal = config.force_new_cluster and applied.index > recovered.last_index and not is_installing
        if not (is_installing or replaces_wal):
            _check_continues(loaded, recovered, storage)
        if config.force_new_cluster:
            _check_can_be_alone(loaded, recovered, me, urls)
        if preloader is None:
            self._platform.check_ports(config)
        if place is not location:  # the WAL is still on disk, and --log-in-storage is new
            await self.wal_worker.run(location.create, recovered)
            await self.wal_worker.run(wal.close)
            wal, recovered = await self._open_wal(location)
        await self.wal_worker.run(delete_moved_wal, directory, location, recovered.metadata)
        if replaces_wal:
            recovered = await self.wal_worker.run(continue_from_database, wal, recovered, applied)
        recovered = await self.wal_worker.run(finish_installation, wal, recovered, loaded.installed, applied)
        if config.force_new_cluster:
            recovered = await self.wal_worker.run(
                force_alone, wal, recovered, loaded.membership, applied.index, me, urls
            )
        self.contents = MemberStorage(me, cluster, backend, loaded, wal, recovered, keyring, identity.History)

    async def _load(self, backend: Backend, wal: Recovered | None) -> Loaded | None:
        """Open and load the database. A damaged one is replaced by an empty one, if ``wal`` belongs to it.

        Returns:
            None if the damaged data stays until another member has sent the state.
        """
        config, preloader, run = self._config, self._preloader, self.worker.run
        note = await run(healing.read_note, config.data_dir) if wal else None
        if not note:
            self.is_healing = note is not None
            try:
                await run(backend.open)
                loaded = await run(load_state, backend, config, await preloader.finish() if preloader else None)
                if wal and loaded.store.revision > 1 and not loaded.applied_meta.index:
                    raise DamagedError("the database is damaged: it has keys, but no applied index")
                return loaded
            except DamagedError as error:
                if wal is None:
                    raise
                await run(backend.close)
                await run(healing.note_damage, config.data_dir, error)
                note = await run(healing.read_note, config.data_dir)
        elif preloader:
            await preloader.finish()  # its keys are from the damaged database
        assert wal is not None
        self.is_healing = True
        if not await run(healing.discard, config, self._backend, wal, note or ""):
            return None
        await run(backend.open)
        return await run(load_state, backend, config)

    async def _open_wal(self, location: WALLocation) -> tuple[DurableWAL, Recovered]:
        wal, recovered = await self.wal_worker.run(location.open)
        self._wal = wal
        return wal, recovered


def _without_wal(loaded: Loaded, urls: Sequence[str]) -> Founding | None:
    """The identity of a member that has lost its WAL, and how the new one begins; None if the database has no data."""
    meta, applied = loaded.meta, loaded.applied_meta
    if not applied.index or META_MEMBER not in meta:
        return None
    _check_can_be_alone(loaded, Recovered(snapshot=applied), int(meta[META_MEMBER], 16), urls)
    _log.warn(
        "there is no log, so changes that were not in the database yet are lost: it is at index {index}",
        index=applied.index,
    )
    state = HardState(applied.term, commit=applied.index)
    return Founding(int(meta[META_MEMBER], 16), int(meta[META_CLUSTER], 16), (), state, {}, meta.get(META_HISTORY, b""))


def _check_can_be_alone(loaded: Loaded, wal: Recovered, me: int, urls: Sequence[str]) -> None:
    """Try ``--force-new-cluster`` without writing anything.

    Raises:
        BootstrapError: it would fail.
    """
    force_new_cluster(wal.entries, wal.hard_state, wal.snapshot, loaded.membership, loaded.applied_meta.index, me, urls)


def _check_same_storage(config: Config, location: WALLocation) -> None:
    """Check that a member without a WAL is not started with another database than the last time.

    If that is the database from before a move, ``--force-new-cluster`` would serve its outdated data.

    Raises:
        BackendError: the database is another one.
    """
    if before := former_storage(config.data_dir, config.storage):
        raise BackendError(
            f"this member's data was in {before}, and there is no log in {location}; is --storage, --log-in-storage or "
            f"--wal-dir missing? To use {without_password(config.storage)} instead, delete "
            f"{config.data_dir / RECORD_NAME}"
        )


def _check_new(config: Config, loaded: Loaded, location: WALLocation) -> None:
    """Check that a member without a WAL was never started, or gets its data from a cluster.

    Raises:
        BackendError: the member was started before.
    """
    if loaded.applied_meta.index:
        raise missing_wal(config, location)
    before = recorded_storage(config.data_dir)
    if before and config.initial_cluster_state is not ClusterState.EXISTING:
        raise BackendError(
            f"this member's data was in {before}, but that is empty now, and there is no log in {location}. Was it "
            "deleted, was a restore interrupted, or has PostgreSQL's search_path changed? To begin without data, "
            f"delete {config.data_dir / RECORD_NAME}"
        )


def _check_not_forgotten(config: Config, loaded: Loaded, recovered: Recovered) -> None:
    """Check that a member that had its data in another database is not started with an empty or outdated one.

    Otherwise, the member would fill the wrong database from the WAL, or report that the WAL is too short.

    Raises:
        BackendError: the member was started with another database.
    """
    before = former_storage(config.data_dir, config.storage)
    if before is None or not (recovered.entries or recovered.snapshot.index):
        return
    now, applied = without_password(config.storage), loaded.applied_meta.index
    if applied and applied >= recovered.snapshot.index:  # it was moved, or its server has another name
        if applied < recovered.hard_state.commit:
            _log.warn(
                "this member's data was in {before}; it is in {now} from now on, which gets the later changes from the "
                "log. If that is not what you want, check --storage",
                before=before,
                now=now,
            )
        return
    on_purpose = "copy the data there first"
    if not recovered.snapshot.index:
        on_purpose += f", or delete {config.data_dir / RECORD_NAME} to have it filled from the log, which is complete"
    raise BackendError(
        f"this member's data was in {before}, but {now} is {'outdated' if applied else 'empty'}; is --storage missing "
        f"or wrong? To use {now} from now on, {on_purpose}"
    )


def _check_same_member(loaded: Loaded, me: int, cluster: int, storage: str) -> None:
    """Check that the database and the WAL belong to one member.

    Raises:
        BackendError: they belong to different members.
    """
    owner, theirs = loaded.meta.get(META_MEMBER), loaded.meta.get(META_CLUSTER)
    if owner is not None and (owner, theirs) != (b"%x" % me, b"%x" % cluster):
        raise BackendError(f"{storage} belongs to member {owner.decode()} and not to {me:x}, whose log this is")


def _check_same_history(loaded: Loaded, history: bytes, storage: str, location: WALLocation) -> None:
    """Check that the database and the WAL were created together. Otherwise, a replay would corrupt the data.

    Raises:
        BackendError: one of them is from a restore or a new start.
    """
    theirs = loaded.meta.get(META_HISTORY, b"")
    is_unknown = not theirs and loaded.installed  # an earlier release drops the ID when it installs a snapshot
    if loaded.applied_meta.index and theirs != history and not is_unknown:
        raise BackendError(
            f"{storage} is not the database of this write-ahead log ({location}): one of them comes from a restore or "
            "a new start, and the other one is from before. Use the --data-dir and --storage that the restore was "
            "given. If the database's own log is lost, move this log away; the next start says how to continue"
        )


def _check_continues(loaded: Loaded, recovered: Recovered, storage: str) -> None:
    """Check that the WAL continues where the database ends.

    Raises:
        BackendError: there is a gap between them, or they differ.
    """
    applied = loaded.applied_meta.index
    if applied < recovered.snapshot.index:
        question = "" if applied else "Is --storage missing or wrong? "
        raise BackendError(
            f"{storage} is too old for its write-ahead log: it is at index {applied}, and the log has only what came "
            f"after {recovered.snapshot.index}. {question}If other members have the data, remove this one from "
            "the cluster and add it again with an empty database and data directory; otherwise restore a later copy of "
            "the database"
        )
    if applied > recovered.last_index:
        raise BackendError(
            f"{storage} is newer than its write-ahead log: it is at index {applied}, the log at "
            f"{recovered.last_index}. The log is an old copy, or has lost its end. If there is no later copy, replace "
            "this member or, if it is the only one, start it once with --force-new-cluster to continue from the "
            "database"
        )
    after = applied - recovered.snapshot.index
    term = recovered.entries[after - 1].term if after else recovered.snapshot.term
    if applied and term != loaded.applied_meta.term:
        raise BackendError(
            f"{storage} is not the database of this write-ahead log: entry {applied} has term "
            f"{loaded.applied_meta.term} there and {term} in the log, because this member has run with copies of its "
            "data; use both from one copy"
        )
