"""The query for previous rows in SQLite."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.databases import OnSQLite
from tests.support.storage.previous import PreviousRowsCase


class PreviousRowsTests(OnSQLite, PreviousRowsCase, SynchronousTestCase):
    """The rows that other rows have replaced."""
