"""PostgreSQL's statements and errors, as far as they can be tested without a server."""

import sys
from pathlib import Path

import psycopg
from sqlalchemy import MetaData, bindparam, make_url
from sqlalchemy.dialects import postgresql as postgresql_dialect
from sqlalchemy.schema import CreateIndex, CreateTable
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import BackendError
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.schema import key_revisions


class DialectTests(SynchronousTestCase):
    def test_missing_driver(self) -> None:
        """If the driver is not installed, the error names it, without the password."""
        backend = SQLBackend(PostgreSQL(make_url("postgresql+psycopg2cffi://user:secret@host/database")))
        error = self.assertRaises(BackendError, backend.open)
        shown = "postgresql+psycopg2cffi://user:***@host/database"
        self.assertEqual(str(error), f"{shown}: the database driver psycopg2cffi is not installed")

    def test_missing_psycopg(self) -> None:
        """The error has the command that installs the usual driver, for a member that was installed without it."""
        loaded = {name: module for name, module in sys.modules.items() if name.partition(".")[0] == "psycopg"}
        self.addCleanup(sys.modules.update, loaded)
        self.addCleanup(sys.modules.pop, "psycopg", None)
        for name in loaded:
            del sys.modules[name]
        sys.modules["psycopg"] = None  # type: ignore[assignment]  # as if it was not there
        backend = SQLBackend(PostgreSQL(make_url("postgresql+psycopg://user:secret@host/database")))
        error = str(self.assertRaises(BackendError, backend.open))
        self.assertIn("the database driver psycopg is not installed", error)
        self.assertTrue(error.endswith(" -m pip install 'twistedkv[postgres]'"), error)

    def test_psycopg_without_the_method_that_we_override(self) -> None:
        """A frozen server would go unnoticed, so no connection is attempted."""
        self.addCleanup(setattr, psycopg.Connection, "wait", psycopg.Connection.wait)
        del psycopg.Connection.wait
        backend = SQLBackend(PostgreSQL(make_url("postgresql+psycopg://user@127.0.0.1:1/database")))
        self.assertIn("twistedkv[postgres]", str(self.assertRaises(BackendError, backend.open)))

    def test_unreachable_server(self) -> None:
        """If the server is unreachable, the error is one line with its name, without the password."""
        url = f"postgresql+psycopg://user:secret@/database?host={Path(self.mktemp()).absolute()}"
        error = str(self.assertRaises(BackendError, SQLBackend(PostgreSQL(make_url(url))).open))
        self.assertEqual(len(error.splitlines()), 1)
        self.assertIn("user:***@/database", error)
        self.assertNotIn("secret", error)

    def test_only_the_head_of_a_key_is_indexed(self) -> None:
        """Only 1,024 bytes of each key are indexed, because an index entry in PostgreSQL can have at most 2,704."""
        dialect = postgresql_dialect.dialect()
        adapted = key_revisions.to_metadata(MetaData())
        PostgreSQL(make_url("postgresql://host/database")).adapt(adapted)
        (index,) = adapted.indexes
        self.assertIn("(SUBSTRING(key FROM 1 FOR 1024), revision)", str(CreateIndex(index).compile(dialect=dialect)))
        table = str(CreateTable(adapted).compile(dialect=dialect))
        self.assertIn("BYTEA", table)
        self.assertNotIn("PRIMARY KEY", table)

    def test_ranges_compare_the_indexed_part(self) -> None:
        """A range compares the indexed beginnings first, and then the whole keys."""
        database, key = PostgreSQL(make_url("postgresql+psycopg://host/database")), key_revisions.c.key
        within = database.at_least(key, bindparam("key")) & database.before(key, bindparam("range_end"))
        text = str(within.compile(dialect=postgresql_dialect.dialect(paramstyle="named")))
        self.assertIn("SUBSTRING(key_revisions.key FROM 1 FOR 1024) >= SUBSTRING(:key FROM 1 FOR 1024)", text)
        self.assertIn("SUBSTRING(key_revisions.key FROM 1 FOR 1024) < :range_end", text)
        self.assertIn("key_revisions.key >= :key AND", text)
        self.assertIn("key_revisions.key < :range_end", text)
