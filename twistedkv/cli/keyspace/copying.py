"""Copies keys to the cluster: compares them first, shows what would change, asks, and writes what differs."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import click

from twistedkv.cli.failures import Status
from twistedkv.cli.terminal import key_count, printable, prompting, styled
from twistedkv.keyspace.transfer import Item, KeyWriter

LEASE_ADVICE: Final = "Add --with-leases to {verb} them, or --without-leases to leave them out."
_MAX_SHOWN: Final = 20  # changes


@dataclass(slots=True)
class CopyCounts:
    """The numbers of keys that a copy changes, or would change."""

    new: int = 0
    changed: int = 0
    same: int = 0
    too_large: int = 0  # not written, and not part of the total

    @property
    def written(self) -> int:
        """The number of keys that were written, or would be."""
        return self.new + self.changed

    @property
    def total(self) -> int:
        """The number of keys that were compared."""
        return self.written + self.same

    def add(self, key: bytes, is_new: bool, is_shown: bool) -> None:
        """Count a key that differs. Print the first ones if ``is_shown``."""
        if is_shown and self.written < _MAX_SHOWN:
            sign, colour = ("+", "green") if is_new else ("~", "yellow")
            click.echo(styled(f"{sign} {printable(key)}", fg=colour))
        elif is_shown and self.written == _MAX_SHOWN:
            click.echo("…")
        if is_new:
            self.new += 1
        else:
            self.changed += 1

    def __str__(self) -> str:
        return f"{self.new:,} new, {self.changed:,} changed, {self.same:,} unchanged"


Copy = Callable[[CopyCounts, bool], Awaitable[None]]
"""Compares all keys, counts them, and writes those that differ. If the flag is true, it only shows them."""


async def copy_after_asking(
    copy: Copy, verb: str, report_skipped: Callable[[], bool], *, yes: bool, dry_run: bool, can_ask: bool
) -> Status:
    """Show what would change, ask, and copy the keys. Returns the exit status, which is an error if keys are missing.

    Args:
        verb: what the user calls it: "import" or "export".
        report_skipped: prints which keys cannot be copied, and returns whether that is an error. Called after the
            first comparison or copy.
        yes: do not compare first, and do not ask.
    """
    has_skipped = False
    if not yes or dry_run:
        counts = CopyCounts()
        await copy(counts, True)
        click.echo(f"{key_count(counts.total)}: {counts}.")
        has_skipped = report_skipped()
        if dry_run or not counts.written:
            return Status.ERROR if has_skipped and not dry_run else Status.OK
        if not can_ask or not sys.stdin.isatty():
            click.echo(f"Nothing was changed. Add --yes to {verb} the keys.")
            return Status.ERROR
        with prompting():
            click.confirm(f"{verb.capitalize()} the keys?", abort=True)
    counts = CopyCounts()
    try:
        await copy(counts, False)
    except (Exception, KeyboardInterrupt):
        if counts.total:
            click.echo(f"Stopped after {key_count(counts.written)}. Run the command again to continue.", err=True)
        raise
    click.echo(f"{verb.capitalize()}ed {key_count(counts.written)}: {counts}.")
    if yes:
        has_skipped = report_skipped()
    return Status.ERROR if has_skipped or counts.too_large else Status.OK


async def write_items(writer: KeyWriter, batch: Sequence[Item], counts: CopyCounts, is_dry: bool) -> None:
    """Write a batch unless ``is_dry``, and count its keys."""
    written = await writer.write(batch, is_dry)
    if written.too_large:
        click.echo(f"Skipped {printable(written.too_large)}: its value is too large for the server", err=True)
        counts.too_large += 1
    for each in written.changes:
        counts.add(each.key, each.left is None, is_dry)
    counts.same += written.same
