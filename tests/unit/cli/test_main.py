"""The list of commands."""

from __future__ import annotations

import os
from collections.abc import Iterator

import click
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.main import COMMANDS, main


class CommandListTests(SynchronousTestCase):
    def test_summaries(self) -> None:
        """The list describes each command like the first sentence of its help."""
        context = click.Context(main)
        for name, entry in COMMANDS.items():
            command = main.get_command(context, name)
            assert command is not None
            self.assertTrue((command.help or "").replace("\n", " ").startswith(entry.summary[:-1]), name)


def _parameters(command: click.Command) -> Iterator[click.Parameter]:
    yield from command.params
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _parameters(command.get_command(context, name))


class ParameterTests(SynchronousTestCase):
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
