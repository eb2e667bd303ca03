"""Replaces a member while the cluster keeps running.

The new member joins as a learner, because it must not vote without data. When it has started and caught up, it is
promoted, and the old member is removed. An old member that does not respond is removed first, so the new one may use
its URL. An interrupted replacement continues when it is started again: :class:`ReplacementPlan` finds what is left.
"""

import re
import shlex
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from twistedkv.admin.checks import replacement_command, waits_for_v2
from twistedkv.admin.membership.changes import (
    MembershipError,
    add,
    checked_status,
    find_member,
    leader_of,
    name_of,
    names_of,
    promote_once,
    remove_once,
    retry,
)
from twistedkv.admin.probe import ScrapedMetrics, probe
from twistedkv.admin.servers import ClusterStatus
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.config.joining import is_replica, plain_name
from twistedkv.errors import (
    Code,
    KVError,
    MemberNotFoundError,
    PeerURLExistsError,
    RPCError,
)
from twistedkv.pb import rpc_pb2 as pb

_DISCONNECT_S: Final = 15.0  # The leader has this long to notice that a machine is down.
_SETTLE_S: Final = 60.0  # The cluster has this long to accept the next change.
_V2_KEYS: Final = "gets no data until the v2 keys are deleted"
_V2_COMMANDS: Final = "`tkv v2 export`, then `tkv v2 delete`"
_PEERS: Final = "etcd_network_active_peers"


@dataclass(frozen=True, slots=True)
class ReplacementPlan:
    """The steps of a member's replacement that are left to do."""

    old: pb.Member | None  # The member to remove; None if it has already been removed.
    new: pb.Member | None  # The member that replaces it; None if it has yet to be added.

    @classmethod
    def of(cls, cluster: ClusterStatus, old_text: str, new_name: str, urls: Sequence[str]) -> ReplacementPlan:
        """Determine the two members, and how far an earlier attempt got.

        Args:
            old_text: ID or name of the old member.
            new_name, urls: name and peer URLs of the new one.

        Raises:
            MembershipError: the members cannot be replaced as requested.
        """
        owners = [member for member in cluster.members if set(member.peerURLs) & set(urls)]
        if len(owners) > 1:
            raise MembershipError(f"these peer URLs belong to several members: {names_of(owners)}")
        owner = owners[0] if owners else None
        old = find_member(cluster.members, old_text, owner)
        if old is None and old_text != new_name:  # The name may be a typo.
            command = _resuming_command(cluster.members, new_name, urls)
            raise MembershipError(
                f"no member has the ID or name {old_text}; the members are {names_of(cluster.members)}. If it has "
                f"already been removed, run `{command}` to add the new member"
            )
        if old is not None and old == owner:
            if old.isLearner and (not old.name or old.ID in cluster.answers):
                return cls(None, old)  # An earlier attempt has added this learner.
            if old.ID in cluster.answers:
                raise MembershipError(
                    f"{name_of(old)} is running at this peer URL; stop it first, or use another URL for the new member"
                )
            owner = None
        if owner is not None and owner.name not in ("", new_name):
            raise MembershipError(f"{name_of(owner)} already has this peer URL; use another URL for the new member")
        if owner is not None and not owner.isLearner and (old is None or owner in cluster.unreachable):
            raise MembershipError(
                f"{name_of(owner)} already has this peer URL and a vote; start it if it is not running"
            )
        namesake = next((member for member in cluster.members if plain_name(member.name) == new_name), None)
        is_removed_first = old is not None and old == namesake and old.ID not in cluster.answers
        if namesake is not None and not is_removed_first and not (owner and owner.name):
            raise MembershipError(f"{name_of(namesake)} has the name {new_name}; give the new member another name")
        return cls(old, owner)


def with_defaults(
    members: Sequence[pb.Member], old_text: str, new_name: str, urls: Sequence[str]
) -> tuple[str, str, Sequence[str]]:
    """The arguments for :func:`replace_member`. An empty name or list of URLs means those of the old member.

    Raises:
        MembershipError: they are not known.
    """
    if new_name and urls:
        return old_text, new_name, urls
    old = find_member(members, old_text)
    if old is not None and old.name:
        return old_text, new_name or plain_name(old.name), urls or list(old.peerURLs)
    is_id = re.fullmatch("[0-9a-fA-F]{10,}", old_text) is not None
    # An earlier attempt has removed the old member and added the new one.
    if old is None and not is_id and _has_learner_at(members, urls):
        return old_text, old_text, urls
    name = new_name or ("NAME" if is_id else old_text)
    waiting = [member.peerURLs for member in members if not member.name and member.isLearner]
    command = _resuming_command(members, name, urls or (waiting[0] if len(waiting) == 1 else ["URL"]))
    raise MembershipError(
        f"no member that has been started has the ID or name {old_text}; the members are {names_of(members)}. If it "
        f"has already been removed, run `{command}` to add the new member"
    )


