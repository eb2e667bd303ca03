"""Expires keys of the v2 API while this member is the leader.

The member that receives a request computes the key's expiration time from its wall clock. When the leader's clock
reaches that time, the leader proposes a log entry with the current time, and all members delete the expired keys when
they apply it. Expiration times are absolute, so they do not change with the leader.

Other entries wait while one is applied. So if many keys have expired, the leader proposes earlier times, one after the
other, each of which expires one slice of them.

Source: etcd ``server/etcdserver/server.go`` (sync), which proposes the time twice a second while any key has a TTL.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.proposals import Proposer
from twistedkv.slices import SliceSize
from twistedkv.state.v2.tree import V2Store
from twistedkv.waiting.periodic import PeriodicTask
from twistedkv.waiting.repeatederror import RepeatedError

# etcd checks every 0.5 s; keys must be deleted within 1 s of their expiration, on a busy machine too.
INTERVAL_S: Final = 0.25

_log = Logger()


@dataclass(kw_only=True, eq=False)
class V2Expiry(PeriodicTask):
    """Proposes the current time when a key has expired."""

    tree: V2Store
    node: RaftNode
    proposer: Proposer
    clock: IReactorTime
    wall_s: Callable[[], float]
    size: SliceSize

    def __post_init__(self) -> None:
        super().__init__(self.clock, INTERVAL_S)
        self._proposed = False  # a proposal is not applied yet
        self._has_more = False  # it leaves expired keys for the next proposal
        self._proposal_failure = RepeatedError()

    def check(self) -> None:
        """Propose the time if a key has expired since the last proposal."""
        end_ns = self.tree.first_end_ns
        if end_ns is None or self._proposed or self.node.role is not Role.LEADER:
            return
        now_ns = int(self.wall_s() * 1e9)
        if now_ns >= end_ns:
            self._proposed = True
            until_ns = self.tree.limit_expiry(self.size.items, now_ns)
            self._has_more = until_ns < now_ns
            request = Request(Method="SYNC", Time=until_ns)
            self.proposer.propose_v2(request.SerializeToString(), self, leading=True)

    # --- the answer; see Waiter --------------------------------------------------------------------------

    def reply(self, _: None) -> None:
        """The proposal was applied."""
        self._proposed = False
        self._proposal_failure.clear()
        if self._has_more and self.running:
            self.check()

    def fail(self, error: BaseException) -> None:
        """The proposal has probably failed. The next check repeats it."""
        self._proposed = False
        if self._proposal_failure.is_new(error):
            _log.info("cannot expire keys of the v2 API: {error}", error=error)
