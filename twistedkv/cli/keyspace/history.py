"""``history``: the revisions of a key. :mod:`twistedkv.cli.keyspace.changelog` has those of a prefix."""

import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any, Final

import click

from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.completion import complete_key
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.keyspace.changelog import (
    DEFAULT_LIMIT,
    origin_cells,
    origin_fields,
    report_compaction,
    show_changelog,
    title_line,
)
from twistedkv.cli.keyspace.diff import HIDDEN, VALUE_WIDTH, has_secret, shortened, show_secrets_option, value_changes
from twistedkv.cli.output import json_array, write_lines
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import progress, show_table, styled
from twistedkv.client.kv.history import KeyHistory, KeyRevision
from twistedkv.client.transport.channel import Channel
from twistedkv.text.printable import printable

_TITLES: Final = ("REVISION", "TIME", "CHANGE", "VERSION", "AUTHOR", "MESSAGE", "VALUE")
_OPTIONAL: Final = (1, 4, 5)  # The indexes in _TITLES of the columns that are left out if they are empty.
_NUMBERS: Final = (0, 3)
_BESIDE_VALUE: Final = 60  # The other columns take this many characters.
_MIN_VALUE_WIDTH: Final = 20
_NO_HISTORY: Final = (
    "The key does not exist and has no history. `history --prefix` lists the changes of all keys with a prefix."
)


@click.command(cls=Command)
@click.argument("key", shell_complete=complete_key)
@click.option("--prefix", is_flag=True, help="List the changes of all keys that start with KEY.")
@click.option(
    "--limit",
    type=click.IntRange(0),
    metavar="N",
    help=f"With --prefix, list this many changes; 0 lists all. The default is {DEFAULT_LIMIT}.",
)
@click.option("--before", type=click.IntRange(1, 2**63 - 1), metavar="REV", help="With --prefix, list earlier changes.")
@click.option("--diff", "with_changes", is_flag=True, help="Show how each revision changed the value.")
@click.option("--full", is_flag=True, help="Print whole values.")
@show_secrets_option
def history(
    key: str, prefix: bool, limit: int | None, before: int | None, with_changes: bool, full: bool, show_secrets: bool
) -> None:
    """Show the revisions of a key, or the changes of a prefix, newest first.

    For a key, shows the time of each revision and the beginning of the value, and in a terminal or with --diff also the
    author and the message. With "-w json", values are complete, and the oldest revision comes first. Values that look
    like secrets are not shown; in JSON, they are null.

    With --prefix, lists each change with its revision, time, author, message and keys. The transactions of one import
    or revert are one change. A compaction leaves only the last change of each existing key.

    \b
    Examples:
      tkv history /config/theme
      tkv history /config/theme --diff
      tkv history --prefix /config/
    """
    name = key_bytes(key)
    if prefix and (with_changes or full):
        raise click.UsageError("--prefix lists no values; `diff PREFIX --from REV --to REV` shows them")
    if not prefix and (limit is not None or before):
        raise click.UsageError("--limit and --before require --prefix")
    if prefix:
        show_changelog(name, before or 0, DEFAULT_LIMIT if limit is None else limit)
    elif current_settings().write_out == "json":
        with json_array() as add:
            _read(name, lambda revision: add(_revision_value(revision, show_secrets)), sys.stdout)
    elif with_changes and current_settings().write_out == "simple":
        found: list[list[str]] = []
        _read(name, lambda revision: found.append(list(_revision_lines(revision, show_secrets))))
        write_lines(line for lines in reversed(found) for line in lines)
    else:
        rows: list[Sequence[str]] = []
        width = None if full else _value_width()
        _read(name, lambda revision: rows.append(_revision_row(revision, width, show_secrets)))
        rows.reverse()
        _show_rows(rows)


def _read(key: bytes, use: Callable[[KeyRevision], None], output: IO[Any] | None = None) -> None:
    """Call ``use`` for each revision, oldest first. ``output`` is where it prints, if it does."""

    async def read(channel: Channel) -> None:
        key_history = KeyHistory(channel, key)
        count = 0
        with progress("Reading", "revisions", output) as report:
            async for page in key_history.pages():
                for change in page:
                    use(change)
                count += len(page)
                report(count, 0)
        await report_compaction(channel, key_history.compacted)
        if not count:
            click.echo(_NO_HISTORY, err=True)

    run_connected(read)


def _revision_value(entry: KeyRevision, show_secrets: bool) -> dict[str, object]:
    pair = entry.event.kv
    value: dict[str, object] = {"revision": pair.mod_revision, **origin_fields(entry)}
    if entry.change == "deleted":
        return value | {"deleted": True}
    text = printable(pair.value) if show_secrets or not has_secret(pair.key, pair.value) else None
    return value | {"version": pair.version, "lease": pair.lease, "value": text}


def _revision_lines(entry: KeyRevision, show_secrets: bool) -> Iterator[str]:
    """A title, and how the value was changed."""
    deleted = " (deleted)" if entry.change == "deleted" else ""
    yield title_line(f"{entry.event.kv.mod_revision}{deleted}", entry)
    old, new = entry.value_before, entry.event.kv.value
    is_hidden = not show_secrets and old != new and has_secret(entry.event.kv.key, old, new)
    yield from (f"    {line}" for line in ([styled(HIDDEN, dim=True)] if is_hidden else value_changes(old, new)))


def _revision_row(entry: KeyRevision, width: int | None, show_secrets: bool) -> Sequence[str]:
    """The cells of a table. ``width`` is that of the value; None prints all of it."""
    pair = entry.event.kv
    value = readable(pair.value) if width is None else shortened(pair.value, width)
    if not show_secrets and entry.change != "deleted" and has_secret(pair.key, pair.value):
        value = HIDDEN
    time, *origin = origin_cells(entry)
    if not sys.stdout.isatty():  # Scripts count the columns.
        origin = ["", ""]
    return str(pair.mod_revision), time, entry.change, str(pair.version or ""), *origin, value


def _value_width() -> int:
    if not sys.stdout.isatty():
        return VALUE_WIDTH
    return max(_MIN_VALUE_WIDTH, shutil.get_terminal_size().columns - _BESIDE_VALUE)


def _show_rows(rows: Sequence[Sequence[str]]) -> None:
    """Print the table, without the columns of times, authors and messages if none are known."""
    columns = [at for at in range(len(_TITLES)) if at not in _OPTIONAL or any(row[at] for row in rows)]
    cells = [[row[at] for at in columns] for row in (_TITLES, *rows)]
    numbers = [at for at, column in enumerate(columns) if column in _NUMBERS]
    show_table(cells[0], cells[1:], None, numbers)
