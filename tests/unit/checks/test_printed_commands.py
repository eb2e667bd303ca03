"""The commands in messages and help texts exist, with their options."""

import ast
import re
from collections.abc import Iterator

import click
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from twistedkv.cli.main import main
from twistedkv.cli.options import GLOBAL_OPTIONS

VALUE = "VALUE"  # This word stands for the fields of an f-string.


def texts() -> Iterator[str]:
    """All strings of the modules that quote a command."""
    for file in (ROOT / "twistedkv").rglob("*.py"):
        source = file.read_text()
        for node in ast.walk(ast.parse(source)) if "`tkv" in source else ():
            if isinstance(node, ast.JoinedStr):
                yield "".join(part.value if isinstance(part, ast.Constant) else VALUE for part in node.values)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value


def mistakes_in(line: str) -> list[str]:
    """The words of a command line that are neither subcommands nor options, although they have to be."""
    command: click.Command = main
    known = {name for option in GLOBAL_OPTIONS for name in (*option.opts, *option.secondary_opts)} | {"--help"}
    words = line.partition(" -- ")[0].partition(" | ")[0].split()[1:]
    for previous, word in zip(["", *words], words, strict=False):
        if word.startswith("--"):
            if word.partition("=")[0] not in known:
                return [word]
        elif isinstance(command, click.Group) and re.fullmatch("[a-z][a-z0-9-]*", word) and previous not in known:
            found = command.get_command(click.Context(command), word)
            if found is None:
                return [word]
            command = found
            if word == "curl":  # the other options are curl's
                break
            known |= {name for option in command.params for name in option.opts if name.startswith("--")}
    return []


class PrintedCommandTests(SynchronousTestCase):
    def test_all_exist(self) -> None:
        lines = {line for text in texts() for line in re.findall(r"`(tkv [^`]*)`", text)}
        self.assertIn("tkv member remove VALUE", lines)
        self.assertEqual({line: wrong for line in lines if (wrong := mistakes_in(line))}, {})

    def test_mistakes_are_found(self) -> None:
        self.assertEqual(mistakes_in("tkv member delete a"), ["delete"])
        self.assertEqual(mistakes_in("tkv member remove a --force"), ["--force"])
