"""Checksums in SQLite."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.checksums import ChecksumCases
from tests.support.storage.databases import OnSQLite


class ChecksumTests(ChecksumCases, OnSQLite, SynchronousTestCase):
    """The cases for every database."""
