"""``storage import --kine`` from SQLite, and what is the same for all databases."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite
from tests.support.storage.kine import KineImport
from twistedkv.app.data import kine
from twistedkv.storage.postgresql.url import parse


class SQLiteTests(KineImport, OnSQLite, SynchronousTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.execute("PRAGMA journal_mode = WAL")

    @property
    def endpoint(self) -> str:
        return f"sqlite://{self.path}?_journal=WAL&cache=shared"

    def test_killed_kine(self) -> None:
        """Rows that are only in SQLite's WAL are imported, and neither file changes."""
        copies = [Path(f"{self.path}.copy{ending}") for ending in ("", "-wal")]
        with closing(sqlite3.connect(self.path, isolation_level=None)) as connection:
            connection.execute("INSERT INTO kine VALUES (18, '/last', 1, 0, 0, 0, 0, x'', NULL)")
            for copy in copies:
                shutil.copy(str(copy).replace(".copy", ""), copy)
        before = [copy.read_bytes() for copy in copies]
        self.assertEqual(self.assert_imported(str(copies[0]), revision=18)[-1][:2], (18, b"/last"))
        self.assertEqual([copy.read_bytes() for copy in copies], before)

    def test_a_jump_of_the_ids(self) -> None:
        """If too many revisions have no row, the history counts as compacted."""
        self.insert((10**10, "/far", 1, 0, 0, 0, 0, b""))
        self.assertEqual(self.assert_imported(revision=10**10, compacted=10**10)[-1][1], b"/far")

    def test_refusals(self) -> None:
        """A wrong source or target is explained without the password, and nothing is created."""
        for endpoint, reason in (
            (f"{self.path}.missing", "no such file"),
            (__file__, "not a database"),
            ("nats://user:secret@localhost", "mysql://"),
            ("user:secret@tcp(localhost)/k3s", "mysql://"),
            ("postgres://user:secret@localhost:port/k3s", "bad URL"),
        ):
            error = str(self.run_import(endpoint).exception)
            self.assertIn(reason, error)
            self.assertNotIn("secret", error)
        self.execute("DROP TABLE kine")
        self.assertIn("no data of kine", str(self.run_import().exception))
        self.target = self.storage
        self.assertIn("another --storage", str(self.run_import().exception))
        self.assertFalse(self.data.exists())


class EndpointTests(SynchronousTestCase):
    def test_short_spellings(self) -> None:
        """What an endpoint leaves out is what kine and its drivers would use."""
        for endpoint, url in {
            "mysql://": "mysql://root@unix(/var/run/mysqld/mysqld.sock)/kubernetes",
            "mysql:///": "mysql://tcp(127.0.0.1)/kubernetes",
            "mysql://u:p@/k3s": "mysql://u:p@tcp(127.0.0.1)/k3s",
            "mysql://u:p%41@tcp/": "mysql://u:p%41@tcp(127.0.0.1)/kubernetes",
            "mysql://u:a@b/c@tcp()/k3s": "mysql://u:a@b/c@tcp(127.0.0.1)/k3s",
            "mysql://u@tcp6([::1]:3307)/?compress=true": "mysql://u@tcp([::1]:3307)/kubernetes?compress=true",
            "mysql://u@unix/k3s": "mysql://u@unix(/tmp/mysql.sock)/k3s",
            "mysql://u@a,b:3307/": "mysql://u@a,b:3307/kubernetes",
            "mysql://u@/k3s?unix-socket=/run/s": "mysql://u@/k3s?unix-socket=/run/s",
            "sqlite://": f"sqlite:///{Path.cwd()}/db/state.db",
        }.items():
            self.assertEqual(kine.storage_url(endpoint), url)
        self.assertEqual(
            parse(kine.storage_url("postgres://")).parameters,
            {"user": "postgres", "password": "postgres", "host": "localhost", "dbname": "kubernetes"},
        )

    def test_defaults_of_kine(self) -> None:
        """A URL selects the same database as in kine."""
        for endpoint, database in (("postgres://u:p@h", "kubernetes"), ("postgres://u:p@h/K3s", "k3s")):
            self.assertEqual(parse(kine.storage_url(endpoint)).parameters["dbname"], database)
        self.assertEqual(kine.storage_url("mysql://u:p/@tcp(h)/?tls=true"), "mysql://u:p/@tcp(h)/kubernetes?tls=true")
        self.assertEqual(kine.storage_url("mysql://u@unix(/run/s)/k3s"), "mysql://u@unix(/run/s)/k3s")
