"""Large deletions in PostgreSQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.storage.deletions import DeletionCases


class DeletionTests(DeletionCases, OnPostgreSQL, SynchronousTestCase):
    """The cases for every database."""
