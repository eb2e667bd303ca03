"""``storage copy``, ``storage check`` and ``snapshot restore`` with PostgreSQL."""

import os
import shutil
from errno import ENOSPC

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.clientside.storagecommands import StorageCase
from tests.support.security.pki import ensure_certificates, real_now
from tests.support.servers.launchers.postgresql import new_schema
from tests.support.storage.etcdfiles import buckets, saved
from tests.support.storage.walcase import log_for
from twistedkv.app.data.urls import recorded_storage
from twistedkv.app.pki.files.shared import shared_authority
from twistedkv.cli.main import main
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft.messages import HardState
from twistedkv.server.snapshot import memberdata
from twistedkv.storage.backend import Bucket
from twistedkv.storage.postgresql.log import PostgreSQLWithLog
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.log import session as walsession
from twistedkv.storage.sql.log.table import WALDatabase
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk


class CopyTests(StorageCase):
    def test_there_and_back(self) -> None:
        """A copy of a copy has the same hash as the original, and no faults. The output has the option that the member
        needs, without a password."""
        server = new_schema()
        postgresql = server.set(drivername="postgresql", password="secret").render_as_string(hide_password=False)
        there = self.succeed("copy", self.source, postgresql)
        self.assertNotIn("secret", there)
        shown = server.set(drivername="postgresql").render_as_string(hide_password=False)
        self.assertIn(f"--storage={shown}' (add the password)\n", there)
        back = self.succeed("copy", postgresql, self.url("back.db"))
        self.assertIn(f"and --storage={self.url('back.db')}\n", back)
        self.assertEqual(there.splitlines()[0], back.splitlines()[0])
        for url in (postgresql, self.url("back.db")):
            self.assertIn("has no faults: 5 keys at revision 8, 8 changes, ", self.succeed("check", url))

    def source_with_log(self) -> tuple[str, WALDatabase]:
        """A copy of the source that also has a Raft log."""
        url = new_schema()
        text = url.set(drivername="postgresql").render_as_string(hide_password=False)
        self.succeed("copy", self.source, text)
        location = WALDatabase(PostgreSQLWithLog(url), keyring=None)
        with SQLBackend(location.database).reading() as reader:
            self.log = log_for(reader.records(Bucket.META), 100)
        location.create(self.log)
        self.patch(walsession, "LOCK_WAIT_S", 0.01)
        return text, location

    def test_log_in_the_database(self) -> None:
        """The log is copied to a directory if the target cannot store it."""
        source, _ = self.source_with_log()
        target, data = self.url("data/twistedkv.db"), self.directory / "data"
        self.assertIn("add --data-dir=DIR for it", self.fail_with("copy", source, target))
        self.assertFalse(data.exists())
        self.assertIn(f"--data-dir={data} and", self.succeed("copy", source, target, "--data-dir", str(data)))
        self.assertIn("has no faults: 5 keys", self.succeed("check", target))
        wal, contents = WALDirectory(data / "wal", Disk(), keyring=None).open()
        wal.close()
        self.assertEqual(contents, self.log)
        self.assertEqual(recorded_storage(data), target)
        other = self.url("other.db")
        self.assertIn("already has the write-ahead log", self.fail_with("copy", source, other, "--data-dir", str(data)))
        self.assertIn("leave out --data-dir", self.fail_with("copy", self.source, other, "--data-dir", str(data)))

    def test_killed(self) -> None:
        """The command can be repeated when it has written everything, or only the data."""
        source, _ = self.source_with_log()
        data = self.directory / "data"
        command = ("copy", source, self.url("target.db"), "--data-dir", str(data))
        self.assertEqual(self.succeed(*command), self.succeed(*command))
        shutil.move(data / "wal", data / "wal.new")
        self.succeed(*command)
        wal, contents = WALDirectory(data / "wal", Disk(), keyring=None).open()
        wal.append(HardState(self.log.hard_state.term + 1, 1, 100), [])
        wal.close()
        self.assertEqual(contents, self.log)
        self.assertIn("already has the write-ahead log", self.fail_with(*command))

    def test_log_in_use(self) -> None:
        """While a member uses the log, nothing is copied."""
        source, location = self.source_with_log()
        wal, _ = location.open()
        self.addCleanup(wal.close)
        error = self.fail_with("copy", source, self.url("target.db"), "--data-dir", str(self.directory / "data"))
        self.assertTrue(error.endswith("a member is running on this database; stop it first"), error)
        self.assertFalse((self.directory / "data").exists())

    def test_log_on_a_full_disk(self) -> None:
        """If the log cannot be written, the data is deleted again."""
        source, _ = self.source_with_log()

        def write(*arguments: object) -> int:
            raise OSError(ENOSPC, "No space left on device")

        target, options = self.url("target.db"), ("--data-dir", str(self.directory / "data"))
        self.patch(Disk, "write", staticmethod(write))
        self.assertIn("No space left on device", self.fail_with("copy", source, target, *options))
        self.assertFalse((self.directory / "data").exists())
        self.patch(Disk, "write", staticmethod(os.pwritev))
        self.succeed("copy", source, target, *options)


