"""A member in memory changes its encryption key."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.logger import LogLevel, capturedLogs, formatEvent

from tests.support.members.station import Station
from tests.support.members.wires import WiredCase, added, founder
from tests.support.security.encryption import MARKER, NEW, OLD, beginning, files_with, keyring, write_keys
from tests.support.storage.databases import sqlite_at
from tests.support.storage.replay import restore_to
from tests.unit.server.backup.support import MemoryBackupStore, tasks_of
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.server.tasks.encryption import FILE_S, RETRY_S
from twistedkv.storage.backend import MAX_MAIN, BackendError, last_of
from twistedkv.storage.encryption import database
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.encryption.sources import read_keyring
from twistedkv.storage.keyring import Keyring, MissingKeyError
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.wal.files import WAL

THIRD = b"3" * 32
OPTIONS = {"heartbeat_interval": "500", "election_timeout": "2500"}  # With these options, the clock needs few steps.
VALUES = [MARKER + b"%d" % number for number in range(10)]


class EncryptedWAL:
    """Opens a WAL with a keyring, in place of the class :class:`WAL`."""

    def __init__(self, keys: Keyring | None) -> None:
        self._keys = keys

    def open(self, directory: Path, **options: Any) -> Any:
        return WAL.open(directory, **{**options, "keyring": self._keys})


class KeyChangerTests(WiredCase):
    """A single member with SQLite. A step of a change rewrites three rows."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(database, "STEP_ROWS", 3)
        self.directory.mkdir()
        self.key_file = self.directory / "keys"
        self.backup_store = MemoryBackupStore()
        self.alone = self.station(1, [founder(1)], encryption_key_file=str(self.key_file), **OPTIONS)
        self.alone.directory.mkdir()
        self.services: list[Any] = []
        self.events = self.enterContext(capturedLogs())

    def begin(self, *keys: bytes) -> None:
        """Start a process with these keys, or without encryption."""
        write_keys(self.key_file, *keys)
        keys_read = read_keyring(str(self.key_file), "") if keys else None
        self.alone.backend = encrypted(sqlite_at(self.alone.directory / "db"), keys_read)
        self.addCleanup(self.alone.backend.close)
        self.alone.backend.open()
        self.alone.wal_type = EncryptedWAL(keys_read)
        self.start(self.alone)
        self.leader()
        tasks = tasks_of(self.alone, self.backup_store)
        self.changer = tasks.encryption
        self.services = [each for each in tasks if each is not None]
        for each in self.services:
            each.startService()

    def stop(self, station: Station) -> None:
        for each in reversed(self.services):
            each.stopService()
        super().stop(station)
        station.backend.close()

    def filled(self, *keys: bytes) -> None:
        """Start a member, and store the values."""
        self.begin(*keys)
        if keys:
            self.until_changed()
        for value in VALUES:
            self.done(self.alone.put(value[-1:], value))
        self.run_for(1.5)

    def until_changed(self, key: bytes | None = None) -> None:
        backend = self.alone.backend
        self.until(lambda: not self.changer.is_pending and (key is None or backend.needed == [keyring(key).current]))

    def assert_has_only(self, key: bytes) -> None:
        """The files have no plain value and no other key, and the member starts with this key alone."""
        others = [beginning(each) for each in (OLD, NEW, THIRD) if each != key]
        self.assertEqual(files_with(self.alone.directory, MARKER, *others), [])
        self.stop(self.alone)
        self.begin(key)
        self.assertEqual([row.value for row in self.alone.backend.scan(0, last_of(MAX_MAIN), 100)], VALUES)

    def logged(self, level: LogLevel) -> list[str]:
        return [formatEvent(each) for each in self.events if each["log_level"] is level]

    def pending_metric(self) -> float:
        (found,) = [each for each in self.changer.collect() if each.name == "twistedkv_encryption_pending"]
        return found.samples[0].value

    def break_step(self, name: str) -> Callable[[], None]:
        """Make a step of the backend fail, and count the attempts. Returns the function that repairs it."""
        self.attempts = 0

        def fail() -> bool:
            self.attempts += 1
            raise BackendError("the disk is on fire")

        return self.patch(self.alone.backend, name, fail).restore

    def test_plain_data(self) -> None:
        """The first start with a key encrypts the database and the log."""
        self.filled()
        self.assertIsNone(self.changer)
        self.stop(self.alone)
        self.assertNotEqual(files_with(self.alone.directory, MARKER), [])
        self.begin(OLD)
        self.assertEqual(self.pending_metric(), 1)
        self.until_changed()
        self.assertEqual(self.pending_metric(), 0)
        self.assert_has_only(OLD)

    def test_a_new_key(self) -> None:
        """A key is used only when it is the first in the file, and then replaces the former one everywhere."""
        self.filled(OLD)
        write_keys(self.key_file, OLD, NEW)
        self.run_for(2 * FILE_S)
        self.assertEqual(files_with(self.alone.directory, beginning(NEW)), [])
        write_keys(self.key_file, NEW, OLD)
        self.until_changed(NEW)
        self.assertEqual(self.logged(LogLevel.error), [])
        self.assert_has_only(NEW)

    def test_a_stop_during_a_change(self) -> None:
        """The stop logs no error. The next start needs both keys, and continues."""
        self.filled(OLD)
        write_keys(self.key_file, NEW, OLD)
        self.until(lambda: self.changer.is_pending)
        self.stop(self.alone)
        self.assertRaises(MissingKeyError, self.begin, NEW)
        self.alone.backend.close()
        self.begin(NEW, OLD)
        self.until_changed(NEW)
        self.assertEqual(self.logged(LogLevel.error), [])
        self.assert_has_only(NEW)

    def test_entries_that_are_not_committed(self) -> None:
        """While a change waits for them, it writes nothing to the log."""
        self.filled(OLD)
        self.alone.member.requests.proposer.change_members(added(2))  # it never runs, so the quorum is lost
        self.run_for(0.1)
        self.alone.put(b"k")
        write_keys(self.key_file, NEW, OLD)
        wal = self.alone.member.wal.writer.wal
        self.until(lambda: wal.has_retired_segments)
        self.run_for(10.0)
        written_bytes = wal.bytes_written
        self.run_for(10.0)
        self.assertEqual((self.changer.is_pending, wal.bytes_written), (True, written_bytes))

    def test_unusable_keys(self) -> None:
        """A file that is missing, or lacks a key that the data has, is reported once and changes nothing."""
        self.filled(OLD)
        self.key_file.unlink()
        self.run_for(3 * FILE_S)
        write_keys(self.key_file, NEW)
        self.run_for(3 * FILE_S)
        missing, lacking = self.logged(LogLevel.error)
        self.assertIn(str(self.key_file), missing)
        self.assertIn(keyring(OLD).current, lacking)
        self.assert_has_only(OLD)

    def test_a_change_continues_without_the_file(self) -> None:
        """A failed step is reported once and repeated, with the keys that were read before."""
        self.filled(OLD)
        repair = self.break_step("rewrite_some")
        write_keys(self.key_file, NEW, OLD)
        self.run_for(3 * FILE_S)
        self.assertEqual((self.attempts, len(self.logged(LogLevel.error)), self.changer.is_pending), (3, 1, True))
        self.key_file.unlink()
        repair()
        self.until_changed(NEW)
        self.assert_has_only(NEW)

    def test_failed_erasing_is_reported_once_and_repeated(self) -> None:
        """A failure to erase is reported once, and the step is repeated rarely.

        Meanwhile the former keys stay needed, and a new one is adopted.
        """
        self.filled(OLD)
        repair = self.break_step("erase_some")
        write_keys(self.key_file, NEW, OLD)
        self.until(lambda: self.attempts)
        write_keys(self.key_file, THIRD, NEW, OLD)
        self.run_for(2 * FILE_S)
        self.assertEqual((self.attempts, self.alone.backend.keyring.current), (1, keyring(THIRD).current))
        self.run_for(RETRY_S)
        self.assertEqual((self.attempts, len(self.logged(LogLevel.error))), (2, 1))
        self.assertIn(keyring(OLD).current, self.alone.backend.needed)
        repair()
        self.run_for(RETRY_S)
        self.until_changed(THIRD)
        self.assert_has_only(THIRD)

    def test_reading_the_keys_hangs(self) -> None:
        """No further readings pile up, clients are served, and a stop does not wait."""
        self.filled(OLD)
        self.changer.worker.held = True
        self.run_for(5 * FILE_S)
        self.done(self.alone.put(b"k"))
        self.assertEqual(len(self.changer.worker.queue), 1)
        self.assertIsNone(self.changer.stopService())

    def test_a_database_that_was_set_aside(self) -> None:
        """A change cannot encrypt it, and warns about it."""
        self.filled(OLD)
        damaged = self.alone.directory / "twistedkv.db.damaged-1"
        damaged.touch()
        write_keys(self.key_file, NEW, OLD)
        self.until_changed(NEW)
        advice = f"{damaged} is not encrypted again; delete it if it is older than this key"
        self.assertEqual(self.logged(LogLevel.warn).count(advice), 1)

    def test_a_first_start_is_no_key_change(self) -> None:
        """A first start does not count as a change of the key, or all members of a new cluster would write a backup."""
        changes: list[str] = []
        self.begin(OLD)
        self.assertTrue(self.changer.is_pending)
        self.patch(self.changer, "on_changed", changes.append)
        self.until_changed()
        write_keys(self.key_file, NEW, OLD)
        self.until_changed(NEW)
        self.assertEqual(changes, [keyring(NEW).current])

    def test_backups(self) -> None:
        """A change causes a backup out of turn, so the new key alone restores the newest moment."""
        self.alone.options["backup-dir"] = "unused"
        self.filled(OLD)
        archive = BackupArchive(self.backup_store, keyring(NEW))
        self.assertEqual(sum("wrote a backup" in each for each in self.logged(LogLevel.info)), 1)
        write_keys(self.key_file, NEW, OLD)
        self.until_changed(NEW)
        self.run_for(12.0)
        restored = MemoryBackend()
        restore_to(archive, RestoreTarget(), restored, self.alone.member.config)
        self.assertEqual([row.value for row in restored.scan(0, last_of(MAX_MAIN), 100)], VALUES)
        self.assertFalse([name for name, content in self.backup_store.objects.items() if MARKER in content])
