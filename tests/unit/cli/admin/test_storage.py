"""``storage copy`` and ``storage check``."""

from typing import Any

from tests.support.clientside.clirunner import CliRunner
from tests.support.clientside.storagecommands import StorageCase
from tests.support.security.encryption import OLD, write_keys
from tests.support.storage.databases import sqlite_at
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.app.data import offline, storagecopy
from twistedkv.cli.main import main
from twistedkv.storage.backend import Backend, Batch, Bucket
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.wal.base import WALLocation


class CopyTests(StorageCase):
    def test_refusals(self) -> None:
        """What cannot be copied is explained, and nothing is created or changed."""
        target = self.url("target.db")
        self.assertIn("there is no such file", self.fail_with("copy", self.url("missing.db"), target))
        self.assertIn("choose an empty database", self.fail_with("copy", self.source, self.source))
        self.assertIn("choose another target", self.fail_with("copy", self.source, "memory:"))
        self.assertIn("no member has its data", self.fail_with("copy", "memory:", target))
        self.assertIn("supported are", self.fail_with("copy", "other:x", target))
        self.succeed("copy", self.source, self.url("full.db"))
        full = sqlite_at(self.directory / "full.db")
        full.open()
        full.write(Batch(records={(Bucket.META, b"other"): b"1"}))
        full.close()
        self.assertIn("already has data", self.fail_with("copy", self.source, self.url("full.db")))
        self.assertFalse((self.directory / "missing.db").exists())
        running = sqlite_at(self.directory / "source.db")
        running.open()
        self.addCleanup(running.close)
        self.assertEqual(
            self.fail_with("copy", self.source, target),
            f"{self.source}: a member is running on this database; stop it first",
        )

    def test_wrong_copy(self) -> None:
        """If the target has stored something else, it is emptied again."""
        before = storagecopy.copy_database

        def copy_wrongly(source: Backend, target: Backend, progress: Any) -> bytes:
            return before(source, target, progress)[::-1]

        self.patch(storagecopy, "copy_database", copy_wrongly)
        self.assertIn("was emptied again", self.fail_with("copy", self.source, self.url("target.db")))
        self.patch(storagecopy, "copy_database", before)
        self.succeed("copy", self.source, self.url("target.db"))

    def test_an_interruption(self) -> None:
        """After Ctrl-C, also during the comparison, the target is empty, so that the command can be repeated."""

        def interrupt(*arguments: object) -> bytes:
            raise KeyboardInterrupt

        before = storagecopy.hash_database
        self.patch(storagecopy, "hash_database", interrupt)
        self.assertNotEqual(self.run_command("copy", self.source, self.url("target.db")).exit_code, 0)
        self.patch(storagecopy, "hash_database", before)
        self.succeed("copy", self.source, self.url("target.db"))


class ImportTests(StorageCase):
    def test_wrong_directory(self) -> None:
        """The error says what the directory of a member of etcd has."""
        error = self.fail_with("import", str(self.directory), str(self.directory / "new"))
        self.assertEqual(error, f"{self.directory} is not the data directory of etcd: it has no file member/snap/db")

    def test_log_that_cannot_be_encrypted(self) -> None:
        """With a key, nothing is written to the log of a plugin that would store it in plain text."""
        created = []

        class Location(WALLocation):
            open = None

            def exists(self):
                return False

            def create(self, contents):
                created.append(contents)

        class Plugin(MemoryBackend):
            wal_location = Location()

        self.patch(offline, "open_backend", lambda url, password_command: Plugin())
        snapshot = self.directory / "snapshot.db"
        snapshot.write_bytes(saved(buckets()))
        key = write_keys(self.directory / "key", OLD)
        error = self.fail_with("import", str(snapshot), str(self.directory / "new"), "--log-in-storage", key)
        self.assertIn("cannot be encrypted", error)
        self.assertEqual(created, [])


class CheckTests(StorageCase):
    def test_fault(self) -> None:
        """Faults are listed with their repair, and the status is 1."""
        backend = sqlite_at(self.directory / "source.db")
        backend.open()
        assert backend._connection is not None
        backend._connection.exec_driver_sql("DELETE FROM bucket_leases")
        backend._connection.commit()
        backend.close()
        result = self.run_command("check", self.source)
        self.assertEqual(str(result.exception), f"{self.source} has 1 fault")
        self.assertEqual(getattr(result.exception, "status", None), 1)
        self.assertIn("key 'e' has lease 77, which does not exist\nThese keys will never expire", result.output)

    def test_restored_snapshot(self) -> None:
        """A snapshot of etcd, in which old revisions were compacted, becomes a database without faults."""
        snapshot = self.directory / "snapshot.db"
        snapshot.write_bytes(saved(buckets()))
        for name, options in (
            ("plain", ("--bump-revision=0",)),
            ("bumped", ("--bump-revision", "1000", "--mark-compacted")),
        ):
            place = self.directory / name
            restored = CliRunner().invoke(
                main, ("snapshot", "restore", str(snapshot), "--data-dir", str(place), *options)
            )
            self.assertEqual(restored.exit_code, 0, restored.exception)
            self.assertIn("has no faults: 2 keys at revision ", self.succeed("check", self.url(f"{name}/twistedkv.db")))
