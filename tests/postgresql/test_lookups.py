"""Small reads of old revisions in PostgreSQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.storage.lookups import LookupCases


class LookupTests(LookupCases, OnPostgreSQL, SynchronousTestCase):
    """The statements that they take."""
