"""``diff``: compares the keys and values of two prefixes, revisions or clusters."""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace

import click

from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.encoding import columns, key_bytes, readable
from twistedkv.cli.failures import CommandError, SignalError
from twistedkv.cli.keyspace.revisions import parse_point, resolve_point
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.cli.options import GlobalSettings
from twistedkv.cli.output import json_array, show, write_lines
from twistedkv.cli.session import open_channel, run_connected
from twistedkv.cli.terminal import progress, styled
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.keyspace.comparing import KeyDifference, differences
from twistedkv.keyspace.linediff import DiffLimits, DiffLine, DiffMark, line_diff
from twistedkv.keyspace.redaction import looks_secret
from twistedkv.text.printable import printable

_FAILED = 2  # Like diff(1), the command exits with this status if the comparison fails.
VALUE_WIDTH = 72  # A value takes at most this many columns beside its key.
MAX_CHANGED_LINES = 10_000  # The limit applies to each value separately.
_DIFF_LIMITS = DiffLimits(
    context_lines=1, changed_lines=MAX_CHANGED_LINES, line_characters=1000, counts_unchanged=False
)
_SIGNS = {DiffMark.SAME: "  ", DiffMark.REMOVED: "- ", DiffMark.ADDED: "+ ", DiffMark.NOTE: ""}
_COLOURS = {DiffMark.REMOVED: "red", DiffMark.ADDED: "green"}
HIDDEN = "(the value looks like a secret; --show-secrets shows it)"

show_secrets_option = click.option("--show-secrets", is_flag=True, help="Show values that look like secrets.")


@click.command(cls=Command)
@click.argument("left", metavar="PREFIX")
@click.argument("right", metavar="[OTHER_PREFIX]", required=False)
@click.option(
    "--from",
    "--rev",
    "left_point",
    default="0",
    metavar="TIME|REVISION",
    help="Time or revision of the left side. [default: now]",
)
@click.option(
    "--to",
    "--to-rev",
    "right_point",
    default="0",
    metavar="TIME|REVISION",
    help="Time or revision of the right side. [default: now]",
)
@click.option("--with", "other", metavar="PROFILE|URL", help="Cluster of the right side.")
@click.option("--names-only", is_flag=True, help="Print only the keys.")
@show_secrets_option
def diff(left: str, right: str | None, left_point: str, right_point: str, other: str | None, **shown: bool) -> int:
    """Compare prefixes, times, revisions or clusters.

    "-" marks keys that exist only on the left side, "+" those only on the right side, and "~" keys with different
    values. The exit status is 0 without differences, 1 with differences, and 2 if the comparison failed.
    Values that look like secrets are compared, but not shown. In JSON, they are null.

    \b
    Examples:
      tkv diff /config/ /staging/config/
      tkv diff /config/ --from="1 hour ago"
      tkv diff /config/ --from=1200 --to=2026-12-17T14:00
      tkv diff /config/ --with=test
    """
    settings = current_settings()
    if settings.write_out not in ("simple", "json"):
        show(None, [])  # This raises the error for an unsupported format.
    second = _settings_of(other, settings) if other else settings

    async def print_differences(channel: Channel) -> int:
        count = 0
        async with open_channel(second, channel.reactor) if other else nullcontext(channel) as far:
            first = RangeScan(channel, key_bytes(left), await resolve_point(channel, parse_point(left_point)))
            prefix = key_bytes(left if right is None else right)
            last = RangeScan(far, prefix, await resolve_point(far, parse_point(right_point)))
            with progress("Comparing", "keys", sys.stdout) as report, _printer(first.prefix, **shown) as add:
                async for difference in differences(first, last, report):
                    add(difference)
                    count += 1
        return count

    with failing_like_diff():
        return int(run_connected(print_differences) > 0)


@contextmanager
def failing_like_diff() -> Iterator[None]:
    """Give the errors of the block the exit status 2, because 1 means that there are differences."""
    try:
        yield
    except KVError as error:
        raise CommandError(error.text, _FAILED) from None
    except SignalError:  # The process must end by its signal.
        raise
    except CommandError as error:
        raise CommandError(str(error), _FAILED, error.hint) from None


