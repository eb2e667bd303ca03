"""``service list``: the instances, and how they are doing."""

from __future__ import annotations

from datetime import UTC, datetime

import click

from twistedkv.admin.ages import age_text
from twistedkv.cli.command import Command
from twistedkv.cli.services.following import log_to_terminal, say
from twistedkv.cli.services.web import described
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import show_table
from twistedkv.client.kv.statuses import passing, read_statuses
from twistedkv.client.transport.channel import Channel


@click.command("list", cls=Command, example="service list web")
@click.argument("name", default="")
@click.option("--tag", default="", metavar="TAG", help="Only the instances with this tag.")
@connected
async def list_instances(channel: Channel, name: str, tag: str) -> None:
    """List the instances of all services, or of one."""
    log_to_terminal()
    instances, now = passing(await read_statuses(channel, name, tag)), datetime.now(UTC)
    rows = [(each.service, each.address, ",".join(each.tags), _age(each.since, now)) for each in instances]
    show_table(("SERVICE", "ADDRESS", "TAGS", "AGE"), rows, [described(each) for each in instances], numbers=(3,))
    if not instances:
        say("no such instance is registered; see `tkv service register --help`")


def _age(since: datetime | None, now: datetime) -> str:
    return "-" if since is None else age_text((now - since).total_seconds())
