"""man shows the pages of the server and of the client without warnings."""

import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.clientside.clirunner import CliRunner
from tests.support.programs import require
from twistedkv.cli.main import main


class ManPageTests(SynchronousTestCase):
    def shown(self, page: Path) -> str:
        command = [require("man", package="man-db"), "--warnings", "-l", str(page)]
        done = subprocess.run(command, capture_output=True, text=True, check=True, env={"PATH": "/usr/bin:/bin"})
        self.assertEqual(done.stderr, "")
        return done.stdout

    def test_server(self) -> None:
        """Options are not hyphenated, so they can be searched."""
        self.assertRegex(self.shown(ROOT / "man" / "twistedkv.1"), r"\n +--data-dir=")

    def test_client(self) -> None:
        """Each example has a line of its own."""
        directory = Path(self.mktemp())
        CliRunner().invoke(main, ["manual", str(directory)])
        self.assertRegex(self.shown(directory / "tkv-put.1"), r"\n +tkv put greeting hello\n")
