"""Adds, promotes or removes one member of a cluster.

:func:`add`, :func:`promote` and :func:`remove` repeat their request for up to ``timeout_s`` while the cluster is not
ready for it: after a change or the start of a member, it refuses changes until its members have been connected for 5 s.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.admin.servers import ClusterStatus, get_cluster_status
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.config.joining import is_replica, plain_name, replica_name
from twistedkv.errors import (
    Code,
    KVError,
    LearnerNotReadyError,
    MemberNotFoundError,
    NoLeaderError,
    NotForLearnerError,
    NotLearnerError,
    ReplicaPromotionError,
    RPCError,
)
from twistedkv.pb import rpc_pb2 as pb

_PAUSE_S: Final = 1.0  # The pause between attempts.


class MembershipError(Exception):
    """A change of members is not possible as requested. The message says why, and what to do."""


async def retry[T](channel: Channel, timeout_s: float, ask: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request until the cluster is ready for it."""
    until_s = channel.reactor.seconds() + timeout_s
    while True:
        try:
            return await ask()
        except KVError as error:
            is_ready = not isinstance(error, LearnerNotReadyError) and error.code != Code.UNAVAILABLE
            if is_ready or channel.reactor.seconds() + _PAUSE_S >= until_s:
                raise
        await deferLater(channel.reactor, _PAUSE_S)


async def checked_status(channel: Channel) -> ClusterStatus:
    """The status of the cluster, in which only members that are down count as unreachable.

    Raises:
        KVError: a member responds with an error. It is up, so it must not be removed as one that is down.
    """
    cluster = await get_cluster_status(channel)
    for error in cluster.errors.values():
        # A learner that has started from a snapshot does not know the client's token, and cannot issue another.
        if error.code not in SERVER_FAILED and not isinstance(error, NotForLearnerError):
            raise error
    return cluster


async def check_name_is_free(channel: Channel, name: str) -> None:
    """Check the name of a new member. The server cannot, because the request to add a member has no name.

    Raises:
        MembershipError: another member has the name.
    """
    # The first list needs no quorum, so that the request to add the member gets the server's refusal if there is none.
    for linearizable in (False, True):
        listed = await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=linearizable))
        if not any(member.name and plain_name(member.name) == plain_name(name) for member in listed.members):
            return
    raise MembershipError(f"the cluster already has a member {name}; choose another name, or remove it first")


async def add(channel: Channel, urls: Sequence[str], is_learner: bool, timeout_s: float) -> pb.MemberAddResponse:
    """Add a member with these peer URLs."""
    request = pb.MemberAddRequest(peerURLs=urls, isLearner=is_learner)
    return await retry(channel, timeout_s, partial(channel.unary, methods.MEMBER_ADD, request))


async def promote(
    channel: Channel, learner: int, timeout_s: float, via: Endpoint | None = None
) -> pb.MemberPromoteResponse:
    """Promote a learner to a voter as soon as it has caught up.

    Args:
        via: the server to ask. The default is the leader, because etcd's followers do not forward the user's name.
    """

    async def attempt() -> pb.MemberPromoteResponse:
        return await promote_once(channel, await get_cluster_status(channel), learner, via)

    return await retry(channel, timeout_s, attempt)


async def promote_once(
    channel: Channel, cluster: ClusterStatus, learner: int, via: Endpoint | None = None
) -> pb.MemberPromoteResponse:
    """One attempt of :func:`promote`."""
    leader = leader_of(cluster)
    if any(learner == member.ID and not member.name for member in cluster.members):
        raise LearnerNotReadyError  # The learner may have the log already, but it does not serve clients yet.
    check_not_replica(cluster.members, learner)
    async with channel.only(via or leader) as server_channel:
        try:
            return await server_channel.unary(methods.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=learner))
        except NotLearnerError:  # An earlier request succeeded, but its response was lost.
            response = await server_channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
            return pb.MemberPromoteResponse(header=response.header, members=response.members)


