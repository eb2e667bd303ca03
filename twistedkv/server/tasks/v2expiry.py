"""Expires keys of the v2 API while this member is the leader.

The member that receives a request computes the key's expiration time from its wall clock. When the leader's clock
reaches that time, the leader proposes a log entry with the current time, and all members delete the expired keys when
they apply it. Expiration times are absolute, so they do not change with the leader.

Other entries wait while one is applied. So if many keys have expired, the leader proposes earlier times, one after the
other, each of which expires one slice of them.

Source: etcd ``server/etcdserver/server.go`` (sync), which proposes the time twice a second while any key has a TTL.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import KVError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.waiters import DeferredWaiter
from twistedkv.state.v2.tree import V2Store

# etcd checks every 0.5 s; keys must be deleted within 1 s of their expiration, on a busy machine too.
INTERVAL_S: Final = 0.25

_log = Logger()


@dataclass(kw_only=True, eq=False)
class V2Expiry(PeriodicTask):
    """Proposes the current time when a v2 key has expired, which deletes the key."""

    v2_store: V2Store
    node: RaftNode
    proposer: Proposer
    clock: IReactorTime
    wall_s: Callable[[], float]
    size: SliceSize

    expected_errors = (KVError,)

    def __post_init__(self) -> None:
        super().__init__(self.clock, INTERVAL_S)

    async def check(self) -> None:
        """Propose times, one after the other, until the keys that have expired are deleted."""
        while self.node.role is Role.LEADER:
            first_end_ns = self.v2_store.first_end_ns
            now_ns = int(self.wall_s() * 1e9)
            if first_end_ns is None or now_ns < first_end_ns:
                return
            until_ns = self.v2_store.limit_expiry(self.size.items, now_ns)
            await self._propose_time(until_ns)
            if until_ns >= now_ns:  # Keys that have expired meanwhile wait, and then share one entry.
                return

    def report(self, error: BaseException) -> None:
        _log.info("cannot expire keys of the v2 API: {error}", error=error)

    def _propose_time(self, time_ns: int) -> Deferred[None]:
        waiter = DeferredWaiter[None]()
        request = Request(Method="SYNC", Time=time_ns)
        self.proposer.propose_v2(request.SerializeToString(), waiter, leading=True)
        return waiter.deferred
