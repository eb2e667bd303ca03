"""Log files that another program rotates."""

import errno
import os
from contextlib import closing
from pathlib import Path

from twisted.logger import capturedLogs
from twisted.python.monkey import MonkeyPatcher
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedkv.files.logs import AppendedFile


class AppendedFileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp()).with_name("log")
        self.file = AppendedFile(str(self.path))
        self.addCleanup(self.file.close)
        self.file.write("first")

    def contents(self) -> dict[str, str]:
        return {path.name: path.read_text() for path in self.path.parent.iterdir()}

    def test_copytruncate(self) -> None:
        """The file starts at its beginning."""
        os.truncate(self.path, 0)
        self.file.write("second")
        self.assertEqual((self.contents(), self.file.external_rotations), ({"log": "second"}, 1))

    def test_create(self) -> None:
        """The new file is used at once."""
        self.path.rename(f"{self.path}.1")
        self.path.touch()
        self.file.write("second")
        self.assertEqual((self.contents(), self.file.external_rotations), ({"log": "second", "log.1": "first"}, 1))

    def test_own_rotation(self) -> None:
        self.file.rotate()
        self.file.write("second")
        self.assertEqual((self.contents(), self.file.external_rotations), ({"log": "second", "log.1": "first"}, 0))

    def test_failed_write_is_no_truncation(self) -> None:
        """On a full disk, it changes the time of an empty file, as a truncation does."""

        def refuse(descriptor, data):
            os.utime(descriptor, (1, 1))
            raise OSError(errno.ENOSPC, "No space left on device")

        self.file.rotate()
        with MonkeyPatcher((os, "write", refuse)):
            self.assertRaises(OSError, self.file.write, "second")
        self.file.write("second")
        self.assertEqual(self.file.external_rotations, 0)

    def test_maximum_age(self) -> None:
        """A rotation deletes older files, but only its own."""
        for name, age_s in (("log.1", 50), ("log.2", 150), ("log.gz", 150)):
            self.path.with_name(name).write_text(name)
            os.utime(self.path.with_name(name), 2 * (self.path.stat().st_mtime - age_s,))
        with closing(AppendedFile(str(self.path), (1, 0, 100))) as file:
            file.write("second")
        self.assertEqual(self.contents(), {"log": "second", "log.1": "first", "log.2": "log.1", "log.gz": "log.gz"})

    def test_new_file_cannot_be_opened(self) -> None:
        """The error is logged once, and lines go to the old file for as long as it lasts."""
        self.path.rename(f"{self.path}.1")
        self.path.mkdir()
        with capturedLogs() as events:
            self.file.follow()
            self.file.write(" second")
        self.assertEqual(len(events), 1)
        self.path.rmdir()
        self.file.write("third")
        self.assertEqual(self.contents(), {"log": "third", "log.1": "first second"})

    def test_owner(self) -> None:
        """The user of --uid gets a new file, but never an existing one."""
        if os.geteuid():
            raise SkipTest("needs root")
        for path, owner in ((self.path, 0), (self.path.with_name("new"), 1)):
            AppendedFile(str(path), owner=1).close()
            self.assertEqual(path.stat().st_uid, owner)
