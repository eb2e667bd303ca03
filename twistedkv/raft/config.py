"""The settings of a Raft node."""

from dataclasses import dataclass
from random import Random

from twistedkv.raft.log import NO_LIMIT


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Constant settings of one node. Defaults are etcd's (server/etcdserver/bootstrap.go, server/embed/config.go)."""

    id: int  # The member ID, which must not be 0.
    random: Random  # The source of the random election timeouts (Raft §5.2).
    # The election timeout is a random number of ticks between this value and twice this value.
    election_ticks: int = 10
    heartbeat_ticks: int = 1  # The heartbeat interval, which must be less than election_ticks.
    # The limit on the size of the entries in one append. A single entry may be larger.
    max_size_per_message_bytes: int = 1024 * 1024
    max_inflight: int = 512  # The maximum number of unacknowledged appends per member.
    # The limit on the total payload of a member's unacknowledged appends. The last append may exceed it.
    max_inflight_bytes: int = NO_LIMIT
    # The limit on the payload of the proposals that are not yet committed and applied.
    max_uncommitted_bytes: int = NO_LIMIT
    pre_vote: bool = True  # Raft thesis §9.6
    check_quorum: bool = True  # Whether a leader that hears from no quorum steps down (Raft thesis §6.2).
    # Whether a follower acknowledges an append that only carries a new commit index, as etcd does. The leader learns
    # nothing from it unless an earlier answer was lost, and then it finds out with the next heartbeat.
    answers_commits: bool = True
    # Whether the only member of a cluster commits its proposals at once, unlike in etcd. The driver still applies them
    # after it has written them, but gets both in one Ready.
    commits_alone: bool = False
    # Whether a learner forgets a leader that is silent for an election timeout, as a voter does when it campaigns.
    # etcd's learners do not, so they cannot tell their clients that they are cut off.
    forgets_leader: bool = False
    # A leader is busy if it has this many batches of proposals, or of reads, in a heartbeat interval. Unlike in etcd, a
    # busy leader holds back the messages that no client waits for. See :mod:`twistedkv.raft.leading.deferral`.
    busy_rounds: int = NO_LIMIT
    # The maximum number of entries that a busy leader holds back from one member. The driver must keep this many
    # applied entries in the log, or that member would need a snapshot.
    max_deferred_entries: int = NO_LIMIT
    # A limit on the memory of unapplied entries, if it must be below :data:`twistedkv.raft.state.MAX_BACKLOG_BYTES`.
    max_backlog_bytes: int = NO_LIMIT

    def __post_init__(self) -> None:
        if self.id == 0:
            raise ValueError("node id must not be 0")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError("heartbeat_ticks must be at least 1 and less than election_ticks")
        if self.max_inflight < 1:
            raise ValueError("max_inflight must be at least 1")
        if self.max_inflight_bytes < max(self.max_size_per_message_bytes, 1):
            raise ValueError("max_inflight_bytes must be at least max_size_per_message_bytes")
