"""Where options may stand, and how commands may be abbreviated: as with etcdctl, whose parser is cobra."""

from __future__ import annotations

from collections.abc import Iterator

import click
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner, Result
from twistedkv.cli.command import Command, Group
from twistedkv.cli.main import main
from twistedkv.cli.options import GlobalOption


@click.group(cls=Group)
def root() -> None:
    """The commands that the tests use."""


@root.command()
@click.option("--limit", type=int)
@click.option("--prefix", is_flag=True)
@click.option("--keys-only", is_flag=True)
@click.argument("arguments", nargs=-1)
def get(limit: int | None, prefix: bool, keys_only: bool, arguments: tuple[str, ...]) -> None:
    """Print what was parsed."""
    click.echo(f"get limit={limit} prefix={prefix} keys_only={keys_only} {' '.join(arguments)}".rstrip())


@root.command("del", cls=Command)
@click.option("--prefix", is_flag=True)
@click.argument("arguments", nargs=-1)
def delete(prefix: bool, arguments: tuple[str, ...]) -> None:
    """Print what was parsed."""
    click.echo(f"del prefix={prefix} {' '.join(arguments)}".rstrip())


@root.group(cls=Group)
def snapshot() -> None:
    """A group inside."""


@snapshot.command()
@click.option("--data-dir")
@click.argument("file")
def restore(data_dir: str, file: str) -> None:
    """Print what was parsed."""
    click.echo(f"restore data_dir={data_dir} {file}")


def _outcome(line: str) -> str:
    """What the command prints, or ``status N``."""
    result = CliRunner().invoke(root, line.split())
    return result.output.strip() if result.exit_code == 0 else f"status {result.exit_code}"


def _commands(
    command: click.Command, context: click.Context, path: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """The commands that are no groups, with their names."""
    if not isinstance(command, click.Group):
        yield path, command
        return
    for name in command.list_commands(context):
        inner = command.get_command(context, name)
        assert inner is not None
        yield from _commands(inner, context, (*path, name))


class OrderTests(SynchronousTestCase):
    def compare(self, expected: dict[str, str]) -> None:
        self.assertEqual({line: _outcome(line) for line in expected}, expected)

    def test_options_may_stand_before_their_command(self) -> None:
        """A command's options may precede its name, in every notation."""
        one = "get limit=1 prefix=False keys_only=False a"
        restored = "restore data_dir=r s.db"
        self.compare(
            {
                "get --limit 1 a": one,
                "--limit 1 get a": one,
                "--limit=1 get a": one,
                "--limit 1 -w json get a": one,
                "-w=json --limit=1 get a": one,
                "-wjson --hex=true --limit=1 get a": one,
                "--data-dir r snapshot restore s.db": restored,
                "--data-dir=r snapshot restore s.db": restored,
                "snapshot --data-dir r restore s.db": restored,
            }
        )

    def test_every_option_of_every_command(self) -> None:
        """Every option of every command may precede the command's name."""
        count = 0
        for path, command in _commands(main, click.Context(main), ()):
            for option in command.params:
                if not isinstance(option, click.Option) or isinstance(option, GlobalOption):
                    continue
                value = "true" if option.is_flag else "1"
                result = CliRunner().invoke(main, [f"{option.opts[-1]}={value}", *path, "--help"], prog_name="tkv")
                self.assertEqual(result.output.partition(" [OPTIONS]")[0], f"Usage: tkv {' '.join(path)}", option.opts)
                count += 1
        self.assertGreater(count, 100)

    def test_the_word_behind_an_unknown_option_is_its_value(self) -> None:
        """The word after an unknown option is its value, as for etcdctl: both programs must delete the same keys."""
        self.compare(
            {
                "--prefix del get": "get limit=None prefix=True keys_only=False del",
                "--prefix --keys-only get a": "get limit=None prefix=True keys_only=True a",
            }
        )

    def test_a_command_is_no_value_if_there_is_no_other(self) -> None:
        """If no command would be left, its name is not taken as a value. etcdctl refuses these command lines."""
        self.compare(
            {
                "--prefix get a": "get limit=None prefix=True keys_only=False a",
                "--keys-only --limit 1 get a": "get limit=1 prefix=False keys_only=True a",
                "--prefix del a": "del prefix=True a",
            }
        )

    def test_what_no_command_knows_is_refused(self) -> None:
        """An option that the command does not have is refused before anything is done."""
        lines = ("--nonsense get a", "--nonsense=1 get a", "--nonsense", "--limit=1 del a", "--limit x get a")
        self.compare(dict.fromkeys((*lines, "--prefix a gett del", "--limit=1 -- get a"), "status 2"))


class NameTests(SynchronousTestCase):
    def run_main(self, *arguments: str) -> Result:
        return CliRunner().invoke(main, arguments)

    def test_abbreviations(self) -> None:
        """Command names may be abbreviated as long as they are unique, as in ``etcdctl compact 5``."""
        for words in (("compact", "--help"), ("mem", "li", "--help"), ("help", "snap", "sav")):
            result = self.run_main(*words)
            self.assertEqual(result.exit_code, 0, result.output)
        self.assertIn(" snapshot save ", result.output)

    def test_setup_has_no_abbreviation(self) -> None:
        self.assertIn(" service list ", self.run_main("se", "list", "--help").output)
        self.assertIn("'put'", self.run_main("set", "a", "b").output)

    def test_unknown_names_get_suggestions(self) -> None:
        """The error for an unknown command suggests those with the same beginning, or else similar ones."""
        for words, expected in {
            ("gett", "a"): "No such command 'gett'. Did you mean 'get'?",
            ("comp", "5"): "No such command 'comp'. Did you mean 'compaction' or 'completion'?",
            ("member", "lst"): "No such command 'lst'. Did you mean 'list'?",
            ("--rev=2", "gett", "a"): "No such command 'gett'. Did you mean 'get'?",
            ("set", "a", "1"): "No such command 'set'. Did you mean 'put'?",
            ("GET", "a"): "No such command 'GET'. Did you mean 'get'?",
            ("rmdir", "a"): "No such command 'rmdir'. Did you mean 'del --prefix'?",
            ("xyzzy",): "No such command 'xyzzy'.",
        }.items():
            result = self.run_main(*words)
            self.assertNotEqual(result.exit_code, 0)
            self.assertIn(expected, result.output)

    def test_a_group_alone_prints_its_help(self) -> None:
        """A group without a subcommand prints its help, also after options, as in etcdctl."""
        for words in ((), ("member",), ("--hex", "member"), ("-w", "json")):
            result = self.run_main(*words)
            self.assertEqual((result.exit_code, result.output[:6]), (0, "Usage:"), words)
