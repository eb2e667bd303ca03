"""Commands for stopped members and snapshots, when the Raft log is in PostgreSQL."""

from tests.postgresql.membercase import DisklessProcess, LogInStorageCase
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.postgresql import connect
from tests.support.servers.launchers.processes import ServerProcess
from tests.support.storage.databases import run_python

# Copies a database, and is killed when all data is in the copy, but not yet the log.
KILLED = """
import os, signal, sys
from twistedkv.app.data.storagecopy import StorageLocation, copy_storage
from twistedkv.storage.sql.log.table import WALDatabase
WALDatabase.create = lambda *arguments: os.kill(os.getpid(), signal.SIGKILL)
copy_storage(*map(StorageLocation, sys.argv[1:]), data_dir=None, keyring=None, progress=lambda done, last: None)
"""


class LogMoveTests(LogInStorageCase):
    def setUp(self) -> None:
        super().setUp()
        with connect(self.database.url) as connection:
            connection.execute("CREATE DATABASE second")

    def save(self, member: ServerProcess) -> str:
        """Save a snapshot, and kill the member."""
        file = str(self.directory / f"{member.port}.db")
        self.run_command(f"--endpoints={member.endpoint}", "snapshot", "save", file)
        member.kill9()
        return file

    def test_copies(self) -> None:
        """A killed member continues in a copy in PostgreSQL, and then with a copy on its own disk. No write is lost,
        although the last ones were only in the log."""
        (member,) = self.start(DisklessProcess, options=self.options(), plaintext=True)
        identity, data = self.member_id(member), member.directory / "data"
        self.put(member, b"first", b"1")
        member.kill9()
        self.run_command("defrag", "--data-dir", str(data), "--storage", self.url())  # the directory is empty
        self.assertIn(
            "--log-in-storage and '--storage=", self.run_command("storage", "copy", self.url(), self.url("second"))
        )
        member.options = self.options("second")
        member.start()
        self.put(member, b"second", b"2")
        member.kill9()
        place = f"sqlite:///{data}/twistedkv.db"
        said = self.run_command("storage", "copy", self.url("second"), place, "--data-dir", str(data))
        self.assertIn(f"Start the member with --data-dir={data} and --storage={place}", said)
        member.options = ("--force-new-cluster",)
        member.start()
        self.assertEqual(self.member_id(member), identity)
        self.assertEqual([self.get(member, key) for key in (b"first", b"second")], [[b"1"], [b"2"]])

    def test_empty_join(self) -> None:
        """An empty token is only accepted if the database has the member's log."""
        urls = ["--listen-client-urls=http://127.0.0.1:@C", "--listen-peer-urls=http://127.0.0.1:@P"]

        def process(name: str, **variables: str) -> CommandProcess:
            server = CommandProcess(self.directory / name, ["--data-dir=@D", *urls, *self.options()], variables)
            self.addCleanup(server.kill9)
            return server

        self.assertIn("TWISTEDKV_JOIN", process("new", TWISTEDKV_JOIN="").run_to_end().stderr)
        for server in (process("first"), process("moved", TWISTEDKV_JOIN="")):
            server.start()
            self.assertEqual(server.stop(), 0)

    def test_a_killed_copy(self) -> None:
        """If the command is killed before it has copied the log, no member starts with the incomplete copy."""
        (member,) = self.start(DisklessProcess, options=self.options(), plaintext=True)
        self.put(member, b"key", b"value")
        member.stop()
        self.assertEqual(run_python(KILLED, self.url(), self.url("second")), (-9, ""))
        member.options = self.options("second")
        self.assertIn("and there is no log in", member.run_to_end().stderr)
        (member.directory / "data" / "twistedkv.db.url").unlink()  # as on another machine
        self.assertIn("holds data, but its write-ahead log", member.run_to_end().stderr)
        member.options = self.options()
        member.start()
        self.assertEqual(self.get(member, b"key"), [b"value"])

    def test_snapshots(self) -> None:
        """A snapshot can be restored to the other kind of log."""
        (member,) = self.start(DisklessProcess, options=self.options(), plaintext=True)
        self.put(member, b"key", b"value")
        file, data = self.save(member), str(member.directory / "data")
        self.run_command("storage", "import", file, data)
        member.options = ()
        member.start()
        self.assertEqual(self.get(member, b"key"), [b"value"])
        file = self.save(member)
        self.run_command("storage", "import", file, data, "--log-in-storage", "--storage", self.url("second"))
        member.options = self.options("second")
        member.start()
        self.assertEqual(self.get(member, b"key"), [b"value"])
