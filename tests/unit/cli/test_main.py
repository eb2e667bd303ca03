"""The list of commands."""

import ast
import inspect
import os
import re
from collections.abc import Iterator

import click
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from twistedkv.cli.main import COMMANDS, main
from twistedkv.cli.options import GLOBAL_OPTIONS


class CommandListTests(SynchronousTestCase):
    def test_summaries(self) -> None:
        """The list describes each command like the first sentence of its help."""
        context = click.Context(main)
        for name, entry in COMMANDS.items():
            command = main.get_command(context, name)
            assert command is not None
            self.assertTrue((command.help or "").replace("\n", " ").startswith(entry.summary[:-1]), name)


def _commands(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _commands(command.get_command(context, name))


def _parameters(command: click.Command) -> list[click.Parameter]:
    return [parameter for each in _commands(command) for parameter in each.params]


def _unused_options(command: click.Command) -> set[str]:
    """The options whose argument the command's function never reads. That argument may be ``**options``."""
    (function,) = ast.parse(inspect.getsource(command.callback)).body
    read = {node.id for line in function.body for node in ast.walk(line) if isinstance(node, ast.Name)}
    named = {argument.arg for argument in (*function.args.args, *function.args.kwonlyargs)}
    others = function.args.kwarg and function.args.kwarg.arg
    return {
        f"{command.name} {option.opts[-1]}"
        for option in command.params
        if isinstance(option, click.Option) and option.expose_value and not (option.help or "").startswith("Ignored")
        if (argument := option.name if option.name in named else others) and argument not in read
    }


class ParameterTests(SynchronousTestCase):
    def test_every_option_is_used(self) -> None:
        """Every option of tkv is read, unless its help says that it is ignored."""
        paths = [path for folder in ("cli", "client/config") for path in (ROOT / "twistedkv" / folder).rglob("*.py")]
        used = set(re.findall(r"(?:settings|options)(?:\(\))?\.(\w+)", "".join(path.read_text() for path in paths)))
        self.assertEqual({option.setting for option in GLOBAL_OPTIONS} - used, set())
        self.assertEqual([name for each in _commands(main) if each.callback for name in _unused_options(each)], [])

    def test_no_size_or_duration_is_a_plain_number(self) -> None:
        """All such options take units."""
        for parameter in _parameters(main):
            if re.search("bytes|size|time|ttl|interval|duration", parameter.opts[-1]):
                self.assertNotIn(parameter.type.name.split()[0], ("integer", "float"), parameter.name)

    def test_every_path_expands_the_home_directory(self) -> None:
        self.patch(os, "environ", {"HOME": "/"})
        paths = [
            parameter
            for parameter in _parameters(main)
            if isinstance(parameter.type, click.Path) or parameter.metavar in ("FILE", "PATH", "DIR", "LOCATION")
        ]
        self.assertGreater(len(paths), 20)
        for parameter in paths:
            typed, meant = ("~/etc", "/etc") if parameter.type.dir_okay else ("~/etc/passwd", "/etc/passwd")
            self.assertEqual(str(parameter.type.convert(typed, parameter, None)), meant, parameter.name)
