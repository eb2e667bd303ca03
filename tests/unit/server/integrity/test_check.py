"""The check of a database finds each kind of damage, and nothing else."""

import sqlite3
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import ClassVar

from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import make_url

from tests.support.examples import examples
from tests.support.members.replayed import founded, random_log
from tests.unit.server.integrity.damage import FaultCase, SQLDamage
from twistedkv.server.integrity.faults import RepairAction
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.sqlite import SQLite


class SQLiteCheckTests(SQLDamage, FaultCase):
    """The check of an SQLite file."""

    blob = "BLOB"
    filled: ClassVar[dict[str, bytes]] = {}  # the files by their endings, because creating the schema is slow

    def setUp(self) -> None:
        self.path = Path(self.mktemp()).absolute()
        self.url = f"sqlite:///{self.path}"
        super().setUp()

    def open_filled(self) -> None:
        if not self.filled:
            super().open_filled()
            self.filled.update({end: Path(f"{self.path}{end}").read_bytes() for end in ("", "-wal")})
            return
        for end, content in self.filled.items():
            Path(f"{self.path}{end}").write_bytes(content)
        self.backend.open()

    def make_backend(self) -> SQLBackend:
        return SQLBackend(SQLite(make_url(self.url)))

    def test_it_changes_nothing(self) -> None:
        """The check changes neither the file nor its write-ahead log, even if a killed member has left one."""
        copy = Path(f"{self.path}-copy")
        for ending in ("", "-wal"):  # as after a crash
            Path(f"{copy}{ending}").write_bytes(Path(f"{self.path}{ending}").read_bytes())
        before = [sha256(Path(f"{copy}{ending}").read_bytes()).digest() for ending in ("", "-wal")]
        self.assertGreater(Path(f"{copy}-wal").stat().st_size, 0)
        content, faults = self.check(SQLBackend(SQLite(make_url(f"sqlite:///{copy}"))))
        self.assertEqual((content and content.rows, faults.lines()), (8, []))
        self.assertEqual([sha256(Path(f"{copy}{end}").read_bytes()).digest() for end in ("", "-wal")], before)
        self.assertFalse(Path(f"{copy}-lock").exists())

    def test_text_instead_of_bytes(self) -> None:
        """A value that somebody has changed to a text is found: a member could not read it."""
        self.run_sql("UPDATE revisions SET value = 'text' WHERE version = 1", "UPDATE bucket_auth SET key = 'text'")
        self.assert_found(
            RepairAction.REPLACE,
            "bucket_auth: the column key has values that are not of type blob",
            "revisions: the column value has values that are not of type blob",
        )

    def test_damaged_file(self) -> None:
        """SQLite's own check finds damaged pages."""
        self.backend.close()
        with closing(sqlite3.connect(self.path)) as connection:
            page_bytes, page = connection.execute(
                "SELECT (SELECT page_size FROM pragma_page_size), rootpage FROM sqlite_schema WHERE name = 'revisions'"
            ).fetchone()
        with self.path.open("r+b") as file:
            file.seek(page_bytes * (page - 1))
            file.write(bytes(100))
        content, faults = self.check(self.make_backend())
        self.assertIsNone(content)
        self.assertEqual(faults.lines()[-1], RepairAction.REPLACE.value)

    def test_no_file(self) -> None:
        """A missing file is not created."""
        self.url += "x"
        error = self.assertRaises(BackendError, self.check, self.make_backend())
        self.assertEqual(str(error), f"{self.url}: there is no such file")
        self.assertFalse(Path(f"{self.path}x").exists())

    def test_no_member(self) -> None:
        """A database without a member's data is not called sound."""
        self.url += "x"
        backend = self.make_backend()
        backend.open()
        backend.close()
        self.assertIn("no member has its data here", str(self.assertRaises(BackendError, self.check, backend)))


class RandomHistoryTests(FaultCase):
    """No false alarms."""

    @examples(30)
    @given(st.integers(0, 1 << 32), st.integers(0, 80))
    def test_no_fault_after_any_log(self, seed: int, length: int) -> None:
        """Whatever a member applies, with compactions in between, its database has no fault."""
        member = founded()
        random_log(Random(seed), length, member)
        member.flush()
        _, faults = self.check(member.backend)  # type: ignore[arg-type]
        self.assertEqual(faults.lines(), [])
