"""The reference of ``tkv``, from the help of the commands in ``twistedkv/cli``."""

import inspect
from collections.abc import Iterable, Iterator
from itertools import groupby
from textwrap import dedent
from typing import Final

import click

from tools.reference._markdown import from_plain, table
from twistedkv.cli.main import COMMANDS, main
from twistedkv.cli.options import GLOBAL_OPTIONS

_INTRODUCTION: Final = """\
# Commands

This page contains the help for every command, as printed by `tkv COMMAND --help`. [The command line](../cli.md) shows
how to connect, and lists the exit statuses.

Commands, flags, exit statuses and machine-readable output, such as `-w json` and `-w fields`, are stable across
releases. Text meant for people, such as help, tables and messages, may change, so do not parse it in scripts.

## Global options

Every command accepts these options. You can also set them in the environment, for example `--dial-timeout` as
`TWISTEDKVCTL_DIAL_TIMEOUT` or `ETCDCTL_DIAL_TIMEOUT`.
"""


def page() -> str:
    """The global options, and each command below the heading that it has in ``tkv --help``."""
    root = main.make_context("tkv", [], resilient_parsing=True)
    lines = [_INTRODUCTION, *_option_table(GLOBAL_OPTIONS, root)]
    for section, names in groupby(COMMANDS, lambda name: COMMANDS[name].section):
        lines += [f"## {section}", ""]
        for name in names:
            lines += _command(root, name)
    return "\n".join(lines)


def _command(parent: click.Context, name: str) -> Iterator[str]:
    """The section of a command, followed by those of its subcommands."""
    assert isinstance(parent.command, click.Group)
    command = parent.command.get_command(parent, name)
    if command is None or command.hidden:
        return
    context = click.Context(command, info_name=name, parent=parent)
    path = " ".join(context.command_path.split())
    yield from (f"{'###' if parent.parent is None else '####'} {path}", "")
    yield from ("```text", " ".join([path, *command.collect_usage_pieces(context)]), "```", "")
    yield from _paragraphs(inspect.cleandoc(command.help or ""))
    yield from _option_table(command.params, context)
    if isinstance(command, click.Group):
        for each in command.list_commands(context):
            yield from _command(context, each)


def _paragraphs(text: str) -> Iterator[str]:
    """A help text. Paragraphs that begin with ``\\b``, such as examples, keep their line breaks."""
    for paragraph in text.split("\n\n"):
        first, _, rest = paragraph.partition("\n")
        if "\b" not in first:
            yield from (from_plain(paragraph), "")
            continue
        title, _, body = rest.partition("\n")
        if title.endswith(":") and body:
            yield from (from_plain(title), "")
            rest = body
        yield from ("```text", dedent(rest), "```", "")


def _option_table(parameters: Iterable[click.Parameter], context: click.Context) -> Iterator[str]:
    records = [
        record for each in parameters if isinstance(each, click.Option) if (record := each.get_help_record(context))
    ]
    if records:
        rows = [(f"`{flags.replace('|', ', ')}`", from_plain(text).replace("|", "\\|")) for flags, text in records]
        yield from table(("Option", "Description"), rows)
