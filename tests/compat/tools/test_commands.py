"""tkv has every command and option of etcdctl and etcdutl."""

from collections.abc import Iterator
from pathlib import Path

import click
from twisted.trial.unittest import SynchronousTestCase

from tests.support.etcd import REFERENCE, V3_7, etcd_binary
from tests.support.etcd.commands import Surface, surface
from twistedkv.cli.main import main


def _theirs(program: str, version: str) -> Surface:
    return surface(Path(str(etcd_binary(program, version))))


def _options(command: click.Command) -> frozenset[str]:
    return frozenset(name for option in command.params for name in option.opts if name.startswith("--"))


def _commands(command: click.Command, *path: str) -> Iterator[tuple[str, frozenset[str]]]:
    """The full name and the options of each command in a group."""
    if not isinstance(command, click.Group):
        yield " ".join(path), _options(command)
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        inner = command.get_command(context, name)
        assert inner is not None
        yield from _commands(inner, *path, name)


class CommandTests(SynchronousTestCase):
    def assert_has_all(self, theirs: Surface) -> None:
        everywhere = _options(main)
        ours = {"": everywhere, **dict(_commands(main))}
        self.assertIn("snapshot", {name.partition(" ")[0] for name in theirs})  # the program's commands were found
        self.assertEqual(theirs.keys() - ours.keys(), set())
        missing = [f"{name} {option}" for name in theirs for option in theirs[name] - ours[name] - everywhere]
        self.assertEqual(missing, [])

    def test_etcdctl_3_5(self) -> None:
        """No command or option of etcdctl 3.5 is missing."""
        self.assert_has_all(_theirs("etcdctl", REFERENCE))

    def test_etcdctl_3_7(self) -> None:
        """No command or option of etcdctl 3.7 is missing."""
        self.assert_has_all(_theirs("etcdctl", V3_7))

    def test_etcdutl(self) -> None:
        """No command or option of etcdutl 3.7 is missing. Its global options belong to the commands that open files."""
        commands = _theirs("etcdutl", V3_7)
        everywhere = commands.pop("")
        for name in commands.keys() - {"completion", "version"}:
            commands[name] |= everywhere
        self.assert_has_all(commands)
