"""Runs the tests that every storage of twistedkv must pass."""

import os

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.contract import BackendContract
from twistedkv_lmdb import LMDBBackend, plugin


class LMDBBackendTests(BackendContract, SynchronousTestCase):
    def setUp(self) -> None:
        self.url = f"lmdb://{os.path.abspath(self.mktemp())}"
        super().setUp()

    def make_backend(self) -> LMDBBackend:
        return plugin.make(self.url)
