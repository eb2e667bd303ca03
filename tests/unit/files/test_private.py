"""A member's files are private, whatever the umask and their previous permissions."""

import os
import stat
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.privacy import open_to_others, umask
from twistedkv.app.data.directory import DataDirectory
from twistedkv.app.process.logging import ProcessLog
from twistedkv.cli.localcluster import LocalCluster
from twistedkv.config.load import load_config
from twistedkv.files.private import keep_private, make_directory, replacing
from twistedkv.plugins.sqlite import sqlite


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.top = Path(self.mktemp())

    def file(self, name: str, mode: int = 0o666) -> Path:
        """Create a file and directories that everybody can access."""
        path = self.top / name
        with umask(0):
            path.parent.mkdir(mode=0o777, parents=True, exist_ok=True)
            path.touch()
        path.chmod(mode)
        return path

    def claim(self) -> None:
        """Do what a member does first on startup."""
        directory = DataDirectory(self.top)
        directory.claim()
        directory.release()


class DataDirectoryTests(_Case):
    def test_missing_parents_are_created(self) -> None:
        """Parent directories that are created with the data directory are private too."""
        directory = DataDirectory(self.top / "a" / "b")
        with umask(0):
            directory.claim()
        directory.release()
        self.assertEqual(open_to_others(self.top), {})

    def test_existing_files_are_restricted(self) -> None:
        """On startup, permissions of existing files and of the data directory are restricted."""
        for name in (
            "lock",
            "wal/1.wal",
            "pki/ca.key",
            "incoming/1.db",
            "twistedkv.db",
            "twistedkv.db-wal",
            "twistd.log.1",
        ):
            self.file(name)
        self.claim()
        self.assertEqual(open_to_others(self.top), {})

    def test_files_of_other_users_are_unchanged(self) -> None:
        """In a shared directory, only the member's own files are changed."""
        self.file("wal/1.wal")
        page = self.file("public/page.html", 0o644)
        self.claim()
        self.assertEqual(set(open_to_others(self.top)), {str(self.top), str(page.parent), str(page)})

    def test_shared_directory_stays(self) -> None:
        """Permissions of a directory in which everybody may create files, such as /tmp, are not changed."""
        make_directory(self.top)
        self.top.chmod(0o1777)
        self.claim()
        self.assertEqual(set(open_to_others(self.top)), {str(self.top)})


class KeepPrivateTests(_Case):
    def test_links_are_not_followed(self) -> None:
        """Symbolic links are not followed: a link in a directory that was accessible to all may point anywhere."""
        elsewhere = self.file("elsewhere", 0o644)
        link = self.file("wal/1.wal").with_name("2.wal")
        link.symlink_to(elsewhere.absolute())
        keep_private(self.top / "wal")
        self.assertEqual(open_to_others(self.top / "wal"), {})
        self.assertEqual(stat.S_IMODE(elsewhere.stat().st_mode), 0o644)


class DatabaseTests(_Case):
    def test_database_elsewhere(self) -> None:
        """Files of a database outside the data directory are private too, whether new or existing."""
        make_directory(self.top)
        for _ in range(2):
            backend = sqlite.make(f"sqlite:///{self.top}/keys.db")
            with umask(0):
                backend.open()
            self.assertEqual(open_to_others(self.top), {})
            backend.close()
            for path in self.top.iterdir():
                path.chmod(0o666)


class LogFileTests(_Case):
    def log_at(self, path: Path) -> ProcessLog:
        log = ProcessLog(load_config({}, {}), str(path))
        with umask(0):
            log.observer()
        return log

    def test_new_and_rotated(self) -> None:
        """A new log file is private, and so is the next one after a rotation."""
        make_directory(self.top)
        with umask(0):
            self.log_at(self.top / "log").rotate()
        self.assertEqual(len(list(self.top.iterdir())), 2)
        self.assertEqual(open_to_others(self.top), {})

    def test_explicit_file_modes_are_kept(self) -> None:
        """A log file that everybody can read is restricted, but group access, as set by logrotate, is kept."""
        for before, after in ((0o644, 0o600), (0o640, 0o640)):
            path = self.file("log", before)
            log = self.log_at(path)
            self.assertEqual(stat.S_IMODE(path.stat().st_mode), after)
            path.rename(self.top / "moved")
            self.file("log", 0o640)
            log.rotate()
            self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o640)

    def test_device(self) -> None:
        """The permissions of a device used as the log are not changed."""
        before = os.stat("/dev/null").st_mode
        self.log_at(Path("/dev/null"))
        self.assertEqual(os.stat("/dev/null").st_mode, before)


class LocalClusterFilesTests(_Case):
    def test_under_umask_0(self) -> None:
        """Scripts and certificates of a local cluster are private, and so are files that a script creates."""
        with umask(0):
            cluster = LocalCluster(self.top / "data-cluster", None, print)
            cluster.prepare()
        self.assertEqual(open_to_others(self.top), {})
        self.assertIn("umask 077\n", cluster.members[0].script.read_text())


class ReplacingTests(_Case):
    def test_failure(self) -> None:
        """If the block fails, the old file stays and the temporary one is deleted."""
        path = self.file("data")
        with self.assertRaises(KeyError), replacing(path, self.top / "data.part") as file:
            file.write(b"new")
            raise KeyError
        self.assertEqual((path.read_bytes(), list(self.top.iterdir())), (b"", [path]))

    def test_temporary_name_in_use(self) -> None:
        """The temporary file of another process is neither written nor deleted."""
        theirs = self.file("data.part")
        with self.assertRaises(FileExistsError), replacing(self.top / "data", theirs):
            pass
        self.assertEqual(list(self.top.iterdir()), [theirs])
