"""``member invite`` and ``user invite``."""

import re
import shlex
import sysconfig
from base64 import b64encode
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from twistedkv.admin.users.invitations import is_only_local, issue_invitation
from twistedkv.cli.admin.clustercerts import explaining_etcd, say
from twistedkv.cli.command import Command
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error, as_root
from twistedkv.cli.options import WholeSeconds
from twistedkv.cli.output import show
from twistedkv.cli.session import connected
from twistedkv.errors import KVError
from twistedkv.files import layout
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb import methods
from twistedkv.pb.diagnosis_pb2 import InspectRequest
from twistedkv.protocols.tls.spiffe import SCHEME

if TYPE_CHECKING:  # slow to import
    from twistedkv.admin.users.creation import NewUser
    from twistedkv.client.transport.channel import Channel

_SECRET_NAME: Final = re.compile(r"(?!.{254})[a-z0-9]+(?:(?:-+|\.)[a-z0-9]+)*")  # a DNS subdomain name
_MAX_TTL_S: Final = 365 * 86_400  # The server allows no more.


async def create_invitation(channel: Channel, request: pb.InviteRequest) -> pb.Invitation:
    """Have the cluster issue an invitation, or explain that it runs etcd."""
    with explaining_etcd():
        return await issue_invitation(channel, request)


class JoinInstructions(NamedTuple):
    """How to start a new member like the existing ones."""

    note: str = ""  # What the administrator has to do first, or to add to the command.
    command: str = "twistedkv"  # The part of the command line before --join.


async def join_instructions(channel: Channel, name: str) -> JoinInstructions:
    """Ask a member which of its options the new member ``name`` needs too."""
    try:
        member = await channel.unary(methods.INSPECT, InspectRequest(skips_links=True))
    except KVError:  # etcd does not have this call.
        return JoinInstructions()
    options = member.common_options
    if not options:
        return JoinInstructions()
    if f"--config-file={layout.CONFIG_FILE}" in options:
        return _instructions_for_setup(has_database_server="--storage" in options)
    notes = {
        "--encryption-key-file": f"a copy of the other members' file, with the key {member.key}",
        "--encryption-key-command": f"it has to print the key {member.key}",
        "--auth-token": "with copies of the other members' JWT keys",
    }
    lines = [f"  {option} ({notes[option]})" if option in notes else f"  {option}" for option in options]
    first = f"{name} does not inherit these options, so add them, with the files that they name:"
    return JoinInstructions("\n".join([first, *lines]))


def _instructions_for_setup(*, has_database_server: bool) -> JoinInstructions:
    """Return the instructions for a cluster that was installed with ``tkv setup``.

    The new machine probably has twistedkv at the same path as this member, or else at the path that the manual uses.
    """
    shared, here = layout.SHARED_DIRECTORY, Path(sysconfig.get_path("scripts"), "tkv")
    tar = as_root(f"tar -C {shared.parent}")
    lines = [
        f"First copy {shared}, which has the options and the encryption key, from a member to the new machine:",
        f"  {tar} -cf - {shared.name} | ssh HOST {tar} -xf -",
    ]
    if has_database_server:
        lines.append("Add --storage with an empty database to the command below, or the new member uses SQLite.")
    program = str(here) if shared.exists() else "/opt/twistedkv/bin/tkv"
    return JoinInstructions("\n".join(lines), as_root(f"{shlex.quote(program)} setup"))


def show_command(line: str, token: str) -> None:
    """Print the command that redeems an invitation on standard output."""
    show(None, [line], {"token": token, "command": line})


def _show_line(invitation: pb.Invitation, line: str, where: str) -> None:
    from twistedkv.config.invitations import InvitationToken

    token = InvitationToken(invitation).text
    limit = " and before the access ends" if invitation.access_ends else ""
    say(f"Run this {where}. It works once, within an hour{limit}; keep it secret until then.")
    show_command(line.format(token), token)


@click.command("invite", cls=Command, example="member invite b")
@click.argument("name")
@click.option("--replica", is_flag=True, help="Invite the member as a replica, which never votes.")
@click.option("--local", is_flag=True, help="The member will run on this machine, so allow loopback addresses.")
@connected
async def invite_member(channel: Channel, name: str, replica: bool, local: bool) -> None:
    """Print the command that starts a new member.

    The member creates its keys, gets its certificates, joins as a learner, and is promoted when it has caught up. The
    same command restarts it later, and resumes an interrupted join.

    Options such as --encryption-key-file are not inherited, so the command lists those that you have to add. A member
    without the cluster's encryption key is refused, and the invitation stays valid. In a cluster from `tkv setup`, it
    prints how to copy the options and the key, and a `tkv setup --join` command.

    If there are several invitations for one name, the first one used takes the name, and the others work only after
    that member is removed. A new invitation cancels an unfinished join under its name. To add a removed member again,
    delete its data directory, and invite it.

    If the existing member listens only on loopback, --local is required. Give the new member a separate address, such
    as --address=127.0.0.2.
    """
    if not _is_member_name(name):
        text = f"a member cannot have the name {name!r}; use letters, digits and dashes"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    invitation = await create_invitation(channel, pb.InviteRequest(name=name, is_member=True, allows_loopback=local))
    invitation.is_replica = replica
    instructions = await join_instructions(channel, name)
    if instructions.note:
        say(instructions.note)
    line = f"{instructions.command} --join {{}}" + (" --replica" if replica else "")
    where = "with ports of its own, such as those of --address=127.0.0.2" if local else f"on the machine of {name}"
    _show_line(invitation, line, where)


