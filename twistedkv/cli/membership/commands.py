"""``member``: lists and changes the members of a cluster.

As in etcdctl, each command except ``replace`` sends one request for a change, and leaves the checks to the server.
Only ``add`` checks the name itself, because its request has none, and the quorum, which the server lets a single member
lose. Standard output is that of etcdctl, or an invitation as from ``invite``; all else goes to standard error.
"""

import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click
from google.protobuf.message import Message

from twistedkv.cli.admin.invitations import invite_member
from twistedkv.cli.arguments import consistency_option, exact_arguments, no_arguments, parse_hex_id
from twistedkv.cli.command import Group, current_settings
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.membership.joining import JoinOffer, offer_to_join
from twistedkv.cli.membership.views import (
    added_lines,
    changed_line,
    show_added,
    show_changed,
    show_members,
    show_replica_start,
    show_start_settings,
)
from twistedkv.cli.options import Duration
from twistedkv.cli.output import quoted
from twistedkv.cli.session import ask, connected, run_connected
from twistedkv.cli.terminal import prompting
from twistedkv.client import methods
from twistedkv.config.addresses import is_local
from twistedkv.config.urls import parse_url
from twistedkv.errors import KVError, LearnerNotReadyError
from twistedkv.gocompat.urls import URLsError, check_urls
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import Method

if TYPE_CHECKING:
    from twistedkv.client.transport.channel import Channel

_NO_ID: Final = "member ID is not provided"

_peer_urls_option: Final = click.option(
    "--peer-urls", default="", metavar="URLS", help="Peer URLs of the member, separated by commas."
)


@click.group(cls=Group)
def member() -> None:
    """Add, remove and update members."""


member.add_command(invite_member)


@member.command(example="member add m4 --peer-urls=https://10.0.0.4:2380 --learner")
@click.argument("arguments", nargs=-1, metavar="NAME")
@_peer_urls_option
@click.option("--learner", is_flag=True, help="Add the member as a learner, which has no vote.")
@click.option("--replica", is_flag=True, help="Add the member as a replica: a learner that serves all requests.")
@click.option("--yes", is_flag=True, help="Add the member even if the cluster loses its quorum.")
def add(arguments: tuple[str, ...], peer_urls: str, learner: bool, replica: bool, yes: bool = False) -> None:
    """Add a member and print its startup settings.

    In a cluster with its own CA, it also prints to standard error the command that starts the member on a new machine,
    like `member invite`.

    A single-member cluster has no quorum between adding a second voting member and starting it. A cluster with its own
    CA therefore adds a learner, which is promoted when it has caught up. Otherwise the command prints a warning and, in
    a terminal, asks for confirmation.
    """
    if not arguments:
        raise CommandError("member name not provided", ExitStatus.BAD_ARGUMENTS)
    if len(arguments) > 1:
        urls = [argument for argument in arguments if argument.lower().startswith("http")]
        hints = "".join(f", did you mean --peer-urls={url}" for url in urls)
        raise CommandError(f"too many arguments{hints}", ExitStatus.BAD_ARGUMENTS)
    request = pb.MemberAddRequest(peerURLs=_parse_peer_urls(peer_urls), isLearner=learner or replica)
    name = arguments[0]
    response, offer = run_connected(lambda channel: _add_as(channel, name, request, asks=not yes))
    is_deferred = response.member.isLearner and not (learner or replica)
    response.member.isLearner = learner or replica  # Print what etcdctl prints for these arguments.
    show_added(response, name, peer_urls, replica)
    if is_deferred:
        click.echo(
            f"\nTo keep the quorum, {name} is a learner until it has caught up. It is then promoted automatically.",
            err=True,
        )
    offer.show(response.member, response.members, replica=replica, stays_learner=learner and not replica)
    if replica and offer.invitation is None:
        show_replica_start(peer_urls)


async def _add_as(
    channel: Channel, name: str, request: pb.MemberAddRequest, *, asks: bool
) -> tuple[pb.MemberAddResponse, JoinOffer]:
    """Add and invite a member, unless another one has its name."""
    from twistedkv.admin.membership.changes import MembershipError, check_name_is_free  # slow to import

    with as_command_error(MembershipError):
        await check_name_is_free(channel, name)
    members = await _members(channel, linearizable=False)
    loses_quorum = not request.isLearner and sum(not member.isLearner for member in members) == 1
    offer = await offer_to_join(channel, name, request.peerURLs, promotes=loses_quorum)
    if loses_quorum and offer.invitation is not None:
        request.isLearner = True  # Redeeming the invitation needs a quorum.
    elif loses_quorum:
        is_on_loopback = all(is_local(parse_url(url)) for member in members for url in member.peerURLs)
        is_unreachable = is_on_loopback and not all(map(is_local, offer.peer_urls))
        if asks and offer.refusal and (is_unreachable or not all(url.secure for url in offer.peer_urls)):
            raise CommandError(offer.refusal, hint="the cluster would lose its quorum; --yes adds the member anyway")
        _warn_of_lost_quorum(name, asks=asks)
    return await channel.unary(methods.MEMBER_ADD, request), offer


