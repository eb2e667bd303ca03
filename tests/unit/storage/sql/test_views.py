"""The views, and the queries of ``docs/sql.md``, on SQLite."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite
from tests.support.storage.sqlpage import PageCases
from tests.support.storage.views import ViewCases
from twistedkv.storage.backend import Batch, RevisionTime
from twistedkv.storage.contract import put
from twistedkv.storage.sql.sqlite import SQLite
from twistedkv.storage.sql.views.expressions import Expressions


class ViewTests(ViewCases, OnSQLite, SynchronousTestCase):
    """The views show what the member has stored."""


class OtherDialectTests(OnSQLite, SynchronousTestCase):
    """Dialects that have no expressions of their own."""

    def test_defaults(self) -> None:
        """The views have numbers where the others have times and ids."""
        self.patch(SQLite, "views", Expressions())
        self.open_backend().write(Batch([put(2, b"a", b"b", lease=7)], times=[RevisionTime(2, 60)]))
        self.assertEqual(self.select("SELECT key, value, lease, mod_time FROM keys"), [("a", "b", 7, 60)])

    def test_without_views(self) -> None:
        """A dialect can do without views."""
        self.patch(SQLite, "views", None)
        self.open_backend()
        self.assertEqual(self.select("SELECT name FROM sqlite_master WHERE type = 'view'"), [])


class PageTests(PageCases, OnSQLite, SynchronousTestCase):
    """The queries have the results that the page promises."""
