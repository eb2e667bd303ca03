"""Files that are not, or no longer, a database that the member can write. The error says what to do."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite, sqlite_at
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError, Batch
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.mvcc.loading import load

NOBODY = 65534


class UnusableTests(OnSQLite, SynchronousTestCase):
    def refusal(self) -> str:
        """The error of the failing start, which must be a single line."""
        (line,) = str(self.assertRaises(BackendError, self.make_backend().open)).splitlines()
        return line

    def fill(self) -> None:
        """Create a database with some pages."""
        backend = self.open_backend()
        backend.write(Batch([put(main, b"key%d" % main, bytes(1000)) for main in range(1, 1000)]))
        backend.sync()
        backend.close()

    def overwrite(self, offset: int, content: bytes) -> None:
        """Damage the file."""
        with self.path.open("r+b") as file:
            file.seek(offset)
            file.write(content)

    def test_other_file(self) -> None:
        """A file of another program is refused and not changed, and neither is its mode."""
        self.path.write_text("my notes")
        self.path.chmod(0o644)
        self.assertIn(f"{self.url}: this file is not a database; name another file", self.refusal())
        self.assertEqual((self.path.read_text(), self.path.stat().st_mode & 0o777), ("my notes", 0o644))

    def test_damaged_header(self) -> None:
        """The message also says what to do if the file was the member's."""
        self.fill()
        self.overwrite(0, b"damaged!")
        self.assertIn("restore a backup", self.refusal())

    def test_damaged_page(self) -> None:
        """A damaged page in the middle is found when the member loads its keys."""
        self.fill()
        self.overwrite(50 * 4096, b"damaged!" * 512)
        backend = self.make_backend()
        self.addCleanup(backend.close)

        def start() -> None:
            backend.open()
            load(backend, 0)

        message = str(self.assertRaises(BackendError, start))
        self.assertIn("malformed; restore a backup", message)

    def test_empty_file(self) -> None:
        """An empty file is a new database."""
        self.path.touch()
        self.assertEqual(self.open_backend().scan(0, EVERYTHING, 1), [])

    def test_directory(self) -> None:
        """The path of a directory is not enough."""
        self.path.mkdir()
        self.assertIn("Is a directory; ", self.refusal())

    def test_missing_directory(self) -> None:
        """If the directory does not exist, the error names the database."""
        error = self.assertRaises(BackendError, sqlite_at(self.path / "none.db").open)
        reason = "No such file or directory; create the directory first"
        self.assertEqual(str(error), f"sqlite:///{self.path}/none.db: {reason}")

    def test_three_slashes(self) -> None:
        """If an absolute path lacks the fourth slash, the error shows the file that the URL means."""
        error = self.assertRaises(BackendError, open_backend(f"sqlite://{self.path.absolute()}").open)
        self.assertIn(f"{os.getcwd()}{self.path.absolute()}", str(error))

    def test_no_permission(self) -> None:
        """The message says which permissions the member's user needs, for a file as well as for a directory."""
        self.fill()
        self.addCleanup(self.path.parent.chmod, 0o700)
        user = os.geteuid()
        for file_mode, directory_mode in ((0o444, 0o777), (0o666, 0o555)):
            Path(f"{self.path}-lock").unlink(missing_ok=True)
            self.path.chmod(file_mode)
            self.path.parent.chmod(directory_mode)
            os.seteuid(user or NOBODY)  # root may write everything
            try:
                message = self.refusal()
            finally:
                os.seteuid(user)
            self.assertIn("Permission denied; the user that runs the member must be able to write to", message)
