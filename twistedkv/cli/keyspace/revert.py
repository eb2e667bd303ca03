"""``revert``: restores the values that keys had at a time or revision."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from typing import Final

import click

from twistedkv.cli.arguments import prefix_option
from twistedkv.cli.command import Command, settings
from twistedkv.cli.completion import complete_key
from twistedkv.cli.failures import CommandError, Status
from twistedkv.cli.keyspace.copying import LEASE_ADVICE
from twistedkv.cli.keyspace.diff import difference_lines
from twistedkv.cli.keyspace.revisions import parse_point, resolve_point
from twistedkv.cli.keyspace.scan import Scan
from twistedkv.cli.output import write_lines
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import key_count, progress, prompting
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, RPCError
from twistedkv.keyspace.comparing import differences
from twistedkv.keyspace.reverting import Reversal
from twistedkv.keyspace.timeparse import time_text

_NO_KEY: Final = "The key does not exist, and did not exist then. To revert all keys that start with it, add --prefix."
_NO_PREFIX: Final = "Nothing to revert: no key starts with this prefix, and none did then."
_EMPTY_STORE: Final = 1  # the revision before the first change
_AGAIN: Final = "run the command again to see what would change now"


@click.command(cls=Command)
@click.argument("key", shell_complete=complete_key)
@prefix_option
@click.option("--to", required=True, metavar="TIME|REVISION", help="Time or revision whose values to restore.")
@click.option("-y", "--yes", is_flag=True, help="Revert without a preview or confirmation.")
@click.option(
    "--with-leases/--without-leases",
    default=None,
    help="Restore deleted keys whose lease has ended as keys without a lease, or skip them.",
)
@connected
async def revert(channel: Channel, key: str, prefix: bool, to: str, yes: bool, with_leases: bool | None) -> Status:
    """Restore the values of a past time or revision.

    Shows what would change, and asks for confirmation. Then changes all keys in one transaction, or none if any of them
    has changed in the meantime. Keys that were created since then are deleted. If the server does not allow that many
    changes at once, 128 by default, the command says so and uses several transactions.

    A restored key gets its former lease. If that lease has ended, an existing key keeps its current lease, and a
    deleted key is skipped.

    \b
    Examples:
      tkv revert /config/theme --to="1 hour ago"
      tkv revert --prefix /config/ --to=1200
    """
    name, point = os.fsencode(key), parse_point(to)
    revision = await resolve_point(channel, point)
    if revision == _EMPTY_STORE and not isinstance(point, int):  # probably a wrong time zone; would delete all keys
        hint = "times are local unless they have a zone; to delete the keys, use `del`"
        raise CommandError(f"there were no keys yet at {time_text(point)}", hint=hint)
    now = Scan(channel, name, is_prefix=prefix)
    then = Scan(channel, name, revision, is_prefix=prefix)
    reversal = Reversal(channel, bool(with_leases), settings().max_request_bytes)
    lines: list[str] = []
    with progress("Comparing", "keys") as report:
        async for each in differences(now, then, report):
            change = replace(each, key=name + each.key)
            if await reversal.add(change) and not yes:
                lines += difference_lines(change)
    status = Status.OK
    if reversal.skipped and with_leases is None:
        status = Status.ERROR
        text = f"Skipped {key_count(reversal.skipped)} whose lease has ended. {LEASE_ADVICE.format(verb='restore')}"
        click.echo(text, err=True)
    if not reversal.count:
        missing = _NO_PREFIX if prefix else _NO_KEY
        click.echo("Nothing to revert." if now.count or then.count else missing)
        return status
    transactions = await reversal.plan()
    if not yes:
        times = await known_times(channel, [then.revision])
        when = f" ({time_text(times[then.revision])})" if times else ""
        write_lines(lines)
        click.echo(f"{key_count(reversal.count)} would change to revision {then.revision}{when}.")
        if transactions > 1:
            click.echo(f"That takes {transactions:,} transactions, so other clients can see a part of the change.")
        if not sys.stdin.isatty():
            click.echo("Nothing was changed. Add --yes to revert the keys.")
            return Status.ERROR
        with prompting():
            is_confirmed = click.confirm("Revert the keys?")
        if not is_confirmed:
            click.echo("Nothing was changed.")
            return Status.INTERRUPTED
    reverted = await _commit(reversal)
    several = f" in {transactions:,} transactions, the last one" if transactions > 1 else ""
    click.echo(f"Reverted {key_count(reversal.count)}{several} as revision {reverted}.")
    return status


async def _commit(reversal: Reversal) -> int:
    """Change all keys, and return the last revision."""
    revision = 0
    try:
        with progress("Reverting", "keys") as report:
            async for step in reversal.commit():
                revision = step.revision
                report(reversal.done, reversal.count)
    except (Exception, KeyboardInterrupt) as error:
        if isinstance(error, RPCError) and error.code is Code.ABORTED:
            raise CommandError(error.text, hint=_AGAIN) from None
        if reversal.done:
            click.echo(f"Stopped after {key_count(reversal.done)}. Run the command again to continue.", err=True)
        raise
    return revision
