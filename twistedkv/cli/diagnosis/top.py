"""``top``: the most frequently changed keys, and the busiest users."""

import itertools
from collections import Counter, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from shutil import get_terminal_size
from typing import Final

import click
from twisted.internet.defer import CancelledError
from twisted.internet.task import LoopingCall, deferLater
from twisted.python.failure import Failure

from twistedkv.admin.quotas import read_quotas
from twistedkv.cli.arguments import separator_option
from twistedkv.cli.command import Command, current_settings, prepare_long_run
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.listing import split_key
from twistedkv.cli.options import Duration
from twistedkv.cli.output import show, write_lines
from twistedkv.cli.quotas.views import busiest_users, show_notes, user_lines, user_value
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import is_rich, live, table_lines
from twistedkv.client import methods
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.text.printable import printable

_WINDOW: Final = 10  # The rates are averaged over this many intervals.
_MAX_ROWS: Final = 20  # This limit applies if there is no terminal.
_MIN_INTERVAL_S: Final = 0.1  # The minimum time between two requests for the users' usage.
_TITLES: Final = ("NAME", "PUTS/S", "DELETES/S", "BYTES/S", "CHANGES")


@dataclass(slots=True)
class ChangeCounter:
    """Counts changes by the first levels of their keys."""

    prefix: bytes
    separator: bytes
    depth: int
    interval_s: float
    total: Counter[bytes] = field(default_factory=Counter)
    _intervals: deque[Counter[tuple[str, bytes]]] = field(default_factory=lambda: deque([Counter()], _WINDOW))

    def add(self, events: Iterable[Event]) -> None:
        for event in events:
            pair = event.kv
            parts = split_key(pair.key[len(self.prefix) :], self.separator, self.depth)
            name = self.prefix + b"".join(parts)
            self.total[name] += 1
            self._intervals[-1]["deletes" if event.type == Event.DELETE else "puts", name] += 1
            self._intervals[-1]["bytes", name] += len(pair.key) + len(pair.value)

    def end_interval(self) -> None:
        """Start the next interval, and drop the oldest."""
        self._intervals.append(Counter())

    def rows(self, limit: int) -> list[tuple[str, ...]]:
        """The rows of the table, with the most frequently changed names first."""
        recent = sum(self._intervals, Counter())
        window_s = len(self._intervals) * self.interval_s

        def rate(kind: str, name: bytes) -> float:
            return recent[kind, name] / window_s

        order = sorted(
            self.total, key=lambda name: (-rate("puts", name) - rate("deletes", name), -self.total[name], name)
        )
        return [
            (
                readable(name),
                f"{rate('puts', name):.1f}",
                f"{rate('deletes', name):.1f}",
                size_text(round(rate("bytes", name))),
                f"{self.total[name]:,}",
            )
            for name in order[:limit]
        ]


@click.command(cls=Command)
@click.argument("prefix", default="")
@click.option("--depth", type=click.IntRange(min=1), default=2, show_default=True, help="Number of levels.")
@separator_option
@click.option("--interval", "interval_s", type=Duration(), default="1s", show_default=True, help="Update interval.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this number of updates.")
@click.option("--users", is_flag=True, help="Show each user's usage and limits.")
@connected
async def top(
    channel: Channel, prefix: str, depth: int, separator: str, interval_s: float, count: int | None, users: bool = False
) -> None:
    """Show the most frequently changed keys, or the busiest users, until you press Ctrl-C.

    Watches all keys that start with PREFIX, and groups them by their first levels.

    With --users, it shows the requests, watches and leases of each user, added up over all members, and names
    any member that does not respond. Rates are averaged over the last few seconds. Limits of rates and watches apply at
    each member, so "90 (60 of 100 at b)" means 90 in total, of which the busiest member, b, has 60.

    \b
    Examples:
      tkv top
      tkv top /registry/ --depth=1 --interval=5s
      tkv top --users
    """
    prepare_long_run(draws=True)
    if users:
        if prefix:
            raise CommandError("--users takes no prefix", ExitStatus.BAD_ARGUMENTS, "`tkv quota list` shows prefixes")
        with suppress(CancelledError):  # Ctrl-C cancels the command.
            await _follow_users(channel, interval_s, count)
        return
    counter = ChangeCounter(key_bytes(prefix), key_bytes(separator), depth, interval_s)

    start, end = prefix_range(counter.prefix)
    watcher = Watcher(channel, pb.WatchCreateRequest(key=start, range_end=end))
    shown = 0

    def update() -> None:
        nonlocal shown
        rows = counter.rows(get_terminal_size().lines - 4 if is_rich() else _MAX_ROWS)
        display(table_lines(_TITLES, rows, numbers=(1, 2, 3, 4)) if rows else ["No changes yet."])
        counter.end_interval()
        shown += 1
        if shown == count:
            watcher.cancel()

    def give_up(failure: Failure) -> None:
        failures.append(failure)  # For example, the reader of our output has exited.
        watcher.cancel()

    failures: list[Failure] = []
    updating = LoopingCall(update)
    updating.clock = channel.reactor
    with live(otherwise=lambda lines: write_lines([*lines, ""])) as display:
        try:
            async for response in watcher:
                if response.created:
                    updating.start(interval_s, now=is_rich()).addErrback(give_up)
                counter.add(response.events)
        except CancelledError:
            return  # Ctrl-C or --count has cancelled the watch.
        finally:
            if updating.running:
                updating.stop()
            watcher.cancel()
    for failure in failures:
        failure.raiseException()


async def _follow_users(channel: Channel, interval_s: float, count: int | None) -> None:
    is_enabled = False
    with live(otherwise=lambda lines: write_lines([*lines, ""])) as display:
        for shown in itertools.count(1):
            report = await read_quotas(channel)
            users = busiest_users(report)
            is_enabled = is_enabled or await _has_authentication(channel)
            if not is_enabled:
                hint = "`tkv top` shows the busiest keys; `tkv help security` shows how to enable authentication"
                raise CommandError("authentication is disabled, so requests have no users", hint=hint)
            if current_settings().write_out == "simple":
                gaps = [printable(gap.encode()) for gap in report.gaps]
                rows = max(get_terminal_size().lines - 4 - len(gaps), 1) if is_rich() else _MAX_ROWS
                display([*(user_lines(users[:rows]) if users else ["No users yet."]), *gaps])
            else:
                show(None, [], [user_value(user) for user in users])
                show_notes(report.gaps)
            if shown == count:
                return
            await deferLater(channel.reactor, max(interval_s, _MIN_INTERVAL_S))


async def _has_authentication(channel: Channel) -> bool:
    try:
        return (await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled
    except PermissionDeniedError:
        return True
