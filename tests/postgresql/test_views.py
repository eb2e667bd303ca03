"""The views, and the queries of ``docs/sql.md``, on PostgreSQL."""

import re

from psycopg.errors import InsufficientPrivilege
from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.servers.launchers.postgresql import connect, server_url
from tests.support.storage.sqlpage import PAGE, PageCases
from tests.support.storage.views import ViewCases
from twistedkv.storage.backend import Batch
from twistedkv.storage.contract import put
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.schema import metadata


class ViewTests(ViewCases, OnPostgreSQL, SynchronousTestCase):
    """The views on PostgreSQL."""

    def test_rights_after_an_upgrade(self) -> None:
        """If an upgrade changes a view, other roles can still read it."""
        self.backend.close()
        self.execute("GRANT SELECT ON store TO PUBLIC", "UPDATE view_queries SET query = 'old'")
        rights = "SELECT relacl::text FROM pg_class WHERE oid = 'store'::regclass"
        before = self.select(rights)
        self.backend.open()
        self.assertEqual(self.select(rights), before)
        self.assertIn("=r/", str(before))

    def test_rights_of_a_new_table(self) -> None:
        """The table that an upgrade adds has the owner and the privileges of the others, and not the default ones."""
        self.backend.close()
        schema = self.select("SELECT current_schema()")[0][0]
        owner, reader, anonymous = roles = [f'"{name} %_{schema}"' for name in ("Owner", "reader", "anonymous")]
        self.execute("DROP TABLE revision_origins", *(f"CREATE ROLE {role}" for role in roles))
        self.addCleanup(self.execute, f"DROP OWNED BY {', '.join(roles)} CASCADE", f"DROP ROLE {', '.join(roles)}")
        self.execute(
            f"ALTER TABLE revisions OWNER TO {owner}",
            "ALTER TABLE revisions ENABLE ROW LEVEL SECURITY",
            f"GRANT SELECT ON revisions TO {reader}",
            f"ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT ALL ON TABLES TO {anonymous}",
        )
        self.backend.open()
        rights = "SELECT relowner, relrowsecurity, unnest(relacl)::text FROM pg_class WHERE oid = '{}'::regclass"
        self.assertCountEqual(self.select(rights.format("revision_origins")), self.select(rights.format("revisions")))

    def test_login_is_replaced(self) -> None:
        """A view of a former login goes to the owner of the tables, and keeps its readers."""
        self.backend.close()
        schema = self.select("SELECT current_schema()")[0][0]
        former, reader = f"former_{schema}", f"reader_{schema}"
        self.execute(f"CREATE ROLE {former}", f"CREATE ROLE {reader}", f"ALTER VIEW keys OWNER TO {former}")
        self.addCleanup(self.execute, f"DROP OWNED BY {reader}", f"DROP ROLE {reader}")
        self.execute(f"GRANT USAGE ON SCHEMA {schema} TO {reader}", f"GRANT SELECT ON keys TO {reader}")
        read = (f"SET ROLE {reader}", "SELECT * FROM keys")
        self.assertRaises(InsufficientPrivilege, self.execute, *read)
        self.backend.open()
        self.execute(f"DROP ROLE {former}", *read)

    def test_members_of_schema_4(self) -> None:
        """The view can replace that of earlier releases, because its columns have the same types and collations."""
        self.backend.close()
        texts = ", ".join(f"NULL::text AS {name}" for name in ("name", "peer_urls", "client_urls"))
        old = f"CREATE VIEW members AS SELECT convert_from('', 'UTF8') AS id, {texts}, true AS is_learner"
        self.execute("DROP VIEW members", old, "UPDATE view_queries SET query = 'old'")
        self.backend.open()
        self.assertEqual(self.select("SELECT * FROM members"), [])


class SharedDatabaseTests(OnPostgreSQL, SynchronousTestCase):
    """Databases that were not made for the member alone."""

    def test_other_encodings(self) -> None:
        """A database whose encoding lacks some characters shows all but ASCII as bytes."""
        values = [b"a", "ä".encode(), "€ж".encode(), b"\xff"]
        for encoding, wanted in {
            "SQL_ASCII": [b"a", "ä".encode(), "€ж".encode(), b"\\xff"],
            "LATIN1": [b"a", b"\\xc3a4", b"\\xe282acd0b6", b"\\xff"],
        }.items():
            name = f"test_{encoding.lower()}"
            self.execute(f"CREATE DATABASE {name} ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
            self.addCleanup(self.execute, f"DROP DATABASE {name}")
            url = server_url().set(database=name)
            backend = SQLBackend(PostgreSQL(url))
            backend.open()
            backend.write(Batch([put(main, value) for main, value in enumerate(values, 2)]))
            with connect(url) as connection:
                found = connection.execute(
                    "SELECT convert_to(key, getdatabaseencoding()) FROM keys ORDER BY mod_revision"
                ).fetchall()
            backend.close()
            self.assertEqual([key for (key,) in found], wanted)

    def test_names_of_other_tables(self) -> None:
        """If a table of another program has a view's name, the member starts without that view."""
        self.execute("CREATE TABLE store (city text)")
        self.open_backend().write(Batch([put(2, b"key")]))
        self.assertEqual(self.select("SELECT key FROM keys"), [("key",)])
        self.assertEqual(self.select("SELECT city FROM store"), [])


class PageTests(PageCases, OnPostgreSQL, SynchronousTestCase):
    """The queries on PostgreSQL."""

    def test_role_that_can_only_read(self) -> None:
        """The role can read all views, and nothing else."""
        (statements,) = re.findall(r"```sql\n(CREATE ROLE .+?)```", PAGE.read_text(), re.DOTALL)
        schema = self.select("SELECT current_schema()")[0][0]
        self.execute(statements, f"GRANT USAGE ON SCHEMA {schema} TO reader")
        self.addCleanup(self.execute, "DROP OWNED BY reader", "DROP ROLE reader")
        with connect(self.url) as connection:
            connection.execute("SET ROLE reader")
            for view in ("keys", "history", "leases", "directory", "members", "store"):
                connection.execute(f"SELECT * FROM {view}".encode())
            for table in metadata.tables:
                with self.assertRaises(InsufficientPrivilege):
                    connection.execute(f"SELECT * FROM {table}".encode())
