"""Where options may stand, and how commands may be abbreviated: as with etcdctl, whose parser is cobra."""

import shlex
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


def _parsed(line: str, **settings: bool) -> click.Context:
    """Parse a command line of tkv without running the command."""
    name, *words = shlex.split(line)
    command = main.get_command(click.Context(main), name)
    assert command is not None
    return command.make_context(name, words, **settings)


class PastedOptionTests(SynchronousTestCase):
    def assert_refused(self, line: str, option: str) -> None:
        result = CliRunner().invoke(root, line.split(" "))
        self.assertEqual(result.exit_code, 2, line)
        self.assertRegex(result.output.partition("Error:")[2], f" {option}[ ,]", line)

    def test_every_dash(self) -> None:
        """An option with typographic dashes is refused, and the error shows it with hyphens."""
        for dash in "\u2010\u2011\u2012\u2013\u2014\u2015\u2212\uff0d\ufe58\ufe63\u30fc\uff70":
            for form, option in {
                "del a ~prefix": "--prefix",
                "del ~~prefix a": "--prefix",
                "del a -~prefix": "--prefix",
                "del a ~-prefix=true": "--prefix",
                "del a ~prefix\u00a0": "--prefix",
                "del a \u00a0~prefix": "--prefix",
                "del a \u3000--prefix": "--prefix",
                "del a \u200b~prefix\u200b": "--prefix",
                "del a ~prefix\u00a0~prev-kv": "--prefix",
                "del a ~recursive": "--prefix",
                "del a ~~\uff50refix": "--prefix",
                "get a ~keys~only": "--keys-only",
                "get a --keys~only": "--keys-only",
                "get a --prefix ~limit\uff1d1": "--limit",
                "del a ~w json": "-w",
                "del a ~wjson": "-w",
                "del a ~no~auto~sync": "--no-auto-sync",
                "del a ~help": "--help",
                "~prefix del a": "--prefix",
                "-~prefix del a": "--prefix",
                "~endpoints=x del a": "--endpoints",
                "-~endpoints x del a": "--endpoints",
                "snapshot ~data-dir r restore f": "--data-dir",
            }.items():
                self.assert_refused(form.replace("~", dash), option)

    def test_every_option_of_every_command(self) -> None:
        """No command takes one of its options for an argument."""
        for path, command in _commands(main, click.Context(main), ()):
            for name in (name for param in command.params if isinstance(param, click.Option) for name in param.opts):
                words = ["\u2013" + name.lstrip("-")]
                error = self.assertRaises(click.UsageError, command.make_context, path[-1], words)
                self.assertIn(f" {name} ", error.format_message())

    def test_bytes_of_another_locale(self) -> None:
        """A dash in UTF-8 is recognized even if the locale could not decode it."""
        self.assert_refused("del a \udce2\udc80\udc93prefix", "--prefix")

    def test_password_is_not_shown(self) -> None:
        """The error does not repeat the option's value."""
        for line in ("\u2013password=secret get a", "get a \u2013password=secret"):
            self.assertNotIn("secret", CliRunner().invoke(root, line.split()).output)

    def test_other_words_are_kept(self) -> None:
        """Words that spell no option, values of options, and words after ``--`` stay as they are."""
        for word in ("\u2014hello", "\u20135", "\u2014", "\u2013world", "\u2013limit", "pre\u2013fix"):
            self.assertEqual(_outcome(f"del a {word}"), f"del prefix=False a {word}")
        self.assertEqual(_parsed("put a '\u2014help me'").params["arguments"], ("a", "\u2014help me"))
        self.assertEqual(_outcome("del -- \u2013prefix"), "del prefix=False \u2013prefix")
        for line in (
            "snapshot restore --data-dir \u2013hex f",
            "snapshot restore --data-dir=\u2013hex f",
            "--data-dir \u2013hex snapshot restore f",
        ):
            self.assertEqual(_outcome(line), "restore data_dir=\u2013hex f")

    def test_arguments_of_programs_are_kept(self) -> None:
        """The arguments of a program are not options of tkv, even without ``--``."""
        for line in (
            "lock a echo",
            "lock --ttl 5 a echo b",
            "lock a -- echo",
            "watch a -- echo",
            "run --env=a/ -- a",
            "curl",
        ):
            self.assertIn("\u2013debug", str(_parsed(f"{line} \u2013debug").params))
        self.assertRaises(click.UsageError, _parsed, "lock --ttl 5 a \u2013no-wait echo")

    def test_completion(self) -> None:
        """The shell can complete a line that has such an option."""
        self.assertIn("a", _parsed("del a \u2013prefix", resilient_parsing=True).params["arguments"])


class UnknownOptionTests(SynchronousTestCase):
    def refusal(self, line: str) -> str:
        return str(self.assertRaises(click.UsageError, _parsed, line).format_message())

    def test_argument_with_a_dash(self) -> None:
        """The error mentions ``--`` if the command takes arguments."""
        for line in ("put retries -1", "put a -0.5", "put a -abc", "put a --abc", "get -1", "lock a ls -l"):
            self.assertIn('"--"', self.refusal(line))
        for line in ("version -1", "lease -1"):
            self.assertNotIn('"--"', self.refusal(line))

    def test_options_of_other_programs(self) -> None:
        """The error suggests our name for an option, but only if the command has it."""
        for line, meant in {
            "del a --recursive": "--prefix",
            "get a --ca-file=x": "--cacert",
            "lease --ca-file=x": "--cacert",
            "get a --port 1": "--endpoints",
            "setup --db x": "--storage",
        }.items():
            self.assertIn(meant, self.refusal(line))
        self.assertNotIn("--prefix", self.refusal("put a b --recursive"))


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
