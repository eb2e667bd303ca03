"""The settings of a Raft node."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from twistedkv.raft.log import NO_LIMIT


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Constant settings of one node. Defaults are etcd's (server/etcdserver/bootstrap.go, server/embed/config.go)."""

    id: int  # not 0
    random: Random  # for random election timeouts (Raft §5.2)
    election_ticks: int = 10  # the election timeout is a random number of ticks from one to two times this
    heartbeat_ticks: int = 1  # less than election_ticks
    max_size_per_message_bytes: int = 1024 * 1024  # of entries in one append; a single entry may be larger
    max_inflight: int = 512  # unacknowledged appends per member
    max_inflight_bytes: int = NO_LIMIT  # their total payload; the last one may exceed it
    max_uncommitted_bytes: int = NO_LIMIT  # payload of proposals that are not yet committed and applied
    pre_vote: bool = True  # Raft thesis §9.6
    check_quorum: bool = True  # Raft thesis §6.2: a leader that hears from no quorum steps down
    # Whether a follower acknowledges an append that only carries a new commit index, as etcd does. The leader learns
    # nothing from it unless an earlier answer was lost, and then it finds out with the next heartbeat.
    answers_commits: bool = True
    # Whether the only member of a cluster commits its proposals at once, unlike in etcd. The driver still applies them
    # after it has written them, but gets both in one Ready.
    commits_alone: bool = False
    # Whether a learner forgets a leader that is silent for an election timeout, as a voter does when it campaigns.
    # etcd's learners do not, so they cannot tell their clients that they are cut off.
    forgets_leader: bool = False
    # With this many batches of proposals, or of reads, in a heartbeat interval, a leader holds back the messages that
    # no client waits for, unlike in etcd. See :mod:`twistedkv.raft.leading.deferral`.
    busy_rounds: int = NO_LIMIT
    # For one member. The driver must keep this many applied entries in the log, or that member would need a snapshot.
    max_deferred_entries: int = NO_LIMIT

    def __post_init__(self) -> None:
        if self.id == 0:
            raise ValueError("node id must not be 0")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError("heartbeat_ticks must be at least 1 and less than election_ticks")
        if self.max_inflight < 1:
            raise ValueError("max_inflight must be at least 1")
        if self.max_inflight_bytes < max(self.max_size_per_message_bytes, 1):
            raise ValueError("max_inflight_bytes must be at least max_size_per_message_bytes")
