"""The views, and the queries of ``docs/sql.md``, on MySQL or MariaDB."""

import re
from contextlib import closing

from sqlalchemy import Connection, Engine, event
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import OnMySQL, run, server_url
from tests.support.storage.checksums import ChecksumCases
from tests.support.storage.databases import Rows
from tests.support.storage.sqlpage import PageCases
from tests.support.storage.views import ViewCases
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError, Batch, RevisionTime
from twistedkv.storage.contract import put
from twistedkv.storage.mysql.url import parse


class AsOwner(OnMySQL):
    """The user has rights on this database only. Queries get the backticks that the page asks for."""

    def setUp(self) -> None:
        super().setUp()
        server, _, name = self.storage.rpartition("/")
        self.execute(f"CREATE USER {name[:32]}@'127.0.0.1'", f"GRANT ALL ON {name}.* TO {name[:32]}@'127.0.0.1'")
        self.addCleanup(run, server_url(), f"DROP USER {name[:32]}@'127.0.0.1'")
        self._storage = f"mysql://{name[:32]}@{server.rpartition('@')[2]}/{name}"

    def select(self, query: str) -> Rows:
        return super().select(_quoted(query))

    def execute(self, *statements: str) -> None:
        super().execute(*map(_quoted, statements))


def _quoted(statement: str) -> str:
    return re.sub(r"(?<!`)\bkeys?\b", r"`\g<0>`", statement)


class ViewTests(ViewCases, AsOwner, SynchronousTestCase):
    """The views on MySQL."""

    def test_lookups_use_indexes(self) -> None:
        """A key or a prefix, with its times, is found without reading the other keys or times."""
        times = [RevisionTime(main, main) for main in range(1, 3_000, 3)]
        self.backend.replace([Batch([put(main, b"%04d" % main) for main in range(2, 3_000)], times=times)])
        self.backend.write(Batch([put(3_000, b"1500")]))
        for condition, count in {"raw_key = '1500'": 1, "raw_key >= '150' AND raw_key < '151'": 10}.items():
            query = f"SELECT * FROM `keys` WHERE {condition}"
            self.assertEqual(len(run(self.storage, query)), count)
            reads = run(self.storage, query, "SHOW SESSION STATUS LIKE 'Handler_read%'")
            self.assertLess(sum(int(number) for _, number in reads), 500)

    def test_login_is_replaced(self) -> None:
        """After a start with another user, the views work without the first one, also for their readers."""
        self.backend.write(Batch([put(2, b"a")]))
        self.backend.close()
        parts = parse(self.storage)
        root = f"{server_url().rpartition('/')[0]}/{parts.database}"
        former, reader = (f"{kind}{parts.user[1:]}" for kind in "fr")
        for user, rights in ((former, f"ALL ON {parts.database}.*"), (reader, "SELECT ON `keys`")):
            run(root, f"CREATE USER {user}@'127.0.0.1'", f"GRANT {rights} TO {user}@'127.0.0.1'")
            self.addCleanup(run, server_url(), f"DROP USER IF EXISTS {user}@'127.0.0.1'")
        definers = "SELECT DISTINCT definer FROM information_schema.views WHERE table_schema = DATABASE()"
        with closing(open_backend(self.storage.replace(parts.user, former, 1))) as backend:
            backend.open()
        self.assertEqual(run(root, definers), [(f"{former}@127.0.0.1",)])
        run(root, f"DROP USER {former}@'127.0.0.1'")
        self.backend.open()
        self.assertEqual(run(root, definers), [(f"{parts.user}@127.0.0.1",)])
        self.assertEqual(run(self.storage.replace(parts.user, reader, 1), "SELECT `key` FROM `keys`"), [("a",)])

    def test_names_of_other_tables(self) -> None:
        """If a table of another program has a view's name, the member starts without that view."""
        self.backend.close()
        self.execute("DROP VIEW store", "DELETE FROM view_queries WHERE name = 'store'", "CREATE TABLE store (a text)")
        self.backend.open()
        self.assertEqual(self.select("SELECT a FROM store"), [])
        self.assertEqual(self.select("SELECT name FROM view_queries WHERE name = 'store'"), [])

    def test_placeholder_views_of_a_dump_are_replaced(self) -> None:
        """The placeholder views of a dump are replaced, with or without a record.

        Another program's view of constants is not replaced.
        """
        self.backend.write(Batch([put(2, b"a")]))
        self.backend.close()
        for view, constant in (("keys", "NULL"), ("history", "1")):
            columns = ", ".join(f"{constant} AS `{row[0]}`" for row in run(self.storage, f"DESCRIBE `{view}`"))
            run(self.storage, f"CREATE OR REPLACE VIEW `{view}` AS SELECT {columns}")
        self.execute(
            "CREATE OR REPLACE VIEW store AS SELECT 1 AS a",
            "DELETE FROM view_queries WHERE name IN ('history', 'store')",
        )
        self.backend.open()
        self.assertEqual(self.select("SELECT key FROM keys"), [("a",)])
        self.assertEqual(self.select("SELECT key FROM history"), [("a",)])
        self.assertEqual(self.select("SELECT a FROM store"), [(1,)])

    def test_interrupted_creation(self) -> None:
        """A view is still the member's own if the session was lost right after its creation."""
        self.backend.close()
        self.execute("DROP VIEW store", "DELETE FROM view_queries WHERE name = 'store'")

        def lose(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
            if re.match("CREATE.* VIEW", statement):
                connection.invalidate()

        event.listen(Engine, "after_cursor_execute", lose)
        try:
            self.assertRaises(BackendError, self.backend.open)
        finally:
            event.remove(Engine, "after_cursor_execute", lose)
        self.backend.open()
        self.assertEqual(self.select("SELECT query > '' FROM view_queries WHERE name = 'store'"), [(1,)])


class PageTests(PageCases, AsOwner, SynchronousTestCase):
    """The queries on MySQL."""


class ChecksumTests(ChecksumCases, AsOwner, SynchronousTestCase):
    """Damage to the tables."""
