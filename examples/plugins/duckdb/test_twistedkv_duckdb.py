"""Runs the tests that every storage of twistedkv must pass."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import Backend
from twistedkv.storage.contract import BackendContract
from twistedkv_duckdb import plugin


class DuckDBTests(BackendContract, SynchronousTestCase):
    shrinks = False

    def setUp(self) -> None:
        self.url = f"duckdb:///{self.mktemp()}"
        super().setUp()

    def make_backend(self) -> Backend:
        return plugin.make(self.url)
