"""The tutorial works from start to end, and prints what it shows."""

import re
import sys

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports

_COMMAND = re.compile(r"^\$ (.*\n)((?:(?!\$ ).*\n)*)", re.MULTILINE)
# These commands need time to show the expected result. A reader gives them that time by reading.
_LOOKS = ("curl", "dig", "tkv doctor", "tkv service list")


def _pattern(shown: str) -> str:
    """An ellipsis stands for any text, and columns may have other widths."""
    return ".*".join(r"\s+".join(map(re.escape, part.split())) for part in shown.split("…"))


class TutorialTests(DocumentationCase):
    def test_tutorial(self) -> None:
        """The setting is followed and the service found, also without a member, and the deletion is undone."""
        require("curl", package="curl")
        require("dig", package="bind9-dnsutils")
        (self.directory / "venv").symlink_to(sys.prefix)
        first = self.cluster_port
        self.ports = dict(
            zip((2379, 22379, 32379, 8080, 8600), (first, first + 2, first + 4, *free_ports(2)), strict=True)
        )
        page = (ROOT / "docs" / "tutorial.md").read_text()
        self.run_page(page.replace("cd ~/tutorial\n", "").replace("\ntkv revert ", "\ntkv revert --yes "))
        self.assertEqual(self.output_of("tkv get shop/currency --print-value-only"), "EUR\n")

    def localized(self, text: str) -> str:
        for shown, free in self.ports.items():
            text = re.sub(rf"\b{shown}\b", str(free), text)
        return super().localized(text)

    def run_block(self, block: Block) -> None:
        if block.language != "console":
            super().run_block(block)
            return
        for command, shown in _COMMAND.findall(block.code):
            self.check(command, re.compile(_pattern(self.localized(shown)), re.DOTALL))

    def check(self, command: str, expected: re.Pattern[str]) -> None:
        if command.startswith(_LOOKS):
            until(f"{command} prints {expected.pattern}", lambda: expected.fullmatch(self.output_of(command).strip()))
        else:
            output = self.output_of(command)
            self.assertTrue(expected.fullmatch(output.strip()), f"{command}{output}")

    def output_of(self, command: str) -> str:
        process, log = self._spawn(command)
        process.wait(HANG_S)
        return log.read_text()
