"""``service disable``, ``enable`` and ``forget``: take instances out and put them back, and remove dead nodes."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NoReturn

import click
from twisted.internet.task import deferLater

from twistedkv.agent.http.catalog import described_status
from twistedkv.agent.messages import say
from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.output import show
from twistedkv.cli.services.listing import reading_instances, service_name
from twistedkv.cli.session import connected
from twistedkv.client.discovery.instances import Instance, InstanceIdentity
from twistedkv.client.discovery.nodes import forget_node
from twistedkv.client.discovery.statuses import (
    MAX_REASON_LENGTH,
    STATUSES,
    Entry,
    HealthReport,
    State,
    Status,
    begin_maintenance,
    end_maintenance,
    read_entries,
    statuses_of,
)
from twistedkv.client.transport.channel import Channel
from twistedkv.text.printable import printable

REACTION_S: Final = 5.0  # The programs that have registered the instances get this long to react.

_POLL_S: Final = 0.1
_NAMED: Final = 10  # A message lists at most this many addresses.

Entries = Mapping[bytes, Entry]

_name_argument = click.argument("name", callback=service_name)
_addresses_argument = click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)


@click.command(cls=Command, example="service disable web 10.0.0.5:8080 --reason 'new disk'")
@_name_argument
@_addresses_argument
@click.option("--reason", default="", metavar="TEXT", help="Reason to show next to the instance.")
@connected
async def disable(channel: Channel, name: str, addresses: Sequence[str], reason: str) -> None:
    """Put instances into maintenance, from any machine.

    The instances receive no requests until they are enabled, even if they restart. Their programs and checks keep
    running. An ADDRESS means all instances of the service there, and without a port, all on that host. The command
    waits up to five seconds for the instances to react, and then prints their states.
    """
    if len(reason) > MAX_REASON_LENGTH:
        raise CommandError(f"a reason can have {MAX_REASON_LENGTH} characters", ExitStatus.BAD_ARGUMENTS)
    statuses = await _matching_statuses(channel, name, addresses)
    for status in {status.instance.address: status for status in statuses}.values():
        await begin_maintenance(channel, status, printable(reason.encode(errors="replace")))
    entries = await _after_reaction(channel, name, statuses, _yet_to_leave)
    _show(statuses, entries)
    disabled = {status.instance.identity for status in statuses}
    for key, entry in entries.items():
        if isinstance(entry, Instance) and entry.identity in disabled:
            say(
                f"{printable(key)} still exists, so readers that know only such keys, as Go's resolver does, still find"
                " the instance; delete the key, or stop the program that has registered it"
            )


@click.command(cls=Command, example="service enable web 10.0.0.5:8080")
@_name_argument
@_addresses_argument
@connected
async def enable(channel: Channel, name: str, addresses: Sequence[str]) -> None:
    """Take instances out of maintenance. They receive requests again if their checks pass."""
    statuses = await _matching_statuses(channel, name, addresses)
    for status in statuses:
        await end_maintenance(channel, status.instance)
    _show(statuses, await _after_reaction(channel, name, statuses, _yet_to_return))


@click.command(cls=Command, example="service forget n2")
@click.argument("node")
@connected
async def forget(channel: Channel, node: str) -> None:
    """Remove a node that is down, and its instances, from the catalog.

    This is for machines that ran `tkv service serve --consul-register`. A node whose agent is running stays, and one
    whose agent starts again returns with its services. To prevent that, also delete the prefix consul/agents/NODE/.
    """
    node = printable(node.lower().encode(errors="replace"))
    if not await forget_node(channel, node):
        raise CommandError(f"there is no node {node}; `tkv service list` shows the nodes of instances")
    show(None, [f"{node} is removed, unless its agent is running"], {"node": node})


async def _read(channel: Channel, name: str) -> Entries:
    def refuse() -> NoReturn:
        raise CommandError(f"maintenance needs the permission readwrite for the prefix {STATUSES.decode()}{name}/")

    with reading_instances(name):
        return await read_entries(channel, name, refuse)


async def _matching_statuses(channel: Channel, name: str, addresses: Sequence[str]) -> list[Status]:
    """The instances with these addresses. Each address has to match, so that a typo does not look like success."""
    if not name:
        raise CommandError("the name of the service is empty", ExitStatus.BAD_ARGUMENTS)
    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        patterns = [Instance(name, address) for address in addresses]
    known = statuses_of(await _read(channel, name))
    if not known:
        raise CommandError(f"the service {name} has no instances; `tkv service list` shows the services")
    for pattern in patterns:
        if not any(_matches(pattern, status.instance) for status in known):
            some = ", ".join(status.instance.address for status in known[:_NAMED])
            more = f" and {len(known) - _NAMED} more" if len(known) > _NAMED else ""
            raise CommandError(f"{name} has no instance at {pattern.address}, but at {some}{more}")
    return [status for status in known if any(_matches(pattern, status.instance) for pattern in patterns)]


def _matches(pattern: Instance, instance: Instance) -> bool:
    return pattern.host == instance.host and pattern.port in (None, instance.port)


async def _after_reaction(
    channel: Channel, name: str, statuses: Sequence[Status], awaited: Callable[[Entries], set[InstanceIdentity]]
) -> Entries:
    """Poll the service's entries until none of the instances is ``awaited``, or for at most ``REACTION_S``."""
    clock = channel.reactor
    until_s = clock.seconds() + REACTION_S
    while True:
        entries = await _read(channel, name)
        if clock.seconds() >= until_s or awaited(entries).isdisjoint(status.instance.identity for status in statuses):
            return entries
        await deferLater(clock, _POLL_S)


def _yet_to_leave(entries: Entries) -> set[InstanceIdentity]:
    """The instances whose keys are still to be deleted. Only a program with a health report reacts to maintenance."""
    return {report.identity for report in _live_reports(entries)} & _listed(entries)


def _yet_to_return(entries: Entries) -> set[InstanceIdentity]:
    well = (report for report in _live_reports(entries) if all(check.is_passing for check in report.checks))
    return {report.identity for report in well if not report.is_leaving} - _listed(entries)


def _live_reports(entries: Entries) -> list[HealthReport]:
    return [entry for entry in entries.values() if isinstance(entry, HealthReport) and not entry.is_retained]


def _listed(entries: Entries) -> set[InstanceIdentity]:
    """The instances that have a key below ``services/``."""
    return {entry.identity for entry in entries.values() if isinstance(entry, Instance)}


def _show(statuses: Sequence[Status], entries: Entries) -> None:
    """Print the current state of the instances."""
    now = {status.instance.identity: status for status in statuses_of(entries)}
    lines, described = [], []
    for instance in (status.instance for status in statuses):
        status = now.get(instance.identity)
        owner = f" ({instance.id} on {instance.node})" if instance.node else ""
        lines.append(f"{instance.service} {instance.address}{owner} is {_state_text(status)}")
        if status is not None:
            described.append(described_status(status))
    show(None, lines, described)


def _state_text(status: Status | None) -> str:
    if status is None:
        return "not registered; it can come back"
    if status.state is State.MAINTENANCE:
        return "in maintenance"
    if status.state is State.FAILING and not status.output:
        return "enabled, but its program has not put it back yet"
    reason = printable(" ".join(status.output.split()).encode(errors="replace"))
    return f"failing: {reason}" if status.state is State.FAILING else status.state
