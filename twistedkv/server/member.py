"""A running member, for its services, background tasks and the process.

:mod:`twistedkv.server.builder` builds it and shows how its parts are connected. They all run on the reactor's thread,
which owns the Raft node and the replicated state. Two more threads make the blocking calls: one for the WAL, one for
the database.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.config.memoryaccount import DATA
from twistedkv.raft.messages import Role
from twistedkv.server.core.events import MemberEvents
from twistedkv.server.core.installer import SnapshotInstaller
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.raftdriver import RaftDriver
from twistedkv.server.leadership.monitor import LeaderMonitor
from twistedkv.server.lease.builder import LeaseParts
from twistedkv.server.parts import ClusterParts, HostEnvironment, MemberWAL, RequestParts
from twistedkv.server.persistence.database import MemberState

_LEASE_ROW_BYTES: Final = 350  # The memory of a lease's row while all rows are read.


@dataclass(eq=False)
class Member:
    """One running member of the cluster: its parts, its life cycle, and its role in the cluster."""

    host: HostEnvironment
    lifecycle: Lifecycle
    state: MemberState
    wal: MemberWAL
    cluster: ClusterParts
    requests: RequestParts
    events: MemberEvents
    raft_driver: RaftDriver
    installer: SnapshotInstaller
    leases: LeaseParts
    leadership: LeaderMonitor

    def __post_init__(self) -> None:
        self.config = self.host.config
        self.reactor = self.host.reactor
        self.metrics = self.host.metrics
        self.leader_changes = self.events.leader_changes
        self.watchdog = self.raft_driver.watchdog
        self.fitting_bytes = self.host.memory.room_bytes  # The most data that fit by measurement; see MemoryCheck.

    # --- life cycle --------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the Raft clock and connect to the other members. A sole voter becomes leader at once."""
        self.cluster.incoming.start()
        self.cluster.replication.start()
        self.wal.writer.start()
        self.raft_driver.start(self.config.heartbeat_interval_ms / 1000)
        self.events.start()
        self.wal.compactor.trim(self.state.applier.applied_index)
        self.requests.quota.start()
        self.lifecycle.wake()
        self.state.sweeper.sweep()
        self.requests.leases.start()

    async def stop(self) -> None:
        """Refuse new requests, write all applied changes to the database, and close it and the WAL.

        Returns when both threads are idle. The caller then stops them.
        """
        if not self.lifecycle.stopped:
            self.lifecycle.end()
            await self.state.database.stop()
            await self.wal.writer.stop()

    @property
    def stopped(self) -> bool:
        """Whether the member has stopped."""
        return self.lifecycle.stopped

    # --- role in the cluster -----------------------------------------------------------------------

    @property
    def leader(self) -> int:
        """The id of the leader, 0 if none is known."""
        return self.wal.node.leader

    @property
    def has_usable_leader(self) -> bool:
        """Whether a leader is known or expected, and this member keeps up with it, so that its watches miss no changes.

        A leader that is stuck only remains the leader while no other member could serve its clients better.
        """
        return self.can_renew_leases and (self.is_leader or not self.watchdog.is_stuck)

    @property
    def can_renew_leases(self) -> bool:
        """Whether a leader is known or expected, and no other process may have taken over the WAL.

        Renewals do not need this member's disk. A leader is expected during a fast failover, and requests wait for it.
        """
        return (self.leader != 0 or self.wal.node.is_failing_over) and not self.wal.writer.unavailable

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader."""
        return self.wal.node.role is Role.LEADER

    @property
    def is_learner(self) -> bool:
        """Whether this member is a learner, which has no vote."""
        me = self.cluster.membership.members.get(self.cluster.member_id)
        return me is not None and me.is_learner

    @property
    def is_plain_learner(self) -> bool:
        """Whether this member is a learner that refuses most requests, unlike a replica."""
        return self.is_learner and not self.config.replica

    def data_memory(self, *, is_joined: bool = False) -> tuple[int, int]:
        """The memory that keys, v2 nodes, leases and users need, and their room. At that, the member is full.

        Args:
            is_joined: assume that the cluster has several voters.
        """
        memory, applier = self.host.memory, self.state.applier
        # A start or a snapshot reads all but the keys from the database at once. A snapshot also decodes the v2 nodes.
        copied_bytes = 2 * applier.v2.memory_bytes + applier.auth.memory_bytes + _LEASE_ROW_BYTES * len(applier.lessor)
        is_alone = len(self.wal.node.configuration.voters) <= 1 and not is_joined
        if not is_alone:
            copied_bytes //= 2  # The room is halved for the second copy of the data, which has no copies of its own.
        room_bytes = min(memory.data_room_bytes(is_alone=is_alone), self.fitting_bytes)
        return memory.used_bytes(*DATA) + copied_bytes, room_bytes

    def until_leader(self, condition: Callable[[int], bool]) -> Deferred[int]:
        """Fires with the leader's id, or 0, as soon as it meets ``condition``. May be cancelled."""

        def check() -> None:
            if not found.called and condition(self.leader):
                found.callback(self.leader)

        def ended(result: int | Failure) -> int | Failure:
            stop_observing()
            return result

        stop_observing = self.events.observe_leader(check)
        found: Deferred[int] = Deferred()
        found.addBoth(ended)
        check()
        return found
