"""A member that has had data never starts empty, older, or with the log of another history, without saying so."""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from tests import ROOT
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.lifecycle import LifecycleCase, OneMemberCase, rows_of
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.server.ids import META_HISTORY, new_history


class OtherHistoryTests(OneMemberCase):
    def test_restored_database_with_the_old_log(self) -> None:
        """The restore creates the same IDs. The old log is refused, and the advice leads to the restored data."""
        snapshot, storage = str(self.directory / "backup.db"), f"--storage=sqlite:///{self.directory}/kv.db"
        self.serve(storage, put=b"saved")
        self.member.start()
        self.tkv(f"--endpoints={self.member.endpoint}", "snapshot", "save", snapshot)
        self.member.stop()
        self.serve(storage, put=b"later")
        (self.directory / "kv.db").unlink()
        name, url = self.member.name, self.member.peer_url
        identity = (f"--name={name}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster={name}={url}")
        self.tkv("snapshot", "restore", snapshot, storage, f"--data-dir={self.directory}/other", *identity)
        self.assertIn("is not the database of this write-ahead log", self.refused(storage))
        self.refused(storage, "--force-new-cluster")
        shutil.rmtree(self.data / "wal")
        self.assertIn("--force-new-cluster", self.refused(storage))
        self.assertEqual(self.serve(storage, "--force-new-cluster"), [b"saved"])
        self.assertEqual(self.serve(storage), [b"saved"])

    def test_database_of_an_earlier_start(self) -> None:
        """Two members that were founded with the same options have the same IDs, indexes and terms."""
        self.serve(put=b"first")
        old = self.data.rename(self.directory / "old")
        self.serve(put=b"second")
        shutil.copy(old / "twistedkv.db", self.data)
        self.assertIn("is not the database of this write-ahead log", self.refused())

    def test_log_of_an_earlier_release(self) -> None:
        """A log without an ID does not belong to a database with one."""
        self.serve(put=b"first")
        shutil.unpack_archive(ROOT / "tests/support/released/ac89dbc.tar.xz", self.directory / "released")
        old = self.directory / "released" / "data"
        with closing(sqlite3.connect(old / "twistedkv.db")) as database, database:
            database.execute(
                "INSERT INTO bucket_meta (key, value) VALUES (?, ?)", (META_HISTORY, new_history())
            )  # as by a restore
        shutil.rmtree(self.data)
        old.rename(self.data)
        self.assertIn("is not the database of this write-ahead log", self.refused())

    def test_database_from_before_a_move(self) -> None:
        """A forgotten --storage is noticed, although the old database is still there."""
        self.serve(put=b"first")
        shutil.copy(self.data / "twistedkv.db", self.directory / "new.db")
        self.serve(f"--storage=sqlite:///{self.directory}/new.db", put=b"second")
        self.assertNotIn("new.db", self.warnings)
        self.assertEqual(self.serve(), [b"first", b"second"])
        self.assertIn("new.db", self.warnings)


class MixUpTests(LifecycleCase):
    """A log and a database that do not match."""

    def test_log_is_missing(self) -> None:
        """Data without its log is refused, unless the option is there that lets the member continue without it."""
        server = self.server()
        self.filled(server, 3)
        log = server.directory / "data" / "wal"
        shutil.rmtree(log)
        self.assert_refused(server, rf"holds data, but its write-ahead log {re.escape(str(log))} is missing")
        usual, server.options = server.options, (*server.options, "--force-new-cluster")
        server.start()
        self.assertEqual(self.state(self.client(server)).count, 3)
        server.stop()
        server.options = usual
        server.start()
        client = self.client(server)
        before = self.state(client)
        self.assertEqual((before.count, self.put(client, b"next", b"")), (3, before.header.revision + 1))

    def test_database_of_another_member(self) -> None:
        """A database of another member is refused."""
        ours, theirs = self.server(name="ours"), self.server(name="theirs")
        self.filled(ours, 3)
        self.filled(theirs, 3)
        shutil.copy(theirs.directory / "data" / "twistedkv.db", ours.directory / "data" / "twistedkv.db")
        self.assert_refused(ours, r"ours/data/twistedkv\.db belongs to member [0-9a-f]+ and not to [0-9a-f]+, whose")

    def test_database_of_another_copy(self) -> None:
        """If a member has run with two copies of its data, the database of one and the log of the other are refused."""
        server = self.server()
        data, copy, database = server.directory / "data", self.directory / "copy", self.directory / "database"
        self.filled(server, 3)
        shutil.copytree(data, copy)
        self.filled(server, 3)
        shutil.copy(data / "twistedkv.db", database)
        shutil.rmtree(data)
        copy.rename(data)
        self.filled(server, 0)
        self.filled(server, 20)
        shutil.copy(database, data / "twistedkv.db")
        self.assert_refused(server, r"is not the database of this write-ahead log: entry \d+ has term 3 there and 4 in")

    def test_database_from_an_older_copy(self) -> None:
        """An older copy of the database is brought up to date from the log. If the log does not go back far enough, the
        start fails with a message."""
        server = self.server("--snapshot-count", "40")
        database, copy = server.directory / "data" / "twistedkv.db", self.directory / "copy"
        self.filled(server, 3)
        shutil.copy(database, copy)
        server.start()
        client = GrpcioClient(server)
        for number in range(20):
            self.put(client, b"later/%d" % number, b"")
        client.close()
        server.stop()
        shutil.copy(copy, database)
        self.filled(server, 40)
        self.assertEqual(len(rows_of(database)), 63)
        shutil.copy(copy, database)
        self.assert_refused(server, r"data/twistedkv\.db is too old for its write-ahead log: it is at index \d+, and")