def _has_learner_at(members: Sequence[pb.Member], urls: Sequence[str]) -> bool:
    return any(member.isLearner and set(member.peerURLs) == set(urls) for member in members)


def _resuming_command(members: Sequence[pb.Member], name: str, urls: Sequence[str]) -> str:
    """The command that finishes a replacement whose old member has been removed."""
    if _has_learner_at(members, urls):
        return replacement_command(name, urls)
    return shlex.join(["tkv", "member", "add", name, f"--peer-urls={','.join(urls)}"])


class ReplacementResult(NamedTuple):
    """The result of replacing a member."""

    response: pb.MemberPromoteResponse | pb.MemberRemoveResponse  # The response to the last change.
    new: pb.Member
    removed: pb.Member | None  # The old member; None if an earlier attempt has removed it.


async def replace_member(
    channel: Channel,
    old_text: str,
    new_name: str,
    urls: Sequence[str],
    *,
    timeout_s: float,
    report: Callable[[str], None],
    on_added: Callable[[pb.MemberAddResponse], Awaitable[None] | None],
) -> ReplacementResult:
    """Replace a member, or continue an interrupted replacement.

    Args:
        old_text: ID or name of the member to remove.
        new_name, urls: name and peer URLs of the new member. They may be those of an old member that is down.
        timeout_s: how long to wait until the new member has started and caught up.
        report: gets a line of text after each step.
        on_added: called if the user has to start the new member now.

    Raises:
        MembershipError: the cluster could lose its quorum, or the new member was not ready in time.
    """
    cluster = await checked_status(channel)
    plan = ReplacementPlan.of(cluster, old_text, new_name, urls)
    old, new = plan.old, plan.new
    removed: pb.Member | None = None
    response: pb.MemberPromoteResponse | pb.MemberRemoveResponse
    if new is None or new.isLearner:
        if reason := replacement_danger(cluster, plan):
            raise MembershipError(f"cannot replace {name_of(old) if old else old_text}: {reason}")
        if old is not None and old in cluster.unreachable:
            # Remove the old member first: without it, the quorum is smaller and a member can be added.
            await retry(channel, _DISCONNECT_S, partial(_check_down, channel, old))
            await retry(channel, _SETTLE_S, partial(remove_once, channel, old))
            report(f"Removed {name_of(old)}, which does not respond")
            removed, old = old, None
        elif old is None and new is None:
            report(f"No member is named {old_text}; assuming that it has been removed")
        added = await _add(channel, new, new_name, urls, removed)
        new = added.member
        if new.name:
            report(f"Waiting for {name_of(new)} to catch up")
        elif (showing := on_added(added)) is not None:
            await showing
        response = await _promote_when_ready(channel, new, new_name, old, timeout_s, report)
    if old is not None:
        response = await retry(channel, _SETTLE_S, partial(remove_once, channel, old))
        removed = old
    voters = [member.ID for member in response.members if not member.isLearner]
    # Somebody else has changed the members, too.
    if new.ID not in voters or (removed is not None and removed.ID in voters):
        raise MembershipError(f"{old_text} was not replaced; the members are {names_of(response.members)}")
    return ReplacementResult(response, new, removed)


async def _add(
    channel: Channel, new: pb.Member | None, name: str, urls: Sequence[str], removed: pb.Member | None
) -> pb.MemberAddResponse:
    """Add the new member as a learner, unless an earlier attempt has added it.

    Args:
        removed: the old member, if it has been removed.
    """
    try:
        return await retry(channel, _SETTLE_S, partial(_add_or_find, channel, new, urls))
    except KVError as error:
        resume = f"; to continue, run `{_resuming_command((), name, urls)}`" if removed else ""
        raise MembershipError(f"cannot add {name}: {error.text}{resume}") from error


