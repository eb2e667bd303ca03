"""Tests of ``storage import --kine`` that run on each database."""

import re
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.storage.databases import OnDatabase
from twistedkv.app.data import kine
from twistedkv.app.data.urls import open_backend
from twistedkv.cli.main import main
from twistedkv.state.lease import load_leases
from twistedkv.storage.backend import Bucket, main_of
from twistedkv.storage.contract import EVERYTHING
from twistedkv.storage.mvcc.loading import load

_COLUMNS = {  # The types of the columns for the id, the name and the values, as kine creates them.
    "sqlite": ("INTEGER", "INTEGER", "BLOB"),  # the name has had this type in most releases
    "postgresql": ("BIGINT", 'text COLLATE "C"', "bytea"),
    "mysql": ("BIGINT UNSIGNED", "VARCHAR(630) CHARACTER SET ascii", "MEDIUMBLOB"),
}
_TABLE = (  # The columns are id, name, created, deleted, create_revision, prev_revision, lease and value.
    (1, "compact_rev_key", 1, 0, 0, 8, 0, b""),
    (2, "/bootstrap/a1", 1, 0, 0, 0, 0, b"\0\xff"),
    (6, "/old", 0, 0, 3, 5, 0, b"compacted"),
    (7, "gap-7", 0, 1, 0, 0, 0, None),
    (9, "/old", 0, 0, 3, 6, 0, b"updated"),
    (10, "/event", 1, 0, 0, 0, 15, b"first"),
    (11, "gap-11", 0, 1, 0, 0, 0, None),
    (13, "/EVENT", 0, 1, 10, 10, 15, b"first"),  # in MySQL, the name may be spelled in another case
    (14, "/event", 1, 0, 0, 13, 3660, None),
    (15, "compact_rev_key_apiserver", 1, 0, 0, 0, 0, b"1|8"),
    (16, "12", 1, 0, 0, 0, 0, b"number"),
    (17, "gap-17", 0, 1, 0, 0, 0, None),
)
_IMPORTED = [  # The columns are revision, key, create_revision, version, lease, value and tombstone.
    (2, b"/bootstrap/a1", 2, 1, 0, b"\0\xff", False),
    (6, b"/old", 3, 2, 0, b"compacted", False),
    (9, b"/old", 3, 3, 0, b"updated", False),
    (10, b"/event", 10, 1, 15, b"first", False),
    (13, b"/event", 0, 0, 0, b"", True),
    (14, b"/event", 14, 1, 3660, b"", False),
    (15, b"compact_rev_key", 15, 1, 0, b"8", False),
    (16, b"12", 16, 1, 0, b"number", False),
]


def mysql_endpoint(url: str) -> str:
    """The URL of a MySQL database in kine's spelling."""
    return re.sub(r"@([^@/]*)/", r"@tcp(\1)/", url)


class KineImport(OnDatabase):
    """A mixin whose database has a table of kine."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(kine, "QUIET_S", 0)
        self.data = Path(self.mktemp()).absolute()
        self.target = f"sqlite:///{self.data}/twistedkv.db"
        self.kind = self.name.lower()
        number, name, value = _COLUMNS[self.kind]
        self.execute(
            f"CREATE TABLE kine (id {number} PRIMARY KEY, name {name}, created INTEGER, deleted INTEGER, "
            f"create_revision {number}, prev_revision {number}, lease INTEGER, value {value}, old_value {value})"
        )
        self.insert(*_TABLE)

    @property
    def endpoint(self) -> str:
        """The database as k3s names it."""
        raise NotImplementedError

    def insert(self, *rows: tuple[Any, ...]) -> None:
        """Add rows to kine's table."""
        binary = "'\\x{}'" if self.kind == "postgresql" else "x'{}'"
        values = (
            f"({repr(row[:-1])[1:-1]}, {'NULL' if row[-1] is None else binary.format(row[-1].hex())}, NULL)"
            for row in rows
        )
        self.execute(f"INSERT INTO kine VALUES {', '.join(values)}")

    def run_import(self, endpoint: str = "") -> Result:
        """Import into :attr:`target`."""
        options = f"--kine={endpoint or self.endpoint}", f"--storage={self.target}"
        return CliRunner().invoke(main, ("storage", "import", *options, str(self.data)))

    def assert_imported(self, endpoint: str = "", revision: int = 17, compacted: int = 8) -> list[tuple[Any, ...]]:
        """Import, check the result, and return its changes of keys."""
        for result in (self.run_import(endpoint), CliRunner().invoke(main, ("storage", "check", self.target))):
            self.assertEqual(result.exit_code, 0, (result.output, result.exception))
        with closing(open_backend(self.target)) as backend:
            backend.open()
            store = load(backend, 0)
            self.assertEqual((store.revision, store.compacted), (revision, compacted))
            leases = load_leases(backend.records(Bucket.LEASES))
            self.assertEqual([(lease.id, lease.ttl_s) for lease in leases], [(3660, 3660)])
            return [(main_of(row.revision), *row[1:]) for row in backend.scan(0, EVERYTHING, 100) if row.key]

    def test_history(self) -> None:
        """Keys keep their revisions, history and TTLs, kine's table is unchanged, and the command can be repeated."""
        self.patch(kine, "BATCH_ROWS", 5)
        self.patch(kine, "BATCH_BYTES", 150)
        before = self.select("SELECT * FROM kine ORDER BY id")
        self.assertEqual(self.assert_imported(), _IMPORTED)
        self.assertEqual(self.assert_imported(), _IMPORTED)
        self.assertEqual(self.select("SELECT * FROM kine ORDER BY id"), before)

    def test_a_write_during_the_import(self) -> None:
        """If kine writes during the import, the command fails and leaves nothing."""
        batches = kine.KineTable.batches

        def write_first(*arguments: Any) -> Any:
            self.insert((18, "/late", 1, 0, 0, 0, 0, b""))
            return batches(*arguments)

        self.patch(kine.KineTable, "batches", write_first)
        self.assertIn("still writing", str(self.run_import().exception))
        self.assertFalse(self.data.exists())


class KineImportOnServer(KineImport):
    """The same for a database server."""

    def test_the_same_database(self) -> None:
        """The member's tables can be created beside kine's."""
        self.target = self.storage
        self.assertEqual(self.assert_imported(), _IMPORTED)
