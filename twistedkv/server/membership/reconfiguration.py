"""Membership changes requested by clients: checks them, proposes them, and forwards promotions to the leader.

The strict check refuses a change that could leave the cluster without a quorum, judging by this member's current
connections. Invalid changes are refused later, when the log entry is applied, by all members alike; see
:mod:`twistedkv.state.cluster.members`. Only the leader knows the progress of a learner, so other members forward
promotions to it over the peer port.

Sources: etcd ``server/etcdserver/server.go`` (AddMember and what follows), ``server/etcdserver/util.go``,
``server/etcdserver/cluster_util.go`` (promoteMemberHTTP), ``client/pkg/types/urls.go``.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.config.memory import mib_text
from twistedkv.config.urls import parse_url
from twistedkv.errors import (
    Code,
    InvalidMemberURLsError,
    KVError,
    LearnerNotReadyError,
    MemberNotFoundError,
    NoLeaderError,
    NotLeaderError,
    NotLearnerError,
    ReplicaPromotionError,
    RequestTimeoutError,
    RPCError,
    TooManyLearnersError,
    UnhealthyError,
)
from twistedkv.pb.raft_pb2 import (
    ConfChange,
    ConfChangeAddLearnerNode,
    ConfChangeAddNode,
    ConfChangeRemoveNode,
    ConfChangeType,
    ConfChangeUpdateNode,
)
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.protocols.sockets.reasons import connection_reason
from twistedkv.raft.messages import Role
from twistedkv.server.bootstrap.plan import parse_members
from twistedkv.server.member import Member
from twistedkv.state.cluster.members import MemberInfo, promotion
from twistedkv.state.cluster.members import member_id as make_member_id

PROMOTE_PATH: Final = "/members/promote/"  # This path is on the peer port, and is followed by the decimal id.
# A member is healthy if it has been connected for this long (etcd server.go, HealthInterval).
HEALTH_INTERVAL_S: Final = 5.0
READY_SHARE: Final = 0.9  # The share of the leader's log that a learner must have (etcd server.go, readyPercent).
RETRY_S: Final = 0.1  # The pause between attempts to reach the leader. etcd does not pause.

# gRPC clients do not see these texts (etcd api/membership/errors.go).
NOT_FOUND_TEXT: Final = "membership: ID not found"
_REMOVED_TEXT: Final = "membership: ID removed"
NOT_LEARNER_TEXT: Final = "membership: can only promote a learner member"
# etcd and earlier releases repeat a promotion until they find a text that they know in the answer.
_REPLICA_TEXT: Final = f"{NOT_LEARNER_TEXT} that is not a replica"

_log = Logger()


class AddedMember(NamedTuple):
    """A new member, and all members including it."""

    member: MemberInfo
    members: Sequence[MemberInfo]


class Reconfiguration:
    """Adds, removes, updates and promotes members. Each coroutine returns the members after the change.

    All of them raise a KVError if the change is refused, and RequestTimeoutError if this member does not apply it in
    time. After a timeout, the change may still be applied later.

    Args:
        wall_s: the time of day in seconds since 1970; part of the ids of new members.
    """

    def __init__(self, member: Member, wall_s: Callable[[], float]) -> None:
        self.promoted = 0  # The number of learners promoted while this member was the leader.
        self.not_promoted: Counter[str] = Counter()  # Failed promotions by reason, in etcd's words.
        cluster, requests = member.cluster, member.requests
        self._me, self._membership, self._peers = cluster.member_id, cluster.membership, cluster.peers
        self._proposer, self._timeout_s = requests.proposer, requests.timeout_s
        self._node, self._until_leader = member.wal.node, member.until_leader
        self._until_readable = requests.reads.until_readable
        self._is_strict = member.config.strict_reconfig_check
        self._data_memory = member.data_memory
        self._clock = member.reactor
        self._wall_s = wall_s

    async def add(self, urls: Iterable[str], is_learner: bool) -> AddedMember:
        """Add a member. Start it afterwards.

        Raises:
            InvalidMemberURLsError: there are no URLs, or one is invalid.
            TooManyLearnersError: the cluster has ``--max-learners`` learners.
            NotEnoughStartedError, UnhealthyError: refused by the strict check.
        """
        parsed = sorted(parse_peer_urls(urls))
        self._check_add(parsed, is_learner)
        if not is_learner:
            self._check_memory()
        member = MemberInfo(make_member_id(parsed, str(int(self._wall_s()))), tuple(parsed), is_learner=is_learner)
        kind = ConfChangeAddLearnerNode if is_learner else ConfChangeAddNode
        if is_learner:
            await self._check_learner_limit(ConfChange(type=kind, node_id=member.id, context=member.to_json()))
        return AddedMember(member, await self._change(kind, member.id, member.to_json()))

    async def remove(self, member_id: int) -> Sequence[MemberInfo]:
        """Remove a member permanently.

        Raises:
            NotEnoughStartedError, UnhealthyError: refused by the strict check.
        """
        self._check_remove(member_id)
        return await self._change(ConfChangeRemoveNode, member_id)

    async def update(self, member_id: int, urls: Iterable[str]) -> Sequence[MemberInfo]:
        """Change the peer URLs of a member.

        Unlike etcd, this checks the URLs: an invalid one would crash all other etcd members. It also keeps the learner
        flag, which etcd loses, so that the learner can no longer be promoted.

        Raises:
            InvalidMemberURLsError: as in :meth:`add`.
        """
        known = self._membership.members.get(member_id)
        is_learner = known is not None and known.is_learner
        member = MemberInfo(member_id, tuple(parse_peer_urls(urls)), is_learner=is_learner)
        return await self._change(ConfChangeUpdateNode, member_id, member.to_json())

    async def promote(self, member_id: int, wanted: Callable[[], bool], token: str = "") -> Sequence[MemberInfo]:
        """Promote a learner to a voter. If this member is not the leader, forward the request to it.

        Args:
            wanted: whether the client still waits for the answer; if not, there are no more attempts.
            token: the client's token, which etcd checks again on the leader.

        Raises:
            LearnerNotReadyError: the learner lags too far behind, or has not published its name.
            ReplicaPromotionError: the learner is a replica.
            NotEnoughStartedError: refused by the strict check.
            NoLeaderError, RequestTimeoutError: there was no leader, or no answer from it, in time.
        """
        try:
            return await self.promote_here(member_id)
        except NotLeaderError:
            return await self._promote_at_leader(member_id, wanted, token)

    async def promote_here(self, member_id: int) -> Sequence[MemberInfo]:
        """Like :meth:`promote`, but without forwarding.

        Raises:
            NotLeaderError: this member is not the leader.
        """
        try:
            await self._check_promote(member_id)
            self._check_memory()
            members = await self._change(ConfChangeAddNode, member_id, promotion(member_id))
        except NotLeaderError:
            raise
        except KVError as error:
            self.not_promoted[self._reason(error, member_id)] += 1
            raise
        self.promoted += 1
        return members

    async def _change(self, kind: ConfChangeType, member_id: int, context: bytes = b"") -> Sequence[MemberInfo]:
        change = ConfChange(type=kind, node_id=member_id, context=context)
        applied: Deferred[None] = Deferred()  # Cancelling this does not cancel the change.
        self._proposer.change_members(change).chainDeferred(applied)
        await applied
        return self._membership.listed()

    async def _check_learner_limit(self, change: ConfChange) -> None:
        """Keep a change that exceeds the limit out of the log.

        All members would refuse it now. But one that joins after the limit was raised would accept it when it replays
        the log, and then have other members than the rest of the cluster.
        """
        try:
            self._membership.check(change)
        except TooManyLearnersError:
            await self._until_readable()  # This member may not know yet that a learner is gone.
            self._membership.check(change)
        except KVError:
            pass  # This member may be behind, so other errors are left to the log.

    # --- the strict check --------------------------------------------------------------------------

    def _check_add(self, urls: Sequence[str], is_learner: bool) -> None:
        if not self._is_strict:
            return
        try:
            if not is_learner:
                self._membership.check_add_voter()
            voters = len(self._membership.voters())
            if voters > 1 and self._connected() < _quorum(voters + 1):  # The new member is not connected yet.
                raise UnhealthyError
        except KVError as error:
            reason = _explained(error)
            _log.warn("refusing to add a member with the URLs {urls}: {reason}", urls=urls, reason=reason)
            raise

    def _check_memory(self) -> None:
        """Refuse a second voter if this member would then be full, which would stop all writes."""
        data_bytes, room_bytes = self._data_memory(is_joined=True)
        if data_bytes >= room_bytes and len(self._membership.voters()) == 1:
            raise RPCError(
                Code.FAILED_PRECONDITION,
                f"twistedkv: the data need {mib_text(data_bytes)}, and with a second voter, this member's memory limit "
                f"would leave them {mib_text(room_bytes)}; first raise the limit, or delete keys",
            )

    def _check_remove(self, member_id: int) -> None:
        known = self._membership.members.get(member_id)
        if not self._is_strict or (known is not None and known.is_learner):
            return
        try:
            voters = self._membership.voters()
            self._membership.check_remove(member_id)
            if member_id != self._me and self._peers.active_since(member_id) is None:
                return  # Removing a disconnected member does not reduce the number of connected ones.
            if self._connected() - 1 < _quorum(len(voters) - 1):
                raise UnhealthyError
        except KVError as error:
            _log.warn("refusing to remove member {id:x}: {reason}", id=member_id, reason=_explained(error))
            raise

    async def _check_promote(self, member_id: int) -> None:
        known = self._membership.members.get(member_id)
        # Every member checks this, because the leader may not know about replicas.
        if known is not None and _may_be_replica(known):
            await self._until_readable()  # The learner may have published another name.
            known = self._membership.members.get(member_id)
            if known is not None and _may_be_replica(known):
                raise ReplicaPromotionError if known.name else LearnerNotReadyError
        progress = self._node.progress
        mine, theirs = progress.get(self._me), progress.get(member_id)
        # Only the leader knows how much of the log the others have.
        if self._node.role is not Role.LEADER or mine is None:
            raise NotLeaderError
        try:
            if theirs is None:
                raise MemberNotFoundError
            if theirs.match < mine.match * READY_SHARE:
                raise LearnerNotReadyError
            if self._is_strict:
                self._membership.check_promote()
        except KVError as error:
            _log.warn("refusing to promote member {id:x}: {error}", id=member_id, error=error)
            raise

    def _connected(self) -> int:
        """The number of voters that have been connected for :data:`HEALTH_INTERVAL_S`, including this member."""
        since_s = self._clock.seconds() - HEALTH_INTERVAL_S
        count = 0
        for voter in self._membership.voters():
            active_s = self._peers.active_since(voter.id)
            count += voter.id == self._me or (active_s is not None and active_s < since_s)
        return count

    def _reason(self, error: KVError, member_id: int) -> str:
        if isinstance(error, MemberNotFoundError) and member_id in self._membership.removed:
            return _REMOVED_TEXT
        return inner_text(error)

    # --- at the leader -----------------------------------------------------------------------------

    async def _promote_at_leader(self, member_id: int, wanted: Callable[[], bool], token: str) -> Sequence[MemberInfo]:
        """Forward a promotion to the leader, and retry until there is a definite answer."""
        end_s = self._clock.seconds() + self._timeout_s
        fields = (("Authorization", token),) if token else ()
        while (left_s := end_s - self._clock.seconds()) > 0:
            leader = await self._until_leader(bool).addTimeout(left_s, self._clock, lambda *_: Failure(NoLeaderError()))
            try:
                if leader == self._me:
                    return await self.promote_here(member_id)
                asked = self._peers.ask(leader, "POST", f"{PROMOTE_PATH}{member_id}", b"", fields, left_s)
                members = promoted_by(await asked)
                if members is not None:
                    return members
            except KVError as error:
                if not isinstance(error, NotLeaderError):
                    raise
            except Exception as error:  # This catches any network error.
                _log.warn(
                    "cannot forward a promotion to {leader:x}: {error}", leader=leader, error=connection_reason(error)
                )
            if not wanted():
                raise CancelledError
            await deferLater(self._clock, RETRY_S)
        raise RequestTimeoutError


def _may_be_replica(member: MemberInfo) -> bool:
    """Whether a member may be a replica.

    Only the name identifies a replica, and a learner gets the log before it publishes its name.
    """
    return member.is_replica or (member.is_learner and not member.name)


def _explained(error: KVError) -> str:
    """Why a change is refused, for the log."""
    if not isinstance(error, UnhealthyError):
        return str(error)
    return f"{error}; too few members have been connected for {HEALTH_INTERVAL_S:.0f} s"


def _quorum(voters: int) -> int:
    return voters // 2 + 1


def parse_peer_urls(texts: Iterable[str]) -> list[str]:
    """Check and normalize the peer URLs of a member. Keeps their order.

    etcd also accepts some URLs that cannot work, such as those with a query or a user.

    Raises:
        InvalidMemberURLsError: there are no URLs, or one is not of the form ``scheme://host:port``.
    """
    urls = []
    for text in texts:
        try:
            parse_url(text)
        except ValueError:
            raise InvalidMemberURLsError from None
        parts = urlsplit(text.strip())
        # This keeps the host's spelling, because members compare URLs as text.
        urls.append(f"{parts.scheme}://{parts.netloc}")
    if not urls:
        raise InvalidMemberURLsError
    return urls


def inner_text(error: KVError) -> str:
    """The text that etcd's members use for this error among themselves, which can differ from the gRPC text."""
    if isinstance(error, MemberNotFoundError):
        return NOT_FOUND_TEXT
    if isinstance(error, NotLearnerError):
        return NOT_LEARNER_TEXT
    if isinstance(error, ReplicaPromotionError):
        return _REPLICA_TEXT
    return error.text


def promoted_by(reply: PeerReply) -> Sequence[MemberInfo] | None:
    """Decode the leader's answer to a promotion. Returns the new members, or None if the request should be retried.

    Raises:
        MemberNotFoundError, NotLearnerError, LearnerNotReadyError, ReplicaPromotionError: the leader refused it.
    """
    text = reply.body.decode(errors="replace")
    if reply.status == 404:
        raise MemberNotFoundError
    if reply.status == 412 and LearnerNotReadyError.text in text:
        raise LearnerNotReadyError
    if reply.status == 412 and _REPLICA_TEXT in text:
        raise ReplicaPromotionError
    if reply.status == 412 and NOT_LEARNER_TEXT in text:
        raise NotLearnerError
    if reply.status == 200:
        try:
            return parse_members(reply.body)
        except ValueError as error:
            _log.warn("invalid answer {text!r} from the leader to a promotion: {error}", text=text, error=error)
    else:
        _log.warn("the leader refused a promotion: {status} {text}", status=reply.status, text=text.strip())
    return None