class CheckTests(StorageCase):
    def test_password(self) -> None:
        """An error does not show the password."""
        url = new_schema().set(drivername="postgresql", password="se/cret", database="missing")
        error = self.fail_with("check", url.render_as_string(hide_password=False))
        self.assertIn('database "missing" does not exist', error)
        self.assertNotIn("cret", error)


class RestoreTests(StorageCase):
    def restore(self, name: str, *options: str) -> Result:
        """Restore a snapshot with --log-in-storage, to the data directory ``name``."""
        file = self.directory / "saved.db"
        file.write_bytes(saved(buckets()))
        command = ("snapshot", "restore", str(file), "--data-dir", str(self.directory / name), "--log-in-storage")
        return CliRunner().invoke(main, (*command, *options))

    def test_log_in_the_database(self) -> None:
        """The log is created in the database. An existing log is not replaced, and a refusal leaves no files."""
        url = new_schema()
        storage = ("--storage", url.render_as_string(hide_password=False))
        self.assertIn("cannot store the write-ahead log", str(self.restore("other").exception))
        result = self.restore("data", *storage)
        self.assertEqual(result.exit_code, 0, result.output)
        self.assertIn("start the member with --log-in-storage", result.output)
        self.assertFalse((self.directory / "data" / "wal").exists())
        wal, recovered = WALDatabase(PostgreSQLWithLog(url), keyring=None).open()
        wal.close()
        self.assertEqual(recovered.snapshot.conf_state.voters, (Metadata.FromString(recovered.metadata).NodeID,))
        self.assertIn("already has", str(self.restore("other", *storage, "--initial-cluster-token", "other").exception))
        self.assertFalse((self.directory / "other").exists())

    def test_authority_in_the_database(self) -> None:
        """A standby that starts first gets the restored CA. After an error, the database does not keep its key."""
        url = new_schema()
        storage = ("--storage", url.render_as_string(hide_password=False))
        first, second = (ensure_certificates(self.directory / name).ca for name in ("first", "second"))

        def fail(*arguments: object) -> None:
            raise OSError(ENOSPC, "No space left on device")

        patch = self.patch(memberdata, "create_wal", fail)
        self.assertIn("no space", str(self.restore("failed", *storage, f"--ca={first.key.parent}").exception))
        patch.restore()
        result = self.restore("data", *storage, f"--ca={second.key.parent}")
        self.assertEqual(result.exit_code, 0, result.exception)
        standby = self.directory / "standby"
        with shared_authority(PostgreSQLWithLog(url), standby, None, now=real_now()):
            self.assertEqual((standby / "ca.key").read_bytes(), second.key.read_bytes())
