"""``tkv help`` shows the manual, and the messages of the programs point to it."""

import ast
import re
from types import SimpleNamespace

import click
from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.selection import slow
from twistedkv.cli.main import COMMANDS, main
from twistedkv.cli.manual import pages
from twistedkv.cli.manual.formatting import formatted
from twistedkv.cli.manual.search import search
from twistedkv.cli.options import GLOBAL_OPTIONS

_POINTER = re.compile(r"tkv help ([a-z][\w/-]*(?: [a-z][\w-]*)*)")


def _messages():
    """All strings in the modules that may refer to the manual, except docstrings that users do not see."""
    for path in (ROOT / "twistedkv").rglob("*.py"):
        source = path.read_text()
        nodes = list(ast.walk(ast.parse(source))) if "docs" in source or "help" in source else []
        commands = [each for each in nodes if "cls=" in " ".join(map(ast.unparse, getattr(each, "decorator_list", [])))]
        docstrings = {each.value for each in nodes if isinstance(each, ast.Expr)}
        hidden = docstrings - {getattr(each.body[0], "value", None) for each in commands}
        yield from (each.value for each in nodes if isinstance(getattr(each, "value", 0), str) and each not in hidden)


class HelpTests(SynchronousTestCase):
    def output(self, *words, status=0):
        result = CliRunner().invoke(main, words, prog_name="tkv")
        self.assertEqual(result.exit_code, status, f"{words}: {result.output}")
        return result.output

    def test_page(self):
        """A page can also be named by its file, and is printed without its comments."""
        text = self.output("help", "tutorial")
        self.assertEqual(self.output("help", "docs/Tutorial.md"), text)
        self.assertIn("tkv cluster", text)
        self.assertNotIn("<!--", text)

    def test_section(self):
        """Words or an anchor select a section, which ends at the next one."""
        text = self.output("help", "concepts", "Quorum")
        self.assertEqual(re.findall(r"^#+ .*", text, re.MULTILINE), ["## Members and quorum"])
        self.assertEqual(self.output("help", "concepts", "members-and-quorum"), text)

    def test_beginning_of_a_word_finds_a_section(self):
        """The beginning of a word is enough to find a section, and the other sections that match are named."""
        self.assertEqual(self.output("help", "concepts", "lease"), self.output("help", "concepts", "leases"))
        self.assertIn("Point-in-time recovery", self.output("help", "backup", "recov").splitlines()[-1])

    def test_version(self):
        self.assertEqual(self.output("help", "changelog", "1.4").split()[:2], ["##", "1.4.0"])

    def test_links_to_and_from_the_changelog(self):
        """The changelog is a page, although it is not in the directory of the others."""
        self.assertIn("(`tkv help changelog", self.output("help", "upgrading"))
        self.assertIn("(`tkv help upgrading`)", self.output("help", "CHANGELOG.md"))

    def test_page_with_the_name_of_a_command(self):
        """The command keeps its name, and the page has another one, also in links to it."""
        self.assertEqual(self.output("help", "cluster"), self.output("cluster", "--help"))
        self.assertEqual(self.output("help", "docs/cluster.md"), self.output("help", "clustering"))
        self.assertIn("`tkv help clustering add-read-replicas`", self.output("help", "concepts"))

    def test_reference(self):
        self.assertEqual(self.output("help", "python", "Pairs"), self.output("help", "reference/python", "pairs"))

    def test_unknown_section(self):
        """The error lists the sections."""
        self.assertIn("Compaction", self.output("help", "concepts", "unicorns", status=2))

    def test_error_message(self):
        """A part of a message finds its section, and so does a line that has it, in any case and with any quotes."""
        section = self.output("help", "troubleshooting", "the-database-is-full")
        for words in (
            ["space exceeded"],
            ["Space", "Exceeded"],
            ["troubleshooting", "space exceeded"],
            ['rpc error: code = ResourceExhausted desc = "etcdserver: mvcc: database space exceeded"'],
        ):
            self.assertTrue(self.output("help", *words).startswith(section), words)

    def test_message_that_begins_with_a_command(self):
        section = self.output("help", "troubleshooting", "a-member-cannot-rejoin")
        message = "member 8e9e has already been bootstrapped"
        self.assertTrue(self.output("help", *message.split()).startswith(section))

    @slow
    def test_each_message_finds_its_section(self):
        """This also holds with text in place of the ellipses."""
        checked = 0
        for section in pages.sections("troubleshooting"):
            if section.text.startswith("### "):
                for message in "".join(re.findall(r"(?s)```text\n(.*?)```", section.text)).splitlines():
                    self.assertEqual(search(f"Error: {message.replace('…', '/a/b 17')}")[0].title, section.title)
                    checked += 1
        self.assertGreater(checked, 50)

    def test_other_text(self):
        """Text that is no message is found in the innermost section that has it, and the others are named."""
        self.assertEqual([part.title for part in search("no_root_squash")], ["Production setup"])
        self.assertEqual([part.title for part in search("option redispatch", "clustering")], ["Thousands of clients"])
        self.assertIn("\n  tkv help production recover-from-quorum-loss\n", self.output("help", "quorum", "loss"))

    def test_unknown_command(self):
        """One unknown word is an error, which names the sections that have it. So is text that the manual lacks."""
        self.assertIn("tkv help concepts members-and-quorum", self.output("help", "quorum", status=2))
        self.assertIn("'member list'", self.output("help", "members", status=2))
        for words in (["member", "delete"], ["purple unicorns"], ["… …"], [""]):
            self.output("help", *words, status=2)

    def test_comments_in_code_are_no_headings(self):
        titles = [each.title for name in pages.pages() for each in pages.sections(name) if each.text.startswith("# ")]
        self.assertEqual(len(titles), len(pages.pages()))

    def test_links_become_commands_that_work(self):
        """Each link to another page becomes a command that finds its section."""
        pointers = {
            pointer
            for name in pages.pages()
            for pointer in re.findall(r"\(`tkv help (.*?)`\)", self.output("help", name))
        }
        self.assertGreater(len(pointers), 50)
        for name, *words in map(str.split, pointers):
            pages.find_sections(name, words)

    def test_other_encoding(self):
        """Characters that the terminal lacks are replaced."""
        result = CliRunner(charset="latin-1").invoke(main, ["help", "tutorial"])
        self.assertEqual(result.exit_code, 0)
        self.assertIn("does not respond: ?", result.output)

    def test_long_words_in_tables_are_wrapped(self):
        """Long words in tables are wrapped, and not cut off."""
        self.assertEqual(formatted(f"| a | b |\n| --- | --- |\n| {'x' * 300} | y |\n").count("x"), 300)

    def test_code_can_be_copied(self):
        """The lines of a code block stay as they are, however long, between the text around them."""
        code = f"if True:\n    print({'1, ' * 100})\n\n"
        shown = click.unstyle(formatted(f"before\n\n```python\n{code}```\n\nafter"))
        self.assertEqual([part.strip() for part in shown.split(f"\n{code}")], ["before", "after"])

    def test_list(self):
        """Without arguments, it lists the pages. None of them hides a command, or an abbreviation of one."""
        listed = self.output("help").split()
        self.assertLessEqual({"put", "tutorial", "reference/commands"}, set(listed))
        self.assertEqual([name for name in pages.pages() for each in COMMANDS if each.startswith(name)], [])

    def test_pager(self):
        """On a terminal, the list goes to a pager only if it does not fit."""
        paged, listed = [], self.output("help")
        self.patch(click, "echo_via_pager", paged.append)
        self.patch(pages, "is_rich", lambda: True)
        self.patch(pages, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
        for lines, expected in (("1000", (listed, [])), ("24", ("", [listed]))):
            result = CliRunner(env={"LINES": lines}).invoke(main, ["help"], prog_name="tkv")
            self.assertEqual((result.output, paged), expected)

    def test_global_options_once(self):
        """``tkv --help`` has all their names, but only ``tkv options`` explains them."""
        short, long = self.output("--help"), self.output("options")
        for option in GLOBAL_OPTIONS:
            self.assertLessEqual({*option.opts, *option.secondary_opts}, set(short.replace(",", "").split()))
            beginning = option.help[:25]  # the rest may be on another line
            self.assertEqual((beginning in short, beginning in long), (False, True))

    @slow
    def test_messages(self):
        """No message names a file that only a checkout has, and each ``tkv help`` in one works."""
        text = "\n".join([*_messages(), (ROOT / "contrib" / "alerts.yml").read_text()])
        self.assertEqual(re.findall(r"^[^#\n]*\bdocs/[\w-]+\.md", text, re.MULTILINE), [])
        pointers = set(_POINTER.findall(text))
        self.assertGreater(len(pointers), 10)
        for pointer in pointers:
            self.output("help", *pointer.split())
