"""A real member, and the commands for its database."""

from random import Random

from tests.support.clientside.clirunner import CliRunner
from tests.support.clientside.storagecommands import StorageCase
from tests.support.load.crash import FAST_ELECTION, CrashTest
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.laptop import LaptopCase
from tests.support.servers.launchers.mysql import new_database
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.cli.main import main


class MemberTests(ServerCase):
    """The member has its WAL in its directory."""

    def test_killed(self) -> None:
        """A member keeps every acknowledged write when it is killed."""
        options = (*FAST_ELECTION, f"--storage={new_database()}")
        crash_test = CrashTest(*self.start(TwistedkvProcess, options=options), Random(1))
        crash_test.round(0)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20)


class MacOSTests(LaptopCase):
    def test_member(self) -> None:
        """The driver works without Linux's options for TCP."""
        self.serve(f"--storage={new_database()}")
        self.assertEqual(self.tkv("put", "key", "value"), "OK\n")


class CommandTests(StorageCase):
    """``tkv storage`` and ``tkv snapshot restore``."""

    def test_there_and_back(self) -> None:
        """A copy of a copy has the same hash as the original, and no faults."""
        url = new_database()
        there, back = self.succeed("copy", self.source, url), self.succeed("copy", url, self.url("back.db"))
        self.assertEqual(there.splitlines()[0], back.splitlines()[0])
        self.assertIn("has no faults: 5 keys at revision 8", self.succeed("check", url))

    def test_restore(self) -> None:
        """A snapshot is restored into the database."""
        url, file = new_database(), self.directory / "saved.db"
        file.write_bytes(saved(buckets()))
        command = ("snapshot", "restore", str(file), "--data-dir", str(self.directory / "data"), "--storage", url)
        result = CliRunner().invoke(main, command)
        self.assertEqual(result.exit_code, 0, result.output)
        self.assertIn("has no faults", self.succeed("check", url))