def check_not_replica(members: Iterable[pb.Member], member_id: int) -> None:
    """Refuse to promote a replica, which members of etcd and of earlier releases would do.

    Raises:
        ReplicaPromotionError: the member is a replica.
    """
    if any(member_id == member.ID and is_replica(member.name, member.isLearner) for member in members):
        raise ReplicaPromotionError


async def remove(
    channel: Channel, member_id: int, timeout_s: float, via: Endpoint | None = None
) -> pb.MemberRemoveResponse:
    """Remove a member if the others have a quorum without it, after transferring leadership if it is the leader.

    Args:
        via: the server to ask. The default is the leader, because the removed member may stop before it answers.
    """
    listed = await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest())
    old = next((member for member in listed.members if member_id == member.ID), None)
    if old is None:
        raise MemberNotFoundError
    return await retry(channel, timeout_s, partial(remove_once, channel, old, via))


async def remove_once(channel: Channel, old: pb.Member, via: Endpoint | None = None) -> pb.MemberRemoveResponse:
    """One attempt of :func:`remove`. It succeeds if the member has been removed already."""
    cluster = await checked_status(channel)
    if reason := removal_danger(cluster, old):  # The error is retried, because a new member may still be starting.
        raise RPCError(Code.UNAVAILABLE, f"cannot remove {name_of(old)}: {reason}")
    if cluster.leader == old.ID:
        others = [voter.ID for voter in cluster.voters if voter.ID != old.ID and voter.ID in cluster.answers]
        await transfer_leadership(channel, cluster, max(others, key=lambda i: cluster.answers[i][1].raftAppliedIndex))
        cluster = await checked_status(channel)
    if cluster.leader in (0, old.ID):
        raise NoLeaderError
    async with channel.only(via or leader_of(cluster)) as server_channel:
        try:
            return await server_channel.unary(methods.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=old.ID))
        except MemberNotFoundError:  # An earlier request succeeded, but its response was lost.
            response = await server_channel.unary(methods.MEMBER_LIST, pb.MemberListRequest())
            return pb.MemberRemoveResponse(header=response.header, members=response.members)


async def transfer_leadership(channel: Channel, cluster: ClusterStatus, successor: int) -> None:
    """Make another member the leader."""
    async with channel.only(leader_of(cluster)) as leader:
        await leader.unary(methods.MOVE_LEADER, pb.MoveLeaderRequest(targetID=successor))


def removal_danger(cluster: ClusterStatus, old: pb.Member) -> str | None:
    """Why ``old`` must not be removed, or None if the others have a quorum without it."""
    remaining = [voter for voter in cluster.voters if voter.ID != old.ID]
    if not remaining:
        return "it is the only voting member"
    unreachable = [voter for voter in remaining if voter in cluster.unreachable]
    if len(remaining) - len(unreachable) > len(remaining) // 2:
        return None
    return f"the cluster would lose its quorum, because these members do not respond: {names_of(unreachable)}"


def leader_of(cluster: ClusterStatus) -> Endpoint:
    """The address of the leader.

    Raises:
        NoLeaderError: there is none, or it does not answer.
    """
    if not cluster.leader:
        raise NoLeaderError
    return cluster.answers[cluster.leader][0]


def find_member(members: Sequence[pb.Member], text: str, owner: pb.Member | None = None) -> pb.Member | None:
    """The member with this ID or name, or None.

    Args:
        owner: a member to ignore if several members have the name.
    """
    found = [member for member in members if f"{member.ID:x}" == text.lower()]
    found = found or [member for member in members if member.name == text]
    found = found or [member for member in members if member.name == replica_name(text)]
    if len(found) > 1:
        found = [member for member in found if member != owner]
    if len(found) > 1:
        raise MembershipError(f"several members have the name {text}; specify an ID: {names_of(found)}")
    return found[0] if found else None


def name_of(member: pb.Member) -> str:
    """A member's name and ID, for messages."""
    return f"{member.name or 'the unstarted member'} ({member.ID:x})"


def names_of(members: Iterable[pb.Member]) -> str:
    """The members' names and IDs, for messages."""
    return ", ".join(map(name_of, members))
