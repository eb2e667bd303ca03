"""Builds a member from its parts. Read this module first to understand the architecture of the server.

:func:`build_member` is the table of contents: it names every part and what the part works with. The process, the tests
and the simulation all build members here, with different :class:`~twistedkv.server.parts.HostEnvironment` objects.
``ARCHITECTURE.md`` follows a request through the parts.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Final

from twisted.internet.defer import Deferred, succeed

from twistedkv.config.memoryaccount import DATA, MemoryAccount, Part
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmRequest
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import Entry, MessageType, Snapshot
from twistedkv.raft.node import RaftNode
from twistedkv.server.auth.tokens import TokenProvider
from twistedkv.server.clusterclock import ClusterClock
from twistedkv.server.core.applyqueue import ApplyQueue
from twistedkv.server.core.clients import ClientActivity
from twistedkv.server.core.events import MemberEvents
from twistedkv.server.core.forwarded import ForwardedProposals
from twistedkv.server.core.histories import MemberHistories
from twistedkv.server.core.installer import SnapshotInstaller
from twistedkv.server.core.leaseclock import LeaseClock
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.proposals import ProposalQueue, Proposer, is_far_behind
from twistedkv.server.core.raftdriver import RaftDriver
from twistedkv.server.core.readmemory import ReadMemory
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.replication import Replicator
from twistedkv.server.core.watchdog import Watchdog
from twistedkv.server.core.writequeues import WriteQueues
from twistedkv.server.ids import RequestIds, owner_records
from twistedkv.server.leadership.exchange import ReportExchange
from twistedkv.server.leadership.monitor import LeaderMonitor
from twistedkv.server.lease.builder import build_leases
from twistedkv.server.member import Member
from twistedkv.server.parts import ClusterParts, HostEnvironment, MemberWAL, RequestParts, WALAtStart
from twistedkv.server.persistence.database import MemberDatabase, MemberState
from twistedkv.server.persistence.followers import LaggingFollowers
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.persistence.sizelimit import SizeLimit
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.snapshot.catchup import CatchUps
from twistedkv.server.snapshot.load import check_snapshot_file
from twistedkv.server.snapshot.receiver import IncomingSnapshots
from twistedkv.server.snapshot.sender import OutgoingSnapshots
from twistedkv.server.versions.reported import META_LATER_MEMBERS, OtherVersions, ReportedRelease
from twistedkv.server.versions.v2guard import V2Guard
from twistedkv.server.waiters import ApplyWait, RequestWaiters
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.server.watch.hub import WatchHub
from twistedkv.state.apply import Applier, LoadedState
from twistedkv.state.auth.caller import header_of
from twistedkv.state.v2.history import MAX_HISTORY_BYTES
from twistedkv.state.watch.events import ResponseEncoder
from twistedkv.state.watch.recent import PENDING_BYTES, RECENT_BYTES, RecentChanges
from twistedkv.storage.backend import Backend, Bucket
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.base import DurableWAL
from twistedkv.storage.wal.format import RecoveredLog

_REQUEST_TIMEOUT_S: Final = 5.0  # Two election timeouts are added to this (etcd server/config/config.go, ReqTimeout).
_PAIR_BYTES: Final = 40  # The memory of a cached pair, without its content.
GRPC_OVERHEAD_BYTES: Final = 512 << 10  # This is added to the request limit (etcd embed/etcd.go, grpcOverheadBytes).


@dataclass(frozen=True, slots=True)
class MemberStorage:
    """The open database and WAL of a starting member, and their contents."""

    member_id: int
    cluster_id: int
    backend: Backend
    loaded: LoadedState
    wal: DurableWAL
    recovered: RecoveredLog
    keyring: Keyring | None  # The keys with which the backend and the WAL encrypt.
    history: bytes = b""  # See twistedkv.server.ids.new_history.


def build_member(
    host: HostEnvironment,
    storage: MemberStorage,
    raft: RaftConfig,
    tokens: TokenProvider,
    applier_type: type[Applier] = Applier,
    events_type: type[MemberEvents] = MemberEvents,
) -> Member:
    """Create and connect the parts of a member. Call :meth:`Member.start` to start it.

    Args:
        tokens: notified of logins when they are applied.
        applier_type, events_type: subclasses for tests that observe the member.
    """

    def drive() -> None:
        """Run the Raft driver, which is created last, because it needs all other parts."""
        raft_driver.run()

    def needs_hashes() -> bool:
        return host.config.compact_hash_check or cluster.others_may_compare_hashes()

    # Stops all parts, and schedules the Raft driver.
    lifecycle = Lifecycle(host.reactor, host.on_failure, drive)
    # Keys, leases, users and members in memory, and their database.
    state = _build_state(host, storage, lifecycle, applier_type, tokens, needs_hashes)
    # The Raft node, and its WAL.
    wal = _build_wal(host, storage, lifecycle, state, raft)
    # The connections to the other members.
    cluster = _build_cluster(host, storage, lifecycle, state, wal)
    # What clients wait for: proposals, reads, watches and leases.
    requests = _build_requests(host, storage, lifecycle, state, wal, cluster)
    # What happens when time passes, the leader changes or entries are applied.
    events = events_type(
        node=wal.node,
        applier=state.applier,
        wal_writer=wal.writer,
        wal_compactor=wal.compactor,
        peers=cluster.peers,
        other_versions=cluster.release.others,
        proposals=requests.proposals,
        reads=requests.reads,
        apply_wait=requests.apply_wait,
        hub=requests.hub,
        leases=requests.leases,
        metrics=host.metrics,
        write_batch=host.write_batch,
        clock=host.reactor,
        slicer=host.slicer,
        config=host.config,
        lifecycle=lifecycle,
    )
    # Applies committed entries to the state, and replies to the clients that wait for them.
    apply_queue = ApplyQueue(
        applier=state.applier,
        waiters=requests.waiters,
        header=cluster.header,
        write_batch=host.write_batch,
        clock=host.reactor,
        # The apply queue gets the full budget, because all clients wait for it.
        slicer=replace(host.slicer, shared_budget_s=host.slicer.budget_s),
        metrics=host.metrics,
        database=state.database,
        sweeper=state.sweeper,
        compactor=wal.compactor,
        events=events,
        halt=lifecycle.halt,
    )
    # Replaces the whole state if the leader no longer has the entries that this member lacks.
    installer = SnapshotInstaller(
        database=state.database,
        sweeper=state.sweeper,
        writer=wal.writer,
        incoming=cluster.incoming,
        apply_queue=apply_queue,
        clock=host.reactor,
        config=host.config,
        marks=owner_records(storage.member_id, storage.cluster_id, storage.history),
    )
    # Notices when the WAL or the apply queue makes no progress.
    watchdog = Watchdog(
        node=wal.node,
        writer=wal.writer,
        database=state.database,
        apply_queue=apply_queue,
        installer=installer,
        tick_s=host.config.heartbeat_interval_ms / 1000,
    )
    # Tells the leader whether any client of this member waits for new entries.
    clients = ClientActivity(
        node=wal.node,
        applier=state.applier,
        waiters=requests.waiters,
        reads=requests.reads,
        apply_wait=requests.apply_wait,
    )
    # Passes proposals to the Raft node, and its decisions to the WAL, the other members and the apply queue.
    raft_driver = RaftDriver(
        node=wal.node,
        writer=wal.writer,
        replication=cluster.replication,
        proposals=requests.proposals,
        reads=requests.reads,
        apply_queue=apply_queue,
        installer=installer,
        events=events,
        watchdog=watchdog,
        clients=clients,
        write_batch=host.write_batch,
        clock=host.reactor,
        lifecycle=lifecycle,
    )
    # Renews leases and reports their TTL, on the leader or by forwarding to it.
    leases = build_leases(host, lifecycle, wal.node, cluster, requests, events, apply_queue)
    # Measures the round trips between the voters, and transfers leadership if this member is a slow leader.
    leadership = LeaderMonitor(
        exchange=ReportExchange(host, state, wal, cluster.peers),
        node=wal.node,
        writer=wal.writer,
        peers=cluster.peers,
        metrics=host.metrics,
        known_versions=cluster.release.others.known,
        is_enabled=lambda: host.config.auto_leader_transfer,
        is_in_maintenance=state.is_in_maintenance,
        wake=lifecycle.wake,
        monotonic_s=host.monotonic_s,
    )
    cluster.replication.route(MessageType.VOTER_REPORT, leadership.exchange.received)
    stop_observing = events.observe_leader(leadership.leader_changed)
    lifecycle.at_end += [
        stop_observing,
        leadership.exchange.stop,
        requests.proposer.write_queues.stop,
        events.stop,
        raft_driver.stop,
        apply_queue.stop,
        cluster.replication.stop,
        installer.stop,
        wal.writer.abandon,
        requests.quota.stop,
        state.sweeper.stop,
        requests.leases.stop,
        requests.hub.stop,
        host.slicer.stop,
        requests.read_memory.stop,
    ]
    lifecycle.at_halt.append(state.database.abandon)
    _count_memory(host.memory, state, wal, requests, installer)
    return Member(host, lifecycle, state, wal, cluster, requests, events, raft_driver, installer, leases, leadership)


def _count_memory(
    memory: MemoryAccount, state: MemberState, wal: MemberWAL, requests: RequestParts, installer: SnapshotInstaller
) -> None:
    """Let the parts report to the account. The ports and the reads do that themselves."""
    applier, hub, queues = state.applier, requests.hub, requests.proposer.write_queues
    store, v2 = applier.store, applier.v2
    memory.add(Part.KEYS, lambda: store.index.key_memory_bytes)
    memory.add(Part.V2, lambda: v2.memory_bytes)
    memory.add(Part.LEASES, lambda: applier.lessor.memory_bytes)
    memory.add(Part.USERS, lambda: applier.auth.memory_bytes)
    memory.add(Part.WATCHES, lambda: hub.watch_bytes + v2.hub.watcher_bytes)
    memory.add(Part.EVENTS, lambda: hub.delivery.backlog.total_bytes)
    memory.add(Part.WRITES, lambda: queues.memory_bytes + wal.node.log.size_bytes + state.database.backlog_bytes)
    memory.add(Part.SNAPSHOT, lambda: memory.used_bytes(*DATA) if installer.busy else 0)
    memory.add(
        Part.CACHE, lambda: store.index.resident_bytes + min(store.index.resident_bytes, _PAIR_BYTES * len(store.index))
    )
    memory.add(Part.CACHE, lambda: sum(feed.recent.bytes for feed in hub.subscriptions.feeds))
    memory.add(Part.CACHE, lambda: v2.hub.history.memory_bytes)
    v2.hub.history.limit(min(v2.hub.history.limit_bytes, memory.limit.scaled(MAX_HISTORY_BYTES)))
    v2.hub.has_room = partial(memory.admits, Part.WATCHES)


def _build_state(
    host: HostEnvironment,
    storage: MemberStorage,
    lifecycle: Lifecycle,
    applier_type: type[Applier],
    tokens: TokenProvider,
    needs_hashes: Callable[[], bool],
) -> MemberState:
    loaded = storage.loaded
    for name, value in owner_records(storage.member_id, storage.cluster_id, storage.history).items():
        loaded.store.record(Bucket.META, name, value)
    loaded.store.slice = host.slicer.size
    loaded.v2.hub.limit(host.slicer.size)
    loaded.v2.hub.history.fit_quota(host.config.quota_backend_bytes)
    applier = applier_type.of(loaded)
    applier.records_authors = host.config.history_authors
    connect_tokens(applier, tokens)
    cluster_clock = ClusterClock(storage.member_id, applier.membership, host.wall_s, host.monotonic_s)
    times = TimeRecorder(applier.store, cluster_clock.second, cluster_clock.is_prompt)
    times.begin(loaded)
    database = MemberDatabase(
        applier,
        storage.backend,
        host.worker,
        host.reactor,
        host.metrics,
        lifecycle.halt,
        times,
        storage.keyring,
        host.config.memory,
    )
    sweeper = CompactionSweeper(
        applier.store, database.run_after_flush, host.reactor, loaded.compaction_done, host.metrics, needs_hashes
    )
    return MemberState(applier, database, sweeper, host.wall_s, cluster_clock)


def connect_tokens(applier: Applier, tokens: TokenProvider) -> None:
    """Report logins to ``tokens``, and the changes that make tokens invalid, as they are applied."""
    auth = applier.auth

    def clear_if_disabled() -> None:
        if not auth.enabled:
            tokens.clear()

    applier.set_token_issuer(lambda user, token: tokens.issue(user, token, applier))
    auth.on_password_changed.append(tokens.forget)
    auth.on_changed.append(clear_if_disabled)


def _build_wal(
    host: HostEnvironment, storage: MemberStorage, lifecycle: Lifecycle, state: MemberState, raft: RaftConfig
) -> MemberWAL:
    config, recovered, applied = host.config, storage.recovered, storage.loaded.applied_meta
    # The WAL records a commit index only with the next batch, so the database may have a later one.
    commit = max(recovered.hard_state.commit, applied.index)
    node = RaftNode(
        config=raft,
        log=RaftLog(recovered.entries, recovered.snapshot.index, recovered.snapshot.term),
        hard_state=recovered.hard_state._replace(commit=commit),
        conf_state=applied.conf_state if applied.index else recovered.snapshot.conf_state,
        applied=applied.index,
    )
    writer = WALWriter(storage.wal, host.wal_worker, host.reactor, host.metrics, lifecycle.wake, lifecycle.halt)
    compactor = WALCompactor(
        raft_log=node.log,
        writer=writer,
        snapshot_count=config.snapshot_count,
        catch_up_entries=config.snapshot_catchup_entries,
        make_durable=state.database.make_durable,
        database_bytes=lambda: state.database.size_bytes,
        slicer=host.slicer,
        keep_previous=state.database.is_remote,
        memory=host.memory,
    )
    at_start = WALAtStart(recovered.last_index, recovered.hard_state.commit, recovered.written_s)
    return MemberWAL(node, writer, compactor, at_start)


def _build_cluster(
    host: HostEnvironment, storage: MemberStorage, lifecycle: Lifecycle, state: MemberState, wal: MemberWAL
) -> ClusterParts:
    node, applier, data_dir = wal.node, state.applier, host.config.data_dir
    incoming = IncomingSnapshots(
        data_dir, host.worker, check_snapshot_file, host.metrics, state.database.keyring is not None
    )
    replication = Replicator(
        storage.member_id,
        node,
        applier,
        incoming,
        lifecycle,
        wal.writer.ownership,
        storage.keyring,
        host.config.election_timeout_ms,
        MemberHistories(storage.member_id, storage.history, storage.loaded.meta, state.database, lifecycle.halt),
    )
    peers = host.connect(replication)
    state.cluster_clock.peer_wall_s = peers.wall_s
    wal.compactor.followers = LaggingFollowers(
        node=node,
        compactor=wal.compactor,
        connected_since=peers.active_since,
        applied_index=lambda: applier.applied_index,
        now_s=host.reactor.seconds,
        later=lifecycle.later,
    ).indexes
    others = OtherVersions(applier, peers, storage.loaded.meta.get(META_LATER_MEMBERS, b""))
    release = ReportedRelease(applier, others)
    guard = V2Guard(node, applier, peers, others, has_api=host.config.serves_v2)
    outgoing = OutgoingSnapshots(
        state=state,
        directory=data_dir,
        catch_ups=CatchUps(node, wal.compactor, lifecycle.later),
        peers=peers,
        has_v2=guard.has_v2,
        wanted=replication.wants_snapshot,
        failed=replication.snapshot_failed,
        later=lifecycle.later,
    )
    election_s = host.config.election_timeout_ms / 1000
    forwarded = ForwardedProposals(node=node, guard=guard, clock=host.reactor, election_s=election_s)
    replication.connect(peers, forwarded, release, outgoing)

    def describe_snapshot(member_id: int) -> Snapshot | None:
        """Describe the snapshot for a follower. The copy that is sent has this state or a later one."""
        if lifecycle.stopped or not guard.can_take_snapshot(member_id):
            return None
        # Otherwise the copy would have an older index if the last entries changed nothing.
        state.database.record_applied()
        return Snapshot(applier.describe())

    def can_take(member_id: int, entries: Sequence[Entry]) -> bool:
        return guard.can_take(member_id, entries) and others.can_take(member_id, entries)

    node.connect(
        take_snapshot=describe_snapshot, can_take=can_take, takes_early_commits=replication.takes_early_commits
    )
    header = HeaderEncoder(storage.cluster_id, storage.member_id)
    return ClusterParts(
        member_id=storage.member_id,
        cluster_id=storage.cluster_id,
        header=header,
        membership=applier.membership,
        peers=peers,
        release=release,
        guard=guard,
        replication=replication,
        incoming=incoming,
    )


def _build_requests(
    host: HostEnvironment,
    storage: MemberStorage,
    lifecycle: Lifecycle,
    state: MemberState,
    wal: MemberWAL,
    cluster: ClusterParts,
) -> RequestParts:
    config, reactor, metrics, applier, node = host.config, host.reactor, host.metrics, state.applier, wal.node
    election_s = config.election_timeout_ms / 1000
    timeout_s = _REQUEST_TIMEOUT_S + 2 * election_s
    started_ms = int(host.wall_s() * 1000)
    ids = RequestIds(cluster.member_id, started_ms)
    waiters = RequestWaiters(timeout_s)
    database_limit = SizeLimit(Capabilities.of(storage.backend).size_refusal, reactor)
    database_limit.warn_if_below(config.max_request_bytes)
    proposals = ProposalQueue(
        node=node,
        peers=cluster.peers,
        membership=applier.membership,
        waiters=waiters,
        new_id=ids.next,
        clock=reactor,
        timeout_s=timeout_s,
        election_s=election_s,
        limit_bytes=config.max_request_bytes,
        database_limit=database_limit,
        metrics=metrics,
        wake=lifecycle.wake,
        v2_refusal=cluster.guard.refusal,
        can_bind=cluster.replication.leader_has_bound_proposals,
        time_field=state.cluster_clock.field,
    )
    write_queues = WriteQueues(
        contention=host.slicer.contention,
        waiters=waiters,
        is_backlog_high=state.database.is_backlog_high,
        is_far_behind=lambda: is_far_behind(wal.node.log, state.applier),
        applied_index=lambda: state.applier.applied_index,
        clock=reactor,
        timeout_s=timeout_s,
        memory=host.memory,
    )
    reads = ReadIndexQueue(
        reactor,
        timeout_s,
        ids.next,
        lifecycle,
        wal.writer.ownership,
        cluster.replication.leader_has_fast_reads,
        lambda: node.leader == cluster.member_id and node.early_commit > node.commit,
    )
    proposer = Proposer(
        proposals=proposals,
        write_queues=write_queues,
        raft_log=node.log,
        applier=applier,
        sweeper=state.sweeper,
        writer=wal.writer,
        lifecycle=lifecycle,
        reads=reads,
        may_be_ahead=cluster.replication.may_be_ahead_of_leader,
    )

    def propose_revocation(request: InternalRaftRequest) -> Deferred[bytes]:
        """Propose a lease request of the leader. The request needs no permission for the lease's keys."""
        request.MergeFromString(header_of(applier.auth.member))
        return proposer.propose_request(request, leading=True)

    leases = LeaseClock(
        lessor=applier.lessor,
        propose=propose_revocation,
        reactor=reactor,
        now_s=host.monotonic_s,
        extension_s=election_s,
        ttls=metrics.lease_ttl,
        checkpoints=config.enable_lease_checkpoint,
        halt=lifecycle.halt,
        slicer=host.slicer,
        ownership=wal.writer.ownership,
        is_wal_unavailable=lambda: wal.writer.unavailable,
    )
    encoder = ResponseEncoder(cluster.header, config.max_request_bytes + GRPC_OVERHEAD_BYTES)
    hub = WatchHub(
        store=applier.store,
        delivery=EventDelivery(encoder, lambda: node.term, host.slicer, lifecycle.halt, host.memory),
        database=state.database,
        reactor=reactor,
        random=Random(cluster.member_id ^ started_ms),
        new_recent=lambda: RecentChanges(
            max_bytes=config.memory.scaled(RECENT_BYTES),
            pending_bytes=config.memory.scaled(PENDING_BYTES),
            revision_bytes=config.memory.margin_bytes // 2 if config.memory.hard else 0,
        ),
        progress_interval_s=config.watch_progress_interval_s,
    )
    alarm = InternalRaftRequest(
        alarm=AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=cluster.member_id, alarm=NOSPACE)
    )
    quota = DatabaseQuota(
        limit_bytes=config.quota_backend_bytes,
        measure=state.database.measure,
        backlog_bytes=lambda: state.database.backlog_bytes,
        exempt_bytes=lambda: state.applier.v2.hub.history.database_bytes,
        # A full replica only refuses the writes of its own clients; an alarm would stop those of the whole cluster.
        raise_alarm=lambda: succeed(b"") if config.replica else proposer.propose_request(alarm),
        clock=reactor,
        alarms=applier.alarms,
    )
    apply_wait = ApplyWait(applier, reactor, timeout_s)
    read_memory = ReadMemory(reactor, host.memory)
    return RequestParts(
        ids, timeout_s, waiters, proposals, proposer, reads, apply_wait, hub, leases, quota, read_memory
    )