def _is_member_name(name: str) -> bool:
    from twistedkv.config.types import NAME

    try:
        return "/" not in name and NAME.parse(name) == name  # The name is also used for the data directory.
    except ValueError:
        return False


prefixes_option = click.option(
    "--prefix", "prefixes", multiple=True, metavar="PREFIX", help="Let the user read and write these keys. Repeatable."
)
services_option = click.option(
    "--service", "services", multiple=True, metavar="NAME", help="Let the user register this service. Repeatable."
)


def new_user(
    channel: Channel,
    name: str,
    prefixes: Sequence[str],
    services: Sequence[str],
    roles: Sequence[str] = (),
    read_only: bool = False,
) -> NewUser:
    """The user that a command creates for its options."""
    from twistedkv.admin.users.creation import NewUser  # slow to import
    from twistedkv.admin.users.teams import team_grants

    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        grants = team_grants([key_bytes(prefix).decode() for prefix in prefixes], services, is_read_only=read_only)
    return NewUser(channel, name, grants, say, roles, read_only)


@click.command("invite", cls=Command, example="user invite shop --prefix teams/shop/ --service shop")
@click.argument("name")
@prefixes_option
@services_option
@click.option("--read-only", is_flag=True, help="Let the user only read the keys of --prefix.")
@click.option("--role", "roles", multiple=True, metavar="NAME", help="Grant the user this existing role. Repeatable.")
@click.option("--ttl", "ttl_s", type=WholeSeconds(), help="End the access after this time, such as 1h or 90d.")
@click.option(
    "--kubernetes-secret",
    "secret",
    metavar="NAME",
    help="Instead of the command, print a Secret with a new key and its certificate, for `kubectl apply`.",
)
@connected
async def invite_user(
    channel: Channel,
    name: str,
    prefixes: Sequence[str],
    services: Sequence[str],
    read_only: bool,
    roles: Sequence[str],
    ttl_s: int | None,
    secret: str | None,
) -> None:
    """Create a user with access to its keys and services, and print the command with which it logs in.

    If the user does not exist and is not root, it is created without a password. Create one invitation for each
    machine.

    With --prefix or --service, which require authentication to be enabled, the user gets a new role of the same name,
    and the command lists its permissions. A prefix covers settings, locks and elections whose names start with it, and
    the rolling restarts of `tkv run`. A / is appended to a prefix that ends in a letter or digit. With either option,
    the user can also find all services.

    Permissions are only added, so you can run the command again to add a prefix, or after a failure. --read-only is
    refused if any role of the user can write.

    With --ttl, the certificate expires that long after this command, at most 365 days, and no renewal extends it. The
    user and its other certificates stay.
    """
    if read_only and (services or not (prefixes or roles)):
        raise CommandError("--read-only requires --prefix or --role, and excludes --service", ExitStatus.BAD_ARGUMENTS)
    if ttl_s is not None and not 0 < ttl_s <= _MAX_TTL_S:
        raise CommandError("--ttl must be between 1s and 365d", ExitStatus.BAD_ARGUMENTS)
    if secret is not None and not _SECRET_NAME.fullmatch(secret):
        text = f"a Secret cannot have the name {secret!r}; use lower-case letters, digits and dashes"
        raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
    if name.startswith(SCHEME):
        say("Warning: a workload with a certificate from its platform needs no invitation; use `tkv user add`.")
    with explaining_etcd():
        invitation = await new_user(channel, name, prefixes, services, roles, read_only).invite(ttl_s or 0)
    if invitation.access_ends:
        say(f"The access ends at {datetime.fromtimestamp(invitation.access_ends, UTC):%Y-%m-%d %H:%M:%S} UTC.")
    if secret is not None:
        await _show_secret(channel, invitation, secret)
        return
    here = "on this machine, because the cluster listens only on loopback"
    _show_line(invitation, "tkv login {}", here if is_only_local(invitation) else f"on the machine of {name}")


async def _show_secret(channel: Channel, invitation: pb.Invitation, name: str) -> None:
    """Redeem the invitation, and print the resulting files as a Secret of Kubernetes."""
    from tempfile import TemporaryDirectory

    from twistedkv.cli.connections.invitation import accept  # slow to import

    with TemporaryDirectory() as directory:
        profile = await accept(invitation, directory, channel.reactor, invitation.proxies)
        files = map(Path, (profile.cacert, profile.cert, profile.key))
        data = {file.name: b64encode(file.read_bytes()).decode() for file in files}
    lines = ["apiVersion: v1", "kind: Secret", "metadata:", f'  name: "{name}"', "data:"]
    lines += [f"  {file}: {content}" for file, content in data.items()]
    show(None, lines, {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
