"""The parts of a member, grouped as :mod:`twistedkv.server.builder` creates them."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from twisted.internet.interfaces import IReactorTime

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.config.options import Config
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.leaseclock import LeaseClock
from twistedkv.server.core.proposals import ProposalQueue, Proposer
from twistedkv.server.core.readmemory import ReadMemory
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.core.replication import Replicator
from twistedkv.server.ids import RequestIds
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.persistence.walcompaction import WALCompactor
from twistedkv.server.persistence.walwriter import WALWriter
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.snapshot.receiver import IncomingSnapshots
from twistedkv.server.versions.reported import ReportedRelease
from twistedkv.server.versions.v2guard import V2Guard
from twistedkv.server.waiters import ApplyWait, RequestWaiters
from twistedkv.server.watch.hub import WatchHub
from twistedkv.state.cluster.members import Membership


@dataclass(frozen=True, slots=True)
class HostEnvironment:
    """The environment of a member: clocks, threads and network. Tests and simulations provide their own."""

    config: Config
    reactor: IReactorTime
    write_batch: WriteBatch  # A context manager around the answers of one batch, so that each connection writes once.
    metrics: Metrics
    worker: StorageWorker  # The thread that owns the database.
    wal_worker: StorageWorker  # The thread that writes the WAL.
    # This returns the transport to the other members, which calls the receiver.
    connect: Callable[[PeerReceiver], PeerTransport]
    # This is called once, after the member has stopped because of an error.
    on_failure: Callable[[BaseException], None]
    monotonic_s: Callable[[], float]  # The clock for leases.
    wall_s: Callable[[], float]  # The time of day in seconds since 1970.
    slicer: Slicer  # This runs large work in slices.
    random: Random  # This is for IDs, and never for keys or tokens.
    memory: MemoryAccount


@dataclass(frozen=True, slots=True)
class WALAtStart:
    """The WAL as the last process has left it."""

    last_index: int
    commit: int
    written_s: float  # When it was last written, in Unix time; 0 if that is unknown.


@dataclass(frozen=True, slots=True)
class MemberWAL:
    """The Raft node, and its WAL."""

    node: RaftNode
    writer: WALWriter
    compactor: WALCompactor
    at_start: WALAtStart


@dataclass(frozen=True, slots=True)
class ClusterParts:
    """This member's identity, and its connections to the other members."""

    member_id: int
    cluster_id: int
    header: HeaderEncoder
    membership: Membership  # The members as of the last applied entry.
    peers: PeerTransport
    release: ReportedRelease
    guard: V2Guard
    replication: Replicator
    incoming: IncomingSnapshots

    def other_ids(self) -> list[int]:
        """The ids of the other members whose versions and hashes count, ascending.

        Replicas are left out, so that one that is down or corrupt neither holds up a decision nor causes an alarm.
        """
        return [peer.id for peer in self.membership.listed() if peer.id != self.member_id and not peer.is_replica]

    def others_may_compare_hashes(self) -> bool:
        """Whether another member may ask for the hash of a compaction, because it has not said that it will not."""
        known = self.release.others.known()
        return not all(member_id in known and known[member_id].ignores_hashes for member_id in self.other_ids())


@dataclass(frozen=True, slots=True)
class RequestParts:
    """The parts that process client requests."""

    ids: RequestIds
    timeout_s: float  # The timeout of each request.
    waiters: RequestWaiters  # The callers of proposed requests.
    proposals: ProposalQueue
    proposer: Proposer
    reads: ReadIndexQueue
    apply_wait: ApplyWait
    hub: WatchHub
    leases: LeaseClock
    quota: DatabaseQuota
    read_memory: ReadMemory
