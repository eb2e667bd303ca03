"""Runs the tests that every storage of twistedkv must pass."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import Backend
from twistedkv.storage.contract import BackendContract
from twistedkv_tinysql import plugin


class TinySQLTests(BackendContract, SynchronousTestCase):
    shrinks = False  # the dialect has no defragment()

    def setUp(self) -> None:
        self.url = f"tinysql:///{self.mktemp()}"
        super().setUp()

    def make_backend(self) -> Backend:
        return plugin.make(self.url)