class ForgottenStorageTests(LifecycleCase):
    """A member whose data is in another database than the one it is started with."""

    def setUp(self) -> None:
        super().setUp()
        self.elsewhere = self.directory / "elsewhere.db"
        self.data = self.directory / "server" / "data"
        self.record = self.data / "twistedkv.db.url"
        self.filled(self.stored_in(self.elsewhere), 3)

    def stored_in(self, database: Path) -> TwistedkvProcess:
        return self.server(f"--storage=sqlite:///{database}")

    def assert_forgotten(self, server: TwistedkvProcess) -> str:
        """Check that the start fails, and that the message names the database with the data. Returns the message."""
        result = server.run_to_end()
        self.assertEqual(result.returncode, 2, result.stdout + result.stderr)
        self.assertIn(f"data was in sqlite:///{self.elsewhere}, but ", result.stderr)
        self.assertEqual(result.stderr.count("\n"), 1)
        return result.stderr

    def test_forgotten(self) -> None:
        """The start fails and names the database with the data. With the right option, the member starts."""
        for _ in range(2):
            self.assertIn("is --storage missing", self.assert_forgotten(self.server()))
        self.filled(self.stored_in(self.elsewhere), 1)
        self.assertEqual(len(rows_of(self.elsewhere)), 4)

    def test_copied(self) -> None:
        """A member can continue with a copy of its database, which is then recorded as the place of its data."""
        copy = self.data / "twistedkv.db"
        shutil.copy(self.elsewhere, copy)
        self.filled(self.server(), 1)
        self.assertEqual(len(rows_of(copy)), 4)
        self.elsewhere = copy
        self.assertIn("<data-dir>", self.record.read_text())
        result = self.stored_in(self.directory / "third.db").run_to_end()
        self.assertIn(f"data was in sqlite:///{copy}, but ", result.stderr)

    def test_filled_from_the_log(self) -> None:
        """If there is no record of the place, as in earlier versions, an empty database is filled from the log."""
        self.assertIn(f"delete {self.record} to", self.assert_forgotten(self.server()))
        self.record.unlink()
        self.filled(self.server(), 1)
        self.assertEqual(len(rows_of(self.data / "twistedkv.db")), 4)

    def test_log_elsewhere(self) -> None:
        """If both --storage and --wal-dir are forgotten, the member does not start a new cluster."""
        (self.data / "wal").rename(self.directory / "wal")
        result = self.server().run_to_end()
        self.assertEqual(result.returncode, 2, result.stdout + result.stderr)
        self.assertIn(f"data was in sqlite:///{self.elsewhere}, and there is no log", result.stderr)
        self.filled(self.server(f"--storage=sqlite:///{self.elsewhere}", f"--wal-dir={self.directory}"), 1)
        self.assertEqual(len(rows_of(self.elsewhere)), 4)
        self.record.unlink()
        self.filled(self.server(), 1)
        self.assertEqual(len(rows_of(self.data / "twistedkv.db")), 1)

    def test_log_that_is_too_short(self) -> None:
        """The message does not suggest filling the database from a log that lacks its beginning."""
        self.filled(self.server(f"--storage=sqlite:///{self.elsewhere}", "--snapshot-count=10"), 40)
        self.filled(self.server(f"--storage=sqlite:///{self.elsewhere}", "--snapshot-count=10"), 40)
        self.assertNotIn("delete", self.assert_forgotten(self.server()))
        self.record.unlink()
        self.assert_refused(self.server(), "is empty or was deleted, .* Is --storage missing")