def _settings_of(other: str, settings: GlobalSettings) -> GlobalSettings:
    """The settings for the other cluster. For a URL, keep certificates and user."""
    if "://" not in other:
        return GlobalSettings(
            profile=other,
            command_timeout=settings.command_timeout,
            dial_timeout=settings.dial_timeout,
            keepalive_time=settings.keepalive_time,
            keepalive_timeout=settings.keepalive_timeout,
            max_request_bytes=settings.max_request_bytes,
            max_recv_bytes=settings.max_recv_bytes,
        )
    return replace(settings, endpoints=(other,), given=settings.given | {"endpoints"}, is_complete=False)


@contextmanager
def _printer(prefix: bytes, names_only: bool, show_secrets: bool) -> Iterator[Callable[[KeyDifference], None]]:
    """Provide a function that prints a difference.

    Keys are shown without ``prefix``. In text output, a key that equals the prefix is shown in full instead of empty.
    """

    def hides(diff: KeyDifference) -> bool:
        return not show_secrets and any(has_secret(pair.key, pair.value) for pair in (diff.left, diff.right) if pair)

    if current_settings().write_out == "json":
        with json_array() as add:
            yield lambda diff: add(_difference_value(diff, hides(diff)))
    else:
        yield lambda diff: write_lines(
            difference_lines(replace(diff, key=diff.key or prefix), names_only, not names_only and hides(diff))
        )


def has_secret(key: bytes, *values: bytes) -> bool:
    """Whether one of the values of a key looks like a secret. ``key`` includes its prefix."""
    return any(looks_secret(key, value) for value in values)


def _difference_value(diff: KeyDifference, is_hidden: bool) -> dict[str, object]:
    sides = {"left": diff.left, "right": diff.right}
    return {
        "key": printable(diff.key),
        **{name: None if is_hidden else printable(pair.value) for name, pair in sides.items() if pair is not None},
    }


def difference_lines(diff: KeyDifference, names_only: bool, is_hidden: bool) -> Iterator[str]:
    """How ``diff`` prints a difference."""
    name, has_values = readable(diff.key), not (names_only or is_hidden)
    if diff.left is not None and diff.right is not None:
        yield styled(f"~ {name}", fg="yellow")
        if has_values:
            yield from (f"    {line}" for line in value_changes(diff.left.value, diff.right.value))
    else:
        sign, colour, pair = ("-", "red", diff.left) if diff.right is None else ("+", "green", diff.right)
        value = f"  {shortened(pair.value)}" if has_values and pair is not None else ""
        yield styled(f"{sign} {name}", fg=colour) + styled(value, dim=True)
    if is_hidden:
        yield styled(f"    {HIDDEN}", dim=True)


def shortened(value: bytes, width: int = VALUE_WIDTH) -> str:
    """The beginning of a value in one line of at most ``width`` columns."""
    text = printable(value[: 4 * width])
    if columns(text) <= width and len(value) <= 4 * width:
        return text
    text = text[: width - 1]
    while columns(text) >= width:
        text = text[:-1]
    return f"{text}…"


def value_changes(old: bytes, new: bytes) -> Iterator[str]:
    """The lines that differ between two values, with their context."""
    # An empty value needs no note: its side has no lines, and the callers say whether the key exists.
    return styled_lines(line_diff(old or None, new or None, _DIFF_LIMITS))


def styled_lines(lines: Iterable[DiffLine]) -> Iterator[str]:
    """The lines of a diff with their signs. On a terminal, the parts that differ are highlighted."""
    for line in lines:
        first, *others = line.pieces
        pieces = [_SIGNS[line.mark] + first, *others]
        if not any(others):
            pieces = [pieces[0].rstrip()]
        colour = _COLOURS.get(line.mark)
        yield "".join(styled(piece, fg=colour, reverse=at % 2 == 1 or None) for at, piece in enumerate(pieces) if piece)
