"""The options and arguments that the commands with a program share."""

from collections.abc import Sequence
from typing import Any

import click

from twistedkv.cli.command import arguments_after_dashes
from twistedkv.cli.options import Duration


class NonNegativeDuration(Duration):
    """A duration that is not negative."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = super().convert(value, param, ctx)
        if seconds < 0:
            self.fail(f"{value!r} is negative", param, ctx)
        return seconds


settle_option = click.option(
    "--settle",
    "settle_s",
    type=NonNegativeDuration(),
    default="250ms",
    show_default=True,
    help="Wait until there have been no changes for this long.",
)
stop_timeout_option = click.option(
    "--stop-timeout",
    "stop_timeout_s",
    type=NonNegativeDuration(),
    default="30s",
    show_default=True,
    help="Time to wait for the program to exit before killing it.",
)
signal_group_option = click.option(
    "--signal-group",
    "signals_group",
    is_flag=True,
    help="Send SIGTERM, SIGINT and SIGQUIT to the program's whole process group, not only to its main process.",
)


def _after_dashes(_: click.Context, __: click.Parameter, words: Sequence[str]) -> Sequence[str]:
    if len(words) != len(arguments_after_dashes() or ()):
        raise click.UsageError("wrong number of arguments; put -- before a program and its arguments")
    return words


program_argument = click.argument("program", nargs=-1, metavar="[-- PROGRAM...]", callback=_after_dashes)
