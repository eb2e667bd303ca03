"""Builds a member's background tasks, and its handlers for requests from other members."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred, succeed

from twistedkv.config.memoryaccount import Part
from twistedkv.config.options import CompactionMode, Config
from twistedkv.protocols.peer.identity import LEASES_INTERNAL_PATH, LEASES_PATH
from twistedkv.scheduling.periodic import PeriodicCall, PeriodicTask
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.automatic import AutoBackup
from twistedkv.server.backup.segments import options_of
from twistedkv.server.backup.shipper import LogShipper
from twistedkv.server.backup.store import BackupStore
from twistedkv.server.backup.trust import TrustBackup
from twistedkv.server.diagnosis.links import MEMBER_ID_PATH, answer_member_id
from twistedkv.server.lease.peerapi import LeaseSite
from twistedkv.server.member import Member
from twistedkv.server.membership.peerapi import ClusterSite
from twistedkv.server.membership.reconfiguration import PROMOTE_PATH, Reconfiguration
from twistedkv.server.metrics.primitives import MARK_S
from twistedkv.server.peersite import PeerSite
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.tasks.autocompaction import PeriodicCompaction, RevisionCompaction
from twistedkv.server.tasks.clusterversion import ClusterVersion, DowngradeGuard, propose_level
from twistedkv.server.tasks.corruption import HASHKV_PATH, CompactionHashCheck, CorruptionCheck, answer_hash, hash_at
from twistedkv.server.tasks.encryption import COMMAND_S, FILE_S, KeyChanger
from twistedkv.server.tasks.memory import MemoryCheck
from twistedkv.server.tasks.publish import publish
from twistedkv.server.tasks.revisiontimes import PromptnessCheck, TimeCorrection, until_time_is_known
from twistedkv.server.tasks.scrub import DatabaseScrubber
from twistedkv.server.tasks.thresholdcompaction import ThresholdCompaction
from twistedkv.server.tasks.v2expiry import V2Expiry
from twistedkv.storage.encryption.database import EncryptedBackend
from twistedkv.storage.encryption.sources import keyring_of


class BackgroundTasks(MultiService):
    """The periodic tasks of a member, as named services. Start them after the member. Most only act on the leader.

    The children ``auto-compaction`` and ``threshold-compaction`` exist only if the options enable them, and
    ``key-memory`` only under a memory limit.
    """

    def __init__(self, member: Member) -> None:
        super().__init__()
        config, clock, cluster, node = member.config, member.reactor, member.cluster, member.wal.node
        state, proposer, reads = member.state, member.requests.proposer, member.requests.reads
        applier = state.applier
        self._publish = partial(
            publish,
            config=config,
            cluster=cluster,
            node=node,
            reads=reads,
            proposer=proposer,
            lifecycle=member.lifecycle,
        )
        self._until_time_is_known = partial(until_time_is_known, state.cluster_clock, clock)
        self._publishing: Deferred[None] = succeed(None)
        self._checks_initially = config.initial_corrupt_check
        version = ClusterVersion(
            applier=applier,
            cluster=cluster,
            node=node,
            observe_leader=member.events.observe_leader,
            proposer=proposer,
            reads=reads,
            clock=clock,
            random=member.host.random,
        )
        guard = DowngradeGuard(applier=applier, proposer=proposer, reads=reads, clock=clock)
        self._check = CorruptionCheck(
            own_hash=partial(hash_at, member),
            cluster=cluster,
            node=node,
            alarms=applier.alarms,
            proposer=proposer,
            reads=reads,
            clock=clock,
            interval_s=config.corrupt_check_time_s,
        )
        hash_check = CompactionHashCheck(
            sweeper=state.sweeper,
            cluster=cluster,
            node=node,
            alarms=applier.alarms,
            proposer=proposer,
            clock=clock,
            interval_s=config.compact_hash_check_time_s if config.compact_hash_check else 0,
        )
        expiry = V2Expiry(
            v2_store=applier.v2,
            node=node,
            proposer=proposer,
            clock=clock,
            wall_s=state.wall_s,
            size=member.host.slicer.size,
        )
        self._add("cluster-version", version)
        self._add("downgrade-guard", guard)
        self._add("corruption-check", self._check)
        self._add("compaction-hash-check", hash_check)
        self._add("v2-expiry", expiry)
        self._add("recent-latency", PeriodicCall(clock, MARK_S, member.host.metrics.mark))
        self._add("scrub", DatabaseScrubber(state.database, clock))
        self._add("promptness", PromptnessCheck(state.cluster_clock, reads, partial(_dates_entries, member), clock))
        self._add("time-correction", TimeCorrection(state.database, member.host.monotonic_s, clock))
        self._add("memory", MemoryCheck(member))
        retention = config.auto_compaction_retention
        if retention:
            kind = RevisionCompaction if config.auto_compaction_mode is CompactionMode.REVISION else PeriodicCompaction
            compaction = kind(
                retention=retention,
                store=applier.store,
                node=node,
                proposer=proposer,
                clock=clock,
                database=state.database,
            )
            self._add("auto-compaction", compaction)
        if config.auto_compaction_threshold:
            self._add("threshold-compaction", ThresholdCompaction(member))

    def _add(self, name: str, task: PeriodicTask) -> None:
        task.setName(name)
        task.setServiceParent(self)

    async def become_ready(self) -> None:
        """Wait until the member has caught up with the log and is published to the cluster.

        Before that, clients could read an old state.

        Raises:
            InconsistentDataError: the initial corruption check is on and found a difference to the other members.
        """
        self._publishing = Deferred.fromCoroutine(self._publish())
        await self._publishing
        self._publishing = Deferred.fromCoroutine(self._until_time_is_known())  # Writes would have no time before.
        await self._publishing
        if self._checks_initially:
            await self._check.check_initially()
        if isinstance(compaction := self.namedServices.get("auto-compaction"), PeriodicCompaction):
            compaction.check_now()  # The member may stop again before the first interval has passed.

    def stopService(self) -> Deferred[Any]:
        """Stop the periodic tasks and cancel :meth:`become_ready`, without waiting. May be called twice."""
        self._publishing.cancel()
        stopped: Deferred[Any] = super().stopService()
        return stopped


class DataTasks(NamedTuple):
    """The tasks that encrypt and back up a member's data; None for those that its options do not ask for.

    They are not among the :class:`BackgroundTasks`, because each has its own position in the tree of services.
    """

    encryption: KeyChanger | None
    shipping: LogShipper | None
    backup: AutoBackup | None
    trust: TrustBackup | None


def data_tasks(
    member: Member, *, new_worker: Callable[[str], StorageWorker], new_store: Callable[[Config], BackupStore]
) -> DataTasks:
    """Create the tasks for encryption and backups. Each gets its own thread and connection to the backup store."""
    config = member.config
    backup = shipping = trust = encryption = None
    if config.backup_dir:
        backup = _auto_backup(member, new_store(config), new_worker("backup"))
        shipping = _shipper(member, new_store(config), new_worker("shipping"), check_snapshot=backup.check_changes)
        member.host.memory.add(Part.WRITES, lambda: shipping.backlog.size_bytes)
        trust = _trust_backup(member, new_store(config), new_worker("trust"))
    backend = member.state.database.backend
    if isinstance(backend, EncryptedBackend):
        on_changed = backup.key_changed if backup is not None else lambda key: None
        encryption = _key_changer(member, backend, new_worker("keys"), on_changed)
    return DataTasks(encryption, shipping, backup, trust)


def _auto_backup(member: Member, store: BackupStore, worker: StorageWorker) -> AutoBackup:
    config, state, requests = member.config, member.state, member.requests
    return AutoBackup(
        archive=BackupArchive(store, state.database.keyring, config.own_certificates_directory),
        worker=worker,
        every_s=config.backup_every_s,
        policy=config.backup_keep,
        data_dir=config.data_dir,
        state=state,
        cluster=member.cluster,
        node=member.wal.node,
        reads=requests.reads,
        quota=requests.quota,
        clock=member.reactor,
        wall_s=state.cluster_clock.time_s,
        ensure_series=partial(propose_level, state.applier, requests.proposer, random=member.host.random),
    )


def _dates_entries(member: Member) -> bool:
    """Whether this member has to date entries itself: those of members that add no time, or all for its backups."""
    cluster, known = member.cluster, member.cluster.release.others.known()
    others = cluster.membership.members.keys() - {cluster.member_id}
    return bool(member.config.backup_dir) or not all(each in known and known[each].adds_times for each in others)


def _shipper(
    member: Member, store: BackupStore, worker: StorageWorker, check_snapshot: Callable[[], None]
) -> LogShipper:
    state, requests, random = member.state, member.requests, member.host.random
    return LogShipper(
        archive=BackupArchive(store, state.database.keyring),
        worker=worker,
        options=options_of(member.config),
        applier=state.applier,
        cluster=member.cluster,
        node=member.wal.node,
        reads=requests.reads,
        wall_s=state.cluster_clock.time_s,
        wal_at_start=member.wal.at_start,
        is_prompt=state.cluster_clock.is_prompt,
        clock=member.reactor,
        observe_batches=member.events.observe_batches,
        begin_series=partial(propose_level, state.applier, requests.proposer, random=random, new_series=True),
        check_snapshot=check_snapshot,
        memory=member.config.memory,
    )


def _trust_backup(member: Member, store: BackupStore, worker: StorageWorker) -> TrustBackup:
    return TrustBackup(
        archive=BackupArchive(store, member.state.database.keyring),
        worker=worker,
        directory=member.config.own_certificates_directory,
        applier=member.state.applier,
        cluster=member.cluster,
        clock=member.reactor,
    )


def _key_changer(
    member: Member, backend: EncryptedBackend, worker: StorageWorker, on_changed: Callable[[str], None]
) -> KeyChanger:
    config = member.config
    return KeyChanger(
        read_keys=partial(keyring_of, config),
        worker=worker,
        interval_s=COMMAND_S if config.encryption_key_command else FILE_S,
        backend=backend,
        database=member.state.database,
        applier=member.state.applier,
        wal_writer=member.wal.writer,
        wal_compactor=member.wal.compactor,
        data_dir=config.data_dir,
        clock=member.reactor,
        on_changed=on_changed,
    )


def peer_site(member: Member, reconfiguration: Reconfiguration) -> PeerSite:
    """Create the handlers for requests from other members."""
    site, cluster_id = PeerSite(), member.cluster.cluster_id
    cluster = ClusterSite(
        reconfiguration=reconfiguration,
        applier=member.state.applier,
        reads=member.requests.reads,
        cluster_id=cluster_id,
    )
    leases = LeaseSite(member.leases.primary, member.leases.keys, member.reactor, member.host.slicer)
    site.add("POST", PROMOTE_PATH, cluster.promote)
    site.add("GET", "/downgrade/enabled", cluster.downgrade_enabled)
    site.add("POST", LEASES_PATH, leases.renew)
    site.add("POST", LEASES_INTERNAL_PATH, leases.time_to_live)
    site.add("GET", HASHKV_PATH, partial(answer_hash, own_hash=partial(hash_at, member), cluster_id=cluster_id))
    site.add("GET", MEMBER_ID_PATH, partial(answer_member_id, member_id=member.cluster.member_id))
    return site
