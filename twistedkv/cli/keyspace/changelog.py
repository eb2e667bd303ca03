"""``history --prefix``: who has changed the keys of a prefix, when and why."""

from collections.abc import Callable, Iterator
from contextlib import aclosing

import click

from twistedkv.cli.command import current_settings
from twistedkv.cli.encoding import readable
from twistedkv.cli.output import json_array, write_lines
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import styled
from twistedkv.client.kv.changelog import ChangeEntry, Changelog
from twistedkv.client.kv.history import KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.timeparse import time_text
from twistedkv.pb.keys import prefix_range
from twistedkv.text.printable import printable

DEFAULT_LIMIT = 20


def show_changelog(prefix: bytes, before: int, limit: int) -> None:
    """Print the latest changes before a revision. 0 means no bound, also as the limit."""

    async def read(channel: Channel, show: Callable[[ChangeEntry], None]) -> None:
        changelog = Changelog(channel, *prefix_range(prefix), before)
        count, lowest = 0, 0
        async with aclosing(changelog.groups()) as groups:
            async for group in groups:
                if 0 < limit <= count:
                    click.echo(f"There are earlier changes; add --before {lowest} to list them.", err=True)
                    return
                for entry in group:
                    show(entry)
                count, lowest = count + len(group), min(entry.first_revision for entry in group)
        await report_compaction(channel, changelog.compacted)
        if not count:
            click.echo("There are no changes.", err=True)

    if current_settings().write_out == "json":
        with json_array() as add:
            run_connected(lambda channel: read(channel, lambda entry: add(_entry_value(entry))))
    else:
        run_connected(lambda channel: read(channel, lambda entry: write_lines(_entry_lines(entry))))


async def report_compaction(channel: Channel, compacted: int) -> None:
    """Say where the history begins, if that is at a compact revision."""
    if compacted:
        times = await known_times(channel, [compacted])
        when = f" ({time_text(times[compacted])})" if times else ""
        click.echo(f"Revisions before {compacted}{when} have been compacted.", err=True)


def origin_cells(entry: ChangeEntry | KeyRevision) -> tuple[str, str, str]:
    """The time, the author and the message, each on one line; empty if it is unknown."""
    return (
        time_text(entry.time) if entry.time else "",
        readable(entry.author.encode()),
        readable(entry.message.encode()),
    )


def origin_fields(entry: ChangeEntry | KeyRevision) -> dict[str, str]:
    """The time, the author and the message for JSON, as far as they are known."""
    time = f"{entry.time:%Y-%m-%dT%H:%M:%SZ}" if entry.time else ""
    return {name: text for name, text in [("time", time), ("author", entry.author), ("message", entry.message)] if text}


def title_line(revision: str, entry: ChangeEntry | KeyRevision) -> str:
    """The line above the details of a change."""
    return styled("  ".join([f"revision {revision}", *filter(None, origin_cells(entry))]), fg="yellow")


def _entry_lines(entry: ChangeEntry) -> Iterator[str]:
    first, last = entry.first_revision, entry.revision
    revisions = f"{first}-{last}" if first < last else str(last)
    yield title_line(f"{revisions} (partly compacted)" if entry.is_partial else revisions, entry)
    yield from (f"    {change}  {readable(key)}" for key, change in sorted(entry.keys.items()))


def _entry_value(entry: ChangeEntry) -> dict[str, object]:
    keys = [{"key": printable(key), "change": change} for key, change in sorted(entry.keys.items())]
    revisions = {"revision": entry.revision, "first_revision": entry.first_revision}
    return {**revisions, **origin_fields(entry), "keys": keys, "partial": entry.is_partial}
