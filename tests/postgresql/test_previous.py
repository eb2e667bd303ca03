"""The query for previous rows in PostgreSQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.storage.previous import PreviousRowsCase


class PreviousRowsTests(OnPostgreSQL, PreviousRowsCase, SynchronousTestCase):
    """The rows that other rows have replaced."""