def _warn_of_lost_quorum(name: str, *, asks: bool) -> None:
    click.echo(
        f"Warning: the cluster will have no quorum, and serve no clients, until {name} runs. If {name} cannot start, "
        "restart the first member once with --force-new-cluster. To avoid the outage, add --learner, and run "
        f"`tkv member promote {name}` when it has started.",
        err=True,
    )
    if asks and sys.stdin.isatty() and sys.stdout.isatty():
        with prompting():
            if not click.confirm(f"Add {name} as a voting member?", err=True):
                raise CommandError("no member was added")


async def _members(channel: Channel, *, linearizable: bool) -> Sequence[pb.Member]:
    return (await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=linearizable))).members


@member.command("settings", example="member settings m4")
@exact_arguments("NAME", "member name not provided")
@_peer_urls_option
@click.option("--replica", is_flag=True, help="Print the settings for a replica.")
@connected
async def show_settings(channel: Channel, name: str, peer_urls: str, replica: bool) -> None:
    """Reprint the startup settings of a newly added member.

    These are the settings that `member add` printed, with a new invitation if the cluster has its own CA. NAME is the
    name that the member will have. If several members have not started yet, select one with --peer-urls.
    """
    members = await _members(channel, linearizable=True)
    waiting = [member for member in members if not member.name]
    found = [member for member in waiting if not peer_urls or set(member.peerURLs) == set(peer_urls.split(","))]
    if len(found) != 1:
        urls = " or ".join(f"--peer-urls={','.join(member.peerURLs)}" for member in waiting)
        raise CommandError(f"specify which member you mean: {urls}" if urls else "all members have started")
    show_start_settings(members, found[0], name, replica)
    offer = await offer_to_join(channel, name, found[0].peerURLs, promotes=None)
    offer.show(found[0], members, replica=replica, stays_learner=found[0].isLearner and not replica)


@member.command("remove", example="member remove 8e9e05c52164694d")
@exact_arguments("ID|NAME", _NO_ID)
def remove_member(text: str) -> None:
    """Remove a member. It cannot rejoin with its old data."""
    identity, response = _ask_about(text, methods.MEMBER_REMOVE, lambda found: pb.MemberRemoveRequest(ID=found))
    show_changed(response, identity, "removed from")


@member.command(example="member update m3 --peer-urls=https://10.0.0.5:2380")
@exact_arguments("ID|NAME", _NO_ID)
@_peer_urls_option
def update(text: str, peer_urls: str) -> None:
    """Change the peer URLs of a member."""
    identity, response = _ask_about(
        text,
        methods.MEMBER_UPDATE,
        lambda found: pb.MemberUpdateRequest(ID=found, peerURLs=_parse_peer_urls(peer_urls)),
    )
    show_changed(response, identity, "updated in")


@member.command(example="member promote 8e9e05c52164694d")
@exact_arguments("ID|NAME", _NO_ID)
@connected
async def promote(channel: Channel, text: str) -> None:
    """Promote a learner to a voting member. The learner must have caught up."""
    from twistedkv.admin.membership.changes import MembershipError, check_not_replica, find_member  # slow to import

    listed = await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    with as_command_error(MembershipError):
        found = find_member(listed.members, text)
    identity = _parse_member_id(text) if found is None else found.ID
    check_not_replica(listed.members, identity)
    if any(identity == member.ID and member.isLearner and not member.name for member in listed.members):
        # The learner may be a replica. etcd and earlier releases would promote it without waiting to find out.
        raise LearnerNotReadyError
    response = await channel.unary(methods.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=identity))
    show_changed(response, identity, "promoted in")


