"""Shows the members of the cluster, and changes them."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from twistedkv.admin.backupverification import VERIFY_WAIT_S, verify_backups
from twistedkv.admin.checks import run_checks
from twistedkv.admin.facts import Finding, Severity, ask_members, collect_facts
from twistedkv.admin.hashes import compare_data
from twistedkv.admin.membership.changes import (
    MembershipError,
    add,
    check_name_is_free,
    promote,
    remove,
    transfer_leadership,
)
from twistedkv.admin.servers import get_cluster_status, get_status
from twistedkv.client import methods
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.config.joining import start_settings
from twistedkv.config.urls import parse_url
from twistedkv.console.actions.v2 import has_v2_keys
from twistedkv.console.encoding import parameter_of, strings_of
from twistedkv.console.monitor import TIMEOUT_S
from twistedkv.console.permissions import has_root_role
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, MemberNotFoundError, PeerURLExistsError, RPCError
from twistedkv.pb import rpc_pb2 as pb

_NO_LIMIT: Final = float("inf")
_TIMEOUT_S: Final = 10.0  # The timeout for a membership change, while the user waits in a dialog.


def follow_cluster(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the state of all members; see :class:`~twistedkv.console.monitor.ClusterMonitor`."""
    return session.monitor.follow()


async def read_health(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The health of the cluster. Pages poll for it, because a stream would occupy one of their connections."""
    return await session.monitor.health()


async def describe_rights(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Whether the user may change the cluster, and the ID of the only member that knows the user, if there is one."""
    if not await has_root_role(session):
        return {"isAdmin": False}
    if not session.is_certified:
        return {"isAdmin": True}
    return {"isAdmin": True, "onlyMember": f"{(await get_status(session.channel)).header.member_id:x}"}


async def check_cluster(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The findings of ``doctor``, without the comparison of members' data and the verification of backups."""
    facts = await collect_facts(session.channel, TIMEOUT_S)
    found = await has_v2_keys(session, {})
    return [finding.fields for finding in run_checks(replace(facts, has_v2_keys=bool(found)))]


async def compare_members(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Check that all members have the same data. Each has to read all of it."""
    members = await ask_members(session.channel, TIMEOUT_S)
    return [finding.fields for finding in await compare_data(session.channel, members)]


async def verify_backup(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Verify the newest backup, for which a member has to restore it."""
    members = await ask_members(session.channel, TIMEOUT_S)
    findings = await verify_backups(session.channel, members, VERIFY_WAIT_S)
    findings = findings or [Finding(Severity.WARNING, "no member reports automatic backups")]
    return [finding.fields for finding in findings]


async def add_member(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Add a member with ``name`` and ``peerURLs``, and return the settings to start it with."""
    session.check_may_change()
    name, urls = parameter_of(parameters, "name", str), strings_of(parameters, "peerURLs")
    is_replica = parameter_of(parameters, "isReplica", bool, default=False)
    is_learner = parameter_of(parameters, "isLearner", bool, default=False) or is_replica
    _check_new_member(name, urls)
    try:
        await check_name_is_free(session.channel, name)
        response = await add(session.channel, urls, is_learner, _TIMEOUT_S)
    except MembershipError as error:
        raise RPCError(Code.FAILED_PRECONDITION, str(error)) from error
    except PeerURLExistsError as error:
        raise RPCError(error.code, "another member already has this peer URL") from error
    return start_settings(response.members, response.member, name, ",".join(urls), is_replica)


async def promote_member(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Promote the learner ``id`` to a voter."""
    session.check_may_change()
    await promote(session.channel, _member_id(parameter_of(parameters, "id", str)), _TIMEOUT_S, _only_server(session))


async def remove_member(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Remove the member ``id``; see :func:`~twistedkv.admin.membership.changes.remove`."""
    session.check_may_change()
    await remove(session.channel, _member_id(parameter_of(parameters, "id", str)), _TIMEOUT_S, _only_server(session))


async def move_leader(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Make the member ``id`` the leader."""
    session.check_may_change()
    successor = _member_id(parameter_of(parameters, "id", str))
    await transfer_leadership(session.channel, await get_cluster_status(session.channel), successor)


async def defragment(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Defragment the members ``ids`` one after the other. Yields each before and after, with its size."""
    session.check_may_change()
    for text in strings_of(parameters, "ids"):
        cluster = await get_cluster_status(session.channel)
        member_id = _member_id(text)
        if member_id not in cluster.answers:
            raise RPCError(
                Code.UNAVAILABLE, f"{text} is not responding, so the remaining members were not defragmented"
            )
        endpoint, before = cluster.answers[member_id]
        yield {"id": text, "size": before.dbSize}
        async with session.channel.only(endpoint) as server_channel:
            await server_channel.unary(methods.DEFRAGMENT, pb.DefragmentRequest(), _NO_LIMIT)
            after = await get_status(server_channel)
        yield {"id": text, "size": before.dbSize, "newSize": after.dbSize}


def save_snapshot(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Let the browser download a snapshot; see :class:`~twistedkv.console.snapshots.SnapshotDownloads`."""
    return session.snapshots.save()


def _check_new_member(name: str, urls: Sequence[str]) -> None:
    """Refuse a name or a peer URL with which the member could not be started."""
    if not name or set(name) & set(",="):  # These characters are the separators of --initial-cluster.
        raise RPCError(Code.INVALID_ARGUMENT, 'a member needs a name without "," and "="')
    for url in urls:
        try:
            parse_url(url)
        except ValueError as error:
            text = f'"{url}" is not a peer URL such as https://10.0.0.4:2380: {error}'
            raise RPCError(Code.INVALID_ARGUMENT, text) from error


def _only_server(session: ConsoleSession) -> Endpoint | None:
    """The only server that knows the user of the session; None if all do."""
    return session.channel.endpoints[0] if session.is_certified else None


def _member_id(text: str) -> int:
    """Parse the ID of a member.

    Raises:
        MemberNotFoundError: this is not an ID, which is hexadecimal.
    """
    try:
        return int(text, 16)
    except ValueError:
        raise MemberNotFoundError from None
