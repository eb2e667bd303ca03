"""Large deletions in MySQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import OnMySQL
from tests.support.storage.deletions import DeletionCases


class DeletionTests(DeletionCases, OnMySQL, SynchronousTestCase):
    """The cases for every database."""
