"""Small reads of old revisions in SQLite."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite
from tests.support.storage.lookups import LookupCases


class LookupTests(LookupCases, OnSQLite, SynchronousTestCase):
    """The statements that they take."""
