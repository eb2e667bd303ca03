"""Gives the background tasks, and the handlers for requests from other members, the parts that they need."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred, succeed

from twistedkv.config.options import CompactionMode
from twistedkv.protocols.peer.identity import LEASES_INTERNAL_PATH, LEASES_PATH
from twistedkv.server.lease.peerapi import LeaseSite
from twistedkv.server.lease.primary import PrimaryLessor
from twistedkv.server.member import Member
from twistedkv.server.membership.peerapi import ClusterSite
from twistedkv.server.membership.reconfiguration import PROMOTE_PATH, Reconfiguration
from twistedkv.server.peersite import PeerSite
from twistedkv.server.tasks.autocompaction import PeriodicCompaction, RevisionCompaction
from twistedkv.server.tasks.clusterversion import ClusterVersion, DowngradeGuard
from twistedkv.server.tasks.corruption import HASHKV_PATH, CompactionHashCheck, CorruptionCheck, answer_hash, hash_at
from twistedkv.server.tasks.publish import publish
from twistedkv.server.tasks.scrub import Scrub
from twistedkv.server.tasks.v2expiry import V2Expiry
from twistedkv.waiting.periodic import PeriodicTask


class BackgroundTasks(MultiService):
    """The periodic tasks of a member, as named services. Start them after the member. Most only act on the leader.

    There is a child named ``auto-compaction`` only if the options enable automatic compaction.
    """

    def __init__(self, member: Member) -> None:
        super().__init__()
        config, clock, cluster, node = member.config, member.reactor, member.cluster, member.wal.node
        state, proposer, reads = member.state, member.requests.proposer, member.requests.reads
        applier = state.applier
        self._publish = partial(
            publish, config=config, cluster=cluster, node=node, reads=reads, proposer=proposer, life=member.life
        )
        self._publishing: Deferred[None] = succeed(None)
        self._checks_initially = config.initial_corrupt_check
        version = ClusterVersion(
            applier=applier,
            cluster=cluster,
            node=node,
            observe_leader=member.reactions.observe_leader,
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
            tree=applier.v2,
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
        self._add("scrub", Scrub(state.database, clock))
        retention = config.auto_compaction_retention
        if retention:
            kind = RevisionCompaction if config.auto_compaction_mode is CompactionMode.REVISION else PeriodicCompaction
            compaction = kind(retention=retention, store=applier.store, node=node, proposer=proposer, clock=clock)
            self._add("auto-compaction", compaction)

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
        if self._checks_initially:
            await self._check.check_initially()

    def stopService(self) -> Deferred[Any]:
        """Stop the periodic tasks and cancel :meth:`become_ready`, without waiting. May be called twice."""
        self._publishing.cancel()
        stopped: Deferred[Any] = super().stopService()
        return stopped


def peer_site(member: Member, reconfiguration: Reconfiguration) -> PeerSite:
    """Create the handlers for requests from other members."""
    site, cluster_id = PeerSite(), member.cluster.cluster_id
    cluster = ClusterSite(
        reconfiguration=reconfiguration,
        applier=member.state.applier,
        reads=member.requests.reads,
        cluster_id=cluster_id,
    )
    leases = LeaseSite(PrimaryLessor(member), member.reactor, member.host.slicer)
    site.add("POST", PROMOTE_PATH, cluster.promote)
    site.add("GET", "/downgrade/enabled", cluster.downgrade_enabled)
    site.add("POST", LEASES_PATH, leases.renew)
    site.add("POST", LEASES_INTERNAL_PATH, leases.time_to_live)
    site.add("GET", HASHKV_PATH, partial(answer_hash, own_hash=partial(hash_at, member), cluster_id=cluster_id))
    return site
