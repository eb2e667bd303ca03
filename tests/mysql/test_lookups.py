"""Small reads of old revisions in MySQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import OnMySQL
from tests.support.storage.lookups import LookupCases


class LookupTests(LookupCases, OnMySQL, SynchronousTestCase):
    """The statements that they take."""
