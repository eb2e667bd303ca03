"""``alarm``, ``defrag``, ``move-leader`` and ``downgrade``."""

from math import inf
from typing import TYPE_CHECKING

import click

from twistedkv.admin.servers import get_status
from twistedkv.cli.admin.servers import cluster_option, selected_endpoints
from twistedkv.cli.arguments import (
    exact_arguments,
    ignored_timeout_option,
    no_arguments,
    parse_hex_id,
    password_command_option,
    storage_option,
)
from twistedkv.cli.command import Command, Group, current_settings
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.memberoptions import member_options
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.output import UnquotedText, header_fields, id_value, show
from twistedkv.cli.session import ask, connected, run_connected
from twistedkv.client import methods
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import KVError
from twistedkv.gocompat.durations import duration_text
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel


@click.group(cls=Group)
def alarm() -> None:
    """List and disarm alarms. A member raises an alarm when its database is full or its data is corrupt."""


@alarm.command("list")
@exact_arguments("", "alarm list command accepts no arguments")
def list_alarms() -> None:
    """List all alarms."""
    _show_alarms(ask(methods.ALARM, pb.AlarmRequest()))


@alarm.command()
@exact_arguments("", "alarm disarm command accepts no arguments")
@connected
async def disarm(channel: Channel) -> None:
    """Disarm all alarms. First, free space with compaction and defrag, or increase the quota."""
    disarmed = pb.AlarmResponse()
    for raised in (await channel.unary(methods.ALARM, pb.AlarmRequest())).alarms:
        request = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=raised.memberID, alarm=raised.alarm)
        disarmed.alarms.extend((await channel.unary(methods.ALARM, request)).alarms)
    _show_alarms(disarmed)


@click.command(cls=Command, example="defrag --cluster")
@cluster_option
@click.option("--data-dir", metavar="DIR", type=ANY_PATH, help="Defragment the data directory of a stopped member.")
@storage_option
@password_command_option
@no_arguments
@ignored_timeout_option
@member_options("storage", "storage-password-command")
def defrag(data_dir: str | None, storage: str, storage_password_command: str) -> None:
    """Release unused disk space. A server may not respond during defragmentation.

    The time grows with the database, so there is no timeout unless you set --command-timeout.
    """
    if data_dir is not None:
        from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogPublisher

        from twistedkv.app.data.offline import defragment
        from twistedkv.cli.admin.snapshotfiles import file_errors
        from twistedkv.config.load import load_config

        def print_warning(event: LogEvent) -> None:
            if event["log_level"] is LogLevel.warn:
                click.echo(f"Warning: {formatEvent(event)}", err=True)

        globalLogPublisher.addObserver(print_warning)  # type: ignore[arg-type]
        try:
            with file_errors():
                options = {"storage": storage, "storage-password-command": storage_password_command}
                defragment(load_config({"data-dir": data_dir, **options}, {}))
        finally:
            globalLogPublisher.removeObserver(print_warning)  # type: ignore[arg-type]
        return

    async def defragment_each(channel: Channel) -> bool:
        complete = True
        timeout_s = None if "command_timeout" in current_settings().given else inf
        for endpoint in await selected_endpoints(channel):
            began_s = channel.reactor.seconds()
            error = ""
            async with channel.only(endpoint, wait_for_ready=timeout_s is None) as server_channel:
                try:
                    await server_channel.unary(methods.DEFRAGMENT, pb.DefragmentRequest(), timeout_s)
                except KVError as refused:
                    error = refused.text
            took = duration_text(channel.reactor.seconds() - began_s)
            if error:
                complete = False
                click.echo(f"Failed to defragment etcd member[{endpoint}]. took {took}. ({error})", err=True)
            else:
                click.echo(f"Finished defragmenting etcd member[{endpoint}]. took {took}")
        return complete

    if not run_connected(defragment_each):
        click.get_current_context().exit(ExitStatus.ERROR)


@click.command("move-leader", cls=Command, example="move-leader 8e9e05c52164694d")
@exact_arguments("ID", "move-leader command needs 1 argument")
def move_leader(text: str) -> None:
    """Transfer leadership to another member. --endpoints must include the current leader."""
    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        target = parse_hex_id(text)

    async def move(channel: Channel) -> tuple[int, pb.MoveLeaderResponse]:
        answers, errors = await ask_all(channel, channel.known_endpoints, get_status, wait_for_ready=False)
        for endpoint, status in answers:
            if status.leader == status.header.member_id:
                async with channel.only(endpoint) as leader:
                    request = pb.MoveLeaderRequest(targetID=target)
                    return status.leader, await leader.unary(methods.MOVE_LEADER, request)
        if errors:
            raise errors[-1][1]
        names = " ".join(endpoint.text for endpoint in channel.endpoints)
        raise CommandError(f"no leader endpoint given at [{names}]", ExitStatus.BAD_ARGUMENTS)

    leader, response = run_connected(move)
    show(response, [f"Leadership transferred from {leader:x} to {target:x}"])


@click.group(cls=Group)
def downgrade() -> None:
    """Prepare the cluster for a downgrade to the previous minor version."""


@downgrade.command(example="downgrade validate 3.6")
@click.argument("arguments", nargs=-1, metavar="VERSION")
def validate(arguments: tuple[str, ...]) -> None:
    """Check whether the cluster can be downgraded to VERSION."""
    _downgrade("validate", pb.DowngradeRequest.VALIDATE, _parse_version(arguments))


@downgrade.command("enable", example="downgrade enable 3.6")
@click.argument("arguments", nargs=-1, metavar="VERSION")
def enable_downgrade(arguments: tuple[str, ...]) -> None:
    """Start a downgrade to VERSION. Then replace the binary on one member at a time."""
    _downgrade("enable", pb.DowngradeRequest.ENABLE, _parse_version(arguments))


@downgrade.command()
@no_arguments
def cancel() -> None:
    """Cancel the downgrade."""
    _downgrade("cancel", pb.DowngradeRequest.CANCEL, "")


def _show_alarms(response: pb.AlarmResponse) -> None:
    lines = []
    fields = list(header_fields(response.header))
    for alarm in response.alarms:
        name = pb.AlarmType.Name(alarm.alarm)
        lines.append(f"memberID:{alarm.memberID} alarm:{name} ")
        fields += [("MemberID", id_value(alarm.memberID)), ("AlarmType", UnquotedText(name)), ""]
    show(response, lines, fields=fields)


def _parse_version(arguments: tuple[str, ...]) -> str:
    if len(arguments) != 1:
        raise CommandError(
            "too many arguments" if arguments else "TARGET_VERSION not provided", ExitStatus.BAD_ARGUMENTS
        )
    if not arguments[0]:
        raise CommandError("target version not provided", ExitStatus.BAD_ARGUMENTS)
    return arguments[0]


def _downgrade(name: str, action: pb.DowngradeRequest.DowngradeAction, version: str) -> None:
    request = pb.DowngradeRequest(action=action, version=version)
    response = ask(methods.DOWNGRADE, request)
    show(response, [f"Downgrade {name} success, cluster version {response.version}"])
