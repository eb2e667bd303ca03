"""A base class for tests of ``tkv storage``."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.members.replayed import fill
from tests.support.storage.databases import sqlite_at
from twistedkv.cli.main import main


class StorageCase(SynchronousTestCase):
    """Has a SQLite database with a few keys, whose URL is :attr:`source`."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.source = self.url("source.db")
        backend = sqlite_at(self.directory / "source.db")
        backend.open()
        fill(backend)
        backend.close()

    def url(self, name: str) -> str:
        """The URL of a file."""
        return f"sqlite:///{self.directory / name}"

    def run_command(self, *arguments: str) -> Result:
        """Run ``storage``."""
        return CliRunner().invoke(main, ("storage", *arguments))

    def succeed(self, *arguments: str) -> str:
        """The output of a command without an error."""
        result = self.run_command(*arguments)
        self.assertEqual(result.exit_code, 0, result.exception)
        return result.output

    def fail_with(self, *arguments: str) -> str:
        """The error, which has one line."""
        result = self.run_command(*arguments)
        self.assertNotEqual(result.exit_code, 0, result.output)
        self.assertEqual(len(str(result.exception).splitlines()), 1)
        return str(result.exception)