async def _add_or_find(channel: Channel, new: pb.Member | None, urls: Sequence[str]) -> pb.MemberAddResponse:
    if new is None:
        try:
            return await add(channel, urls, is_learner=True, timeout_s=0)
        except PeerURLExistsError:
            pass  # An earlier request succeeded, but its response was lost.
        except MemberNotFoundError as error:
            # An ID is a hash of the peer URLs and the current second. If the old member was added in the same second,
            # the new one gets the ID of a removed member, which is refused. A later attempt gets another ID.
            raise RPCError(Code.UNAVAILABLE, error.text) from error
    listed = await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    for member in listed.members:
        if set(member.peerURLs) & set(urls):
            return pb.MemberAddResponse(header=listed.header, member=member, members=listed.members)
    raise MemberNotFoundError


async def _promote_when_ready(
    channel: Channel, new: pb.Member, name: str, old: pb.Member | None, timeout_s: float, report: Callable[[str], None]
) -> pb.MemberPromoteResponse:
    said = False

    async def attempt() -> pb.MemberPromoteResponse:
        nonlocal said
        cluster = await checked_status(channel)
        if waits_for_v2(new.ID, (status for _, status in cluster.answers.values())):
            if not said:
                said = True
                report(f"{name} is running, but {_V2_KEYS}. In another terminal, run {_V2_COMMANDS}")
            raise RPCError(Code.UNAVAILABLE, f"it {_V2_KEYS} ({_V2_COMMANDS})")
        return await promote_once(channel, cluster, new.ID)

    try:
        response = await retry(channel, timeout_s, attempt)
    except KVError as error:
        then = f" and remove {name_of(old)}" if old is not None else ""
        raise MembershipError(
            f"{name} is still a learner: {error.text}; when it has caught up, run `tkv member promote {new.ID:x}`"
            f"{then}, or run `tkv member remove {new.ID:x}` to give up"
        ) from error
    report(f"{name} has caught up and has been promoted")
    return response


async def _check_down(channel: Channel, old: pb.Member) -> None:
    """Check that a member that does not respond is down, and not just unreachable from here.

    Raises:
        MembershipError: it responds again.
        NoLeaderError: it may have been the leader, and there is no other yet.
        RPCError: the leader is connected to it, or has not yet noticed that its machine is down.
    """
    cluster = await checked_status(channel)
    if old.ID in cluster.answers:
        raise MembershipError(f"cannot replace {name_of(old)}: it responds again")
    async with channel.only(leader_of(cluster)) as leader:
        try:
            metrics = (await probe(leader)).metrics
        except KVError:
            return  # The metrics may be on another port.
    if is_connected(metrics, old):
        text = f"{name_of(old)} does not respond here, but the leader is connected to it; stop it first"
        raise RPCError(Code.UNAVAILABLE, text)


def replacement_danger(cluster: ClusterStatus, plan: ReplacementPlan) -> str | None:
    """Why no member may be replaced now, or None if the cluster keeps its quorum throughout."""
    old = plan.old
    for member in (old, plan.new):
        if member is not None and is_replica(member.name, member.isLearner):
            return f"{name_of(member)} is a replica; remove it, and add the new member with --replica"
    if old is not None and old.isLearner:
        return f"{name_of(old)} is a learner; remove it, and add the new member with --learner"
    votes, unreachable = len(cluster.voters), cluster.unreachable
    quorum = votes // 2 + 1
    if votes - len(unreachable) < quorum:
        advice = "if they are lost for good, see `tkv help clustering quorum`"
        return f"{quorum} of {votes} members must respond, but these do not: {names_of(unreachable)}; {advice}"
    others = [voter for voter in unreachable if voter != old]
    if others:  # The cluster would reject the new member, too.
        return f"{names_of(others)} does not respond, so the cluster could lose its quorum; start or remove it first"
    # A cluster with replicas probably allows more learners. If not, the new member can be added after that is changed.
    learners = [
        member for member in cluster.members if member.isLearner and not is_replica(member.name, member.isLearner)
    ]
    if plan.new is None and old in unreachable and learners:
        # The cluster would reject the new member after the removal.
        return f"{names_of(learners)} is a learner, and only one is allowed; promote or remove it first"
    return None


def is_connected(metrics: ScrapedMetrics, member: pb.Member) -> bool:
    """Whether the server with these metrics is connected to ``member``."""
    return any(
        sample.value > 0 and sample.labels.get("Remote") == f"{member.ID:x}" for sample in metrics.samples(_PEERS)
    )
