"""The contract of all backends, on MariaDB or MySQL."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.mysql import OnMySQL
from tests.support.storage.copying import CopyCases
from tests.support.storage.previous import PreviousRowsCase
from twistedkv.storage.backend import Batch, pack
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, BackendContract, put


class ContractTests(OnMySQL, BackendContract, SynchronousTestCase):
    """The work is measured by the server's own counters."""

    def work(self) -> float:
        backend: Any = self.backend
        counters = backend._connection.exec_driver_sql("SHOW SESSION STATUS LIKE 'Handler_read%%'")
        return sum(int(count) for _, count in counters)

    def test_history_is_skipped(self) -> None:
        """No call reads all of the thousands of revisions of a key."""
        backend: Any = self.backend
        backend.replace([Batch([put(main, b"key%d" % (main % 3)) for main in range(1, 9_001)])])
        for call in (
            lambda: backend.range_at(b"key1", None, pack(4_000)),
            lambda: backend.keys_at(b"", FROM_KEY, pack(4_000), 10),
            lambda: backend.count_at(b"", FROM_KEY, EVERYTHING),
            lambda: backend.previous_rows([pack(4_000)]),
            lambda: backend.compact(8_000, 0, 50),
        ):
            before = self.work()
            call()
            self.assertLess(self.work() - before, 2_000)


class PreviousRowsTests(OnMySQL, PreviousRowsCase, SynchronousTestCase):
    """The rows that other rows have replaced."""


class CopyTests(OnMySQL, CopyCases, SynchronousTestCase):
    """Copies from and to other databases."""
