"""``history``: the revisions of a key."""

import shutil
import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any, Final

import click

from twistedkv.admin.auditsearch import MAX_REVISIONS, known_authors
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.completion import complete_key
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.keyspace.diff import HIDDEN, VALUE_WIDTH, has_secret, shortened, show_secrets_option, value_changes
from twistedkv.cli.output import json_array, write_lines
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import progress, show_table, styled
from twistedkv.client.kv.history import KeyHistory, KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.timeparse import time_text
from twistedkv.text.printable import printable

_TITLES: Final = ("REVISION", "TIME", "CHANGE", "VERSION", "AUTHOR", "VALUE")
_OPTIONAL: Final = (1, 4)  # The indexes in _TITLES of the columns that are left out if they are empty.
_NUMBERS: Final = (0, 3)
_BESIDE_VALUE: Final = 60  # The other columns take this many characters.
_MIN_VALUE_WIDTH: Final = 20
_NO_HISTORY: Final = (
    "The key does not exist and has no history. `diff PREFIX --from TIME` shows which keys with a prefix have changed."
)


@click.command(cls=Command)
@click.argument("key", shell_complete=complete_key)
@click.option("--diff", "with_changes", is_flag=True, help="Show how each revision changed the value.")
@click.option("--full", is_flag=True, help="Print whole values.")
@show_secrets_option
def history(key: str, with_changes: bool, full: bool, show_secrets: bool) -> None:
    """Show the revisions of a key, newest first.

    Shows the time of each revision, if the server has recorded it, and the beginning of the value. In a terminal and in
    JSON, it also shows the author if a member's audit log has recorded one. Compacted revisions are not available. With
    "-w json", values are complete, and the oldest revision comes first. Values that look like secrets are not shown;
    in JSON, they are null.

    \b
    Examples:
      tkv history /config/theme
      tkv history /config/theme --diff
    """
    name = key_bytes(key)
    if current_settings().write_out == "json":
        with json_array() as add:
            _read(name, lambda revision, author: add(_revision_value(revision, author, show_secrets)), sys.stdout)
    elif with_changes and current_settings().write_out == "simple":
        found: list[list[str]] = []
        _read(name, lambda revision, author: found.append(list(_revision_lines(revision, author, show_secrets))))
        write_lines(line for lines in reversed(found) for line in lines)
    else:
        rows: list[Sequence[str]] = []
        width = None if full else _value_width()
        _read(name, lambda revision, author: rows.append(_revision_row(revision, author, width, show_secrets)))
        rows.reverse()
        _show_rows(rows)


def _read(key: bytes, use: Callable[[KeyRevision, str], None], output: IO[Any] | None = None) -> None:
    """Call ``use`` for each revision and its author, oldest first. ``output`` is where it prints, if it does."""

    async def read(channel: Channel) -> None:
        key_history = KeyHistory(channel, key)
        count = 0
        newest: deque[KeyRevision] = deque()  # These revisions are held back until their authors have been looked up.
        with progress("Reading", "revisions", output) as report:
            async for page in key_history.pages():
                newest.extend(page)
                while len(newest) > MAX_REVISIONS:
                    use(newest.popleft(), "")
                count += len(page)
                report(count, 0)
            revisions = [change.event.kv.mod_revision for change in newest]
            # Piped text has no column for authors, because scripts count its columns.
            has_room = current_settings().write_out == "json" or sys.stdout.isatty()
            authors = await known_authors(channel, key, revisions) if has_room else {}
            for change in newest:
                use(change, printable(authors.get(change.event.kv.mod_revision, "").encode()))
        if key_history.compacted:
            times = await known_times(channel, [key_history.compacted])
            when = f" ({time_text(times[key_history.compacted])})" if times else ""
            click.echo(f"Revisions before {key_history.compacted}{when} have been compacted.", err=True)
        if not count:
            click.echo(_NO_HISTORY, err=True)

    run_connected(read)


def _revision_value(entry: KeyRevision, author: str, show_secrets: bool) -> dict[str, object]:
    pair = entry.event.kv
    value: dict[str, object] = {"revision": pair.mod_revision}
    if entry.time:
        value["time"] = f"{entry.time:%Y-%m-%dT%H:%M:%SZ}"
    if author:
        value["author"] = author
    if entry.change == "deleted":
        return value | {"deleted": True}
    text = printable(pair.value) if show_secrets or not has_secret(pair.key, pair.value) else None
    return value | {"version": pair.version, "lease": pair.lease, "value": text}


def _revision_lines(entry: KeyRevision, author: str, show_secrets: bool) -> Iterator[str]:
    """A title, and how the value was changed."""
    deleted = " (deleted)" if entry.change == "deleted" else ""
    title = f"revision {entry.event.kv.mod_revision}{deleted}"
    yield styled(f"{title}  {_time_cell(entry)}  {author}".rstrip(), fg="yellow")
    old, new = entry.value_before, entry.event.kv.value
    is_hidden = not show_secrets and old != new and has_secret(entry.event.kv.key, old, new)
    yield from (f"    {line}" for line in ([styled(HIDDEN, dim=True)] if is_hidden else value_changes(old, new)))


def _revision_row(entry: KeyRevision, author: str, width: int | None, show_secrets: bool) -> Sequence[str]:
    """The cells of a table. ``width`` is that of the value; None prints all of it."""
    pair = entry.event.kv
    value = readable(pair.value) if width is None else shortened(pair.value, width)
    if not show_secrets and entry.change != "deleted" and has_secret(pair.key, pair.value):
        value = HIDDEN
    return str(pair.mod_revision), _time_cell(entry), entry.change, str(pair.version or ""), author, value


def _time_cell(entry: KeyRevision) -> str:
    return time_text(entry.time) if entry.time else ""


def _value_width() -> int:
    if not sys.stdout.isatty():
        return VALUE_WIDTH
    return max(_MIN_VALUE_WIDTH, shutil.get_terminal_size().columns - _BESIDE_VALUE)


def _show_rows(rows: Sequence[Sequence[str]]) -> None:
    """Print the table, without the columns of times and authors if none are known."""
    columns = [at for at in range(len(_TITLES)) if at not in _OPTIONAL or any(row[at] for row in rows)]
    cells = [[row[at] for at in columns] for row in (_TITLES, *rows)]
    numbers = [at for at, column in enumerate(columns) if column in _NUMBERS]
    show_table(cells[0], cells[1:], None, numbers)
