"""The cluster version and the feature level: the lowest of all members, which the leader determines by asking them.

The cluster version decides which features the members use and which versions may join. It rises when the last old
member is upgraded. It falls only at the beginning of a downgrade, because members of the target version refuse to start
until then. When all members run the target version, the leader ends the downgrade.

The version of a cluster without members of etcd does not rise by itself, so that members of any version can join.
Nor does it rise while a new member has not started: that may wait for the deletion of v2 keys, and be removed again.
Replicas are not asked, so the cluster does not wait for them.

The feature level is for members of twistedkv what the cluster version is for those of etcd; see
:mod:`twistedkv.state.cluster.levels`. It never falls.

Source: etcd 3.7 ``server/etcdserver/version/monitor.go``.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Final

from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import KVError, UnsupportedDowngradeError
from twistedkv.pb.membership_pb2 import ClusterVersionSetRequest, DowngradeInfoSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.protocols.peer.identity import VERSION_PATH
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.bootstrap.plan import VersionResponse, parse_versions
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.parts import ClusterParts
from twistedkv.server.peersite import ask_others
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import header_of
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import AUTOMATIC_LEVEL, FIRST_LEVEL, OWN_LEVEL, level_entry
from twistedkv.state.cluster.versions import MIN_CLUSTER_VERSION, NEW_CLUSTER_VERSION, SERVER_VERSION, major_minor

INTERVAL_S: Final = 5.0  # etcd server.go, monitorVersionInterval; embed/config.go, DefaultDowngradeCheckTime

_END_OF_DOWNGRADE: Final = InternalRaftRequest(downgrade_info_set=DowngradeInfoSetRequest(enabled=False))
_SERIES_BYTES: Final = 8
_NEW: Final = major_minor(NEW_CLUSTER_VERSION) or (3, 5)

_log = Logger()


@dataclass(kw_only=True, eq=False)
class ClusterVersion(PeriodicTask):
    """Updates the cluster version while this member is the leader."""

    # The task keeps the applier, not its version or downgrade, because entries and snapshots replace those.
    applier: Applier
    cluster: ClusterParts
    node: RaftNode
    observe_leader: Callable[[Callable[[], None]], Callable[[], None]]  # See MemberEvents.observe_leader.
    proposer: Proposer
    reads: ReadIndexQueue
    clock: IReactorTime
    random: Random

    expected_errors = (KVError,)

    def __post_init__(self) -> None:
        super().__init__(self.clock, INTERVAL_S)
        self._levels: dict[int, int] = {}  # The last known feature level of each member.
        self._level_term = 0  # The last term in which this member has proposed the feature level.
        self._warned: dict[int, str] = {}  # The version that was last warned about, by member.

    def startService(self) -> None:
        """Start checking periodically, and whenever this member becomes the leader."""
        self._stop_observing = self.observe_leader(self._leader_changed)
        super().startService()
        self._leader_changed()

    def stopService(self) -> None:
        if self.running:
            self._stop_observing()
        super().stopService()

    def report(self, error: BaseException) -> None:
        _log.warn("cannot determine the cluster version: {error!r}", error=error)

    def _leader_changed(self) -> None:
        """Check as soon as a new leader has applied everything that its predecessors committed."""
        if self.node.role is Role.LEADER:
            readable = self.reads.until_readable()
            # After a failure, the periodic check retries.
            readable.addCallbacks(lambda _: self.check_now(), lambda _: None)

    async def check(self) -> None:
        """If this member leads, ask all members for their versions, and update the cluster version."""
        if self.node.role is not Role.LEADER:
            return
        cluster, node, term = self.cluster, self.node, self.node.term
        versions: dict[int, VersionResponse | None] = dict.fromkeys(cluster.other_ids())
        current = self.applier.cluster_version or "not_decided"
        versions[cluster.member_id] = VersionResponse(cluster.release.server, current, OWN_LEVEL)
        versions |= await ask_others(cluster, VERSION_PATH, _decode)
        if node.role is not Role.LEADER or node.term != term or cluster.other_ids() - versions.keys():
            return  # Another member may lead now, or a new one may be older.
        self._warn_of_newer(versions)
        current, downgrade = self.applier.cluster_version, self.applier.downgrade
        wanted = decide(current, versions, downgrade)
        have_started = all(member.name for member in cluster.membership.members.values())
        if wanted and (have_started or downgrade.enabled or not current):
            _log.info(
                "changing the cluster version from {current} to {wanted}", wanted=wanted, current=current or "none"
            )
            change = InternalRaftRequest(cluster_version_set=ClusterVersionSetRequest(ver=wanted))
            await self.proposer.propose_request(change, leading=True)
        elif is_over(downgrade, versions):
            _log.info("the cluster was downgraded to {target}", target=downgrade.target)
            await self.proposer.propose_request(_END_OF_DOWNGRADE, leading=True)
        await self._raise_level(self._common_level(versions))

    async def _raise_level(self, level: int) -> None:
        """Raise the feature level.

        Each leader repeats the current level once, for members that have joined under a leader of etcd, whose snapshot
        may have lacked the level.
        """
        applier, term = self.applier, self.node.term
        if level > applier.feature_level:
            _log.info("raising the feature level to {wanted}", wanted=level)
        elif applier.feature_level == FIRST_LEVEL or self._level_term == term:
            return
        await propose_level(applier, self.proposer, level, random=self.random, leading=True)
        self._level_term = term

    def _common_level(self, versions: Mapping[int, VersionResponse | None]) -> int:
        """The highest feature level of all members. For a member that does not answer, its last known level."""
        self._levels = {
            member_id: self._levels.get(member_id, FIRST_LEVEL) if reported is None else reported.feature_level
            for member_id, reported in versions.items()
        }
        return min(AUTOMATIC_LEVEL, *self._levels.values())

    def _warn_of_newer(self, versions: Mapping[int, VersionResponse | None]) -> None:
        ours = major_minor(SERVER_VERSION)
        for member_id, reported in versions.items():
            if reported is None or self._warned.get(member_id) == reported.server:
                continue
            theirs = major_minor(reported.server)
            if theirs and ours and theirs > ours:
                self._warned[member_id] = reported.server
                _log.warn(
                    "member {peer:x} runs version {version}, which is newer than this release supports",
                    peer=member_id,
                    version=reported.server,
                )


@dataclass(kw_only=True, eq=False)
class DowngradeGuard(PeriodicTask):
    """Ends a downgrade that only members of etcd support. Every member does this, because etcd may lead.

    Otherwise members of etcd 3.5 stop when a leader that runs etcd 3.6 lowers the version, or fail to restart.
    """

    applier: Applier
    proposer: Proposer
    reads: ReadIndexQueue
    clock: IReactorTime

    expected_errors = (KVError, TimeoutError)

    def __post_init__(self) -> None:
        super().__init__(self.clock, INTERVAL_S)

    def startService(self) -> None:
        """Check now, periodically, and as soon as a downgrade begins."""
        self._stop_observing = self.applier.observe_downgrade(self.check_now)
        super().startService()
        self.check_now()

    def stopService(self) -> None:
        if self.running:
            self._stop_observing()
        super().stopService()

    async def check(self) -> None:
        if self.applier.downgrade.is_unsupported:
            # The downgrade may have ended long ago, in an entry that is not applied yet.
            await self.reads.until_readable()
        while self.applier.downgrade.is_unsupported:  # Another downgrade may begin right after the end.
            target = self.applier.downgrade.target
            _log.warn("ending the downgrade to {target}: {why}", target=target, why=UnsupportedDowngradeError.text)
            # A proposal that the leader has lost must not hold up the next check until the request times out.
            await self.proposer.propose_request(_END_OF_DOWNGRADE).addTimeout(INTERVAL_S / 2, self.clock)

    def report(self, error: BaseException) -> None:
        _log.warn("cannot end the downgrade: {error!r}", error=error)


async def propose_level(
    applier: Applier,
    proposer: Proposer,
    level: int = FIRST_LEVEL,
    *,
    random: Random,
    leading: bool = False,
    new_series: bool = False,
) -> None:
    """Propose the feature level, which is at least ``level``, and the series.

    Args:
        random: the source of the ID of a new series.
        leading: see :meth:`Proposer.propose`.
        new_series: begin a new series even if the cluster has one.
    """
    series = applier.series
    if new_series or not series:
        series = random.randbytes(_SERIES_BYTES).hex()
    request = level_entry(max(level, applier.feature_level), series)
    request.MergeFromString(header_of(applier.auth.member))
    await proposer.propose_request(request, leading=leading)


def decide(current: str, versions: Mapping[int, VersionResponse | None], downgrade: Downgrade) -> str:
    """The new cluster version; empty if it should not change.

    Args:
        current: the current version, empty if there is none yet.
        versions: the answer of each member; None if it did not answer.
        downgrade: the current downgrade.
    """
    reported = [answer and major_minor(answer.server) for answer in versions.values()]
    known = [version for version in reported if version]
    if not known or len(known) < len(reported):
        return "" if current else MIN_CLUSTER_VERSION  # Every member supports the minimum version.
    has_etcd = any(answer is not None and answer.feature_level == FIRST_LEVEL for answer in versions.values())
    lowest = min(known) if has_etcd else min(*known, _NEW)
    wanted = f"{lowest[0]}.{lowest[1]}.0"
    if not current:
        return wanted
    now = major_minor(current)
    if now is None:
        return ""
    if downgrade.enabled:
        target = major_minor(downgrade.target)
        is_possible = target == (now[0], now[1] - 1) and target <= min(known) and not downgrade.is_unsupported
        return downgrade.target if is_possible else ""
    return wanted if lowest[0] == now[0] and lowest > now else ""


def is_over(downgrade: Downgrade, versions: Mapping[int, VersionResponse | None]) -> bool:
    """Whether a downgrade is in progress and all members run its target version."""
    target = major_minor(downgrade.target)
    return downgrade.enabled and all(
        answer is not None and major_minor(answer.server) == target for answer in versions.values()
    )


def _decode(reply: PeerReply) -> VersionResponse:
    """Decode another member's answer.

    Raises:
        ValueError: it is invalid.
    """
    if reply.status != 200:
        raise ValueError(f"status {reply.status} {reply.text}")
    versions = parse_versions(reply.body)
    if major_minor(versions.server) is None:
        raise ValueError(f"invalid version {versions.server}")
    return versions