@member.command(example="member replace m3 m4 --peer-urls=https://10.0.0.4:2380")
@click.argument("arguments", nargs=-1, metavar="OLD [NEW]")
@click.option(
    "--peer-urls", default="", metavar="URLS", help="Peer URLs of the new member.  [default: those of the old member]"
)
@click.option(
    "--timeout",
    "timeout_s",
    type=Duration(),
    default="1h",
    show_default=True,
    help="Timeout for the new member to start and catch up.",
)
def replace(arguments: tuple[str, ...], peer_urls: str, timeout_s: float) -> None:
    """Replace a member, specified by ID or name, with a new one.

    Adds the new member as a learner, and prints the command that starts it or, in a cluster without its own CA, its
    startup settings. When the learner has caught up, promotes it and removes the old member. Stops if the cluster could
    lose its quorum.

    A member that is down is removed first. The new member may then have the same name and peer URLs, which is the
    default. The printed command then also works on a machine with another address. To resume after an interruption,
    repeat the command with --peer-urls.

    As with `member invite`, the command that starts the new member is the only line on standard output.
    """
    if (format_name := current_settings().write_out) not in ("simple", "json"):  # Fail before any member is removed.
        raise CommandError(f"{format_name} not supported as output format", ExitStatus.BAD_FEATURE)
    if len(arguments) not in (1, 2):
        text = "member replace needs the ID or name of the old member, and perhaps the name of the new member"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    given_urls = [url.strip() for url in _parse_peer_urls(peer_urls)] if peer_urls else []
    from twistedkv.admin.membership.changes import MembershipError  # slow to import
    from twistedkv.admin.membership.replacement import ReplacementResult, replace_member, with_defaults

    report = partial(click.echo, err=True)
    is_invited = False

    async def carry_out(channel: Channel) -> ReplacementResult:
        members = await _members(channel, linearizable=False)
        old_text, new_name, urls = with_defaults(members, arguments[0], "".join(arguments[1:]), given_urls)

        async def on_added(response: pb.MemberAddResponse) -> None:
            nonlocal is_invited
            offer = await offer_to_join(channel, new_name, urls, promotes=True)
            is_invited = offer.invitation is not None
            added, *variables = added_lines(response, new_name, ",".join(urls))
            report(added if is_invited else "\n".join([added, *variables]))
            is_inherited = any(set(member.peerURLs) == set(urls) for member in members)
            offer.show(response.member, members, may_move=is_inherited, is_result=True)
            report(f"\nWaiting for {new_name} to start with an empty data directory")

        return await replace_member(
            channel, old_text, new_name, urls, timeout_s=timeout_s, report=report, on_added=on_added
        )

    with as_command_error(MembershipError):
        response, new, removed = run_connected(carry_out)
    identity, change = (new.ID, "promoted in") if removed is None else (removed.ID, "removed from")
    if is_invited:
        report(changed_line(response, identity, change))
    else:
        show_changed(response, identity, change)


@member.command("list", example="member list -w table")
@no_arguments
@consistency_option
def list_members(consistency: str) -> None:
    """List all members: ID, status, name, peer URLs, client URLs, and whether the member is a learner.

    A replica is a learner whose name ends with @replica.
    """
    if consistency not in ("l", "s"):
        raise CommandError(f"unknown consistency flag {quoted(consistency)}", ExitStatus.BAD_FEATURE)
    request = pb.MemberListRequest(linearizable=consistency == "l")
    response = ask(methods.MEMBER_LIST, request)
    show_members(response)


def _ask_about[Q: Message, R: Message](
    text: str, method: Method[Q, R], request_for: Callable[[int], Q]
) -> tuple[int, R]:
    """Make a call about the member with this ID or name, and return its ID and the response."""
    if re.fullmatch("[0-9].*|[0-9a-fA-F]{10,}", text):
        identity = _parse_member_id(text)
        return identity, ask(method, request_for(identity))

    async def find_and_ask(channel: Channel) -> tuple[int, R]:
        identity = await _id_of(channel, text)
        return identity, await channel.unary(method, request_for(identity))

    return run_connected(find_and_ask)


async def _id_of(channel: Channel, name: str) -> int:
    """The ID of the member with this name, or else ``name`` parsed as an ID.

    Short names such as ``c`` are also hexadecimal numbers, so names take precedence.
    """
    from twistedkv.admin.membership.changes import MembershipError, find_member  # slow to import

    with suppress(KVError), as_command_error(MembershipError):
        if found := find_member(await _members(channel, linearizable=True), name):
            return found.ID
    return _parse_member_id(name)


def _parse_member_id(text: str) -> int:
    with as_command_error(
        ValueError, text="bad member ID arg ({}), expecting ID in Hex", status=ExitStatus.BAD_ARGUMENTS
    ):
        return parse_hex_id(text)


def _parse_peer_urls(text: str) -> list[str]:
    if not text:
        raise CommandError("member peer urls not provided", ExitStatus.BAD_ARGUMENTS)
    urls = text.split(",")
    with as_command_error(URLsError):
        check_urls(urls)
    return urls
