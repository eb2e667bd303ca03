"""Large deletions in SQLite."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite
from tests.support.storage.deletions import DeletionCases


class DeletionTests(DeletionCases, OnSQLite, SynchronousTestCase):
    """The cases for every database."""
