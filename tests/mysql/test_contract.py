"""The contract of all backends, on MariaDB or MySQL."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.mysql import OnMySQL
from tests.support.storage.copying import CopyCases
from tests.support.storage.costs import PartCases
from tests.support.storage.previous import PreviousRowsCase
from twistedkv.storage.backend import Batch, RevisionTime, pack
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
            lambda: backend.rows_at([(b"key1", pack(4_000)), (b"key2", pack(8_000))], 100),
            lambda: backend.previous_rows([pack(4_000)]),
            lambda: backend.compact(8_000, 0, 50),
        ):
            before = self.work()
            call()
            self.assertLess(self.work() - before, 2_000)

    def test_compaction_costs_what_has_changed(self) -> None:
        """A compaction reads neither the rows nor the times of the keys that are unchanged since the previous one."""
        times = [RevisionTime(main, main) for main in range(1, 9_001)]
        self.backend.replace([Batch([put(main, b"%04d" % main) for main in range(1, 9_001)], times=times)])
        self.compact_all(9_000, 5_000)
        self.write(*(put(9_000 + number, b"%04d" % (number * 400)) for number in range(1, 21)))
        self.reopen()
        before = self.work()
        self.assertEqual(self.compact_all(9_020, 5_000), 20)
        self.assertLess(self.work() - before, 2_000)

    def test_page_reads_little_more_than_its_keys(self) -> None:
        """A directory asks for two keys of each folder, so a small page must cost no more than a few entries."""
        backend: Any = self.backend
        backend.replace([Batch([put(main, b"%04d" % main) for main in range(1, 3_001)])])
        for limit in (2, 1_000):
            before = self.work()
            self.assertEqual(len(backend.keys_at(b"0100", FROM_KEY, EVERYTHING, limit)), limit)
            self.assertLess(self.work() - before, 200 + 8 * limit)

    def test_pages_read_each_key_once(self) -> None:
        """A page whose first part has a few replaced entries does not read a second part of the same size."""
        backend: Any = self.backend
        backend.replace([Batch([put(main, b"%04d" % (main % 6_000 * 7 % 6_000)) for main in range(1, 6_201)])])
        before = self.work()
        self.assertEqual(len(backend.keys_at(b"", FROM_KEY, EVERYTHING, 2_000)), 2_000)
        self.assertLess(self.work() - before, 2.5 * 2_000)  # once to find the end of the part, and once to send it

    def test_joined_rows_that_the_server_truncates(self) -> None:
        """Keys and rows are complete wherever the server truncates their joined numbers or bytes."""
        backend: Any = self.backend
        rows = [put(main, b"key%d" % main, bytes([main]) * 100 * main, lease=-main) for main in range(1, 6)]
        self.write(*rows)
        for size_bytes in (*range(4, 300, 7), 1_499, 1_500):
            backend._connection.exec_driver_sql(f"SET SESSION group_concat_max_len = {size_bytes}")
            self.assertEqual(backend.range_at(b"", FROM_KEY, EVERYTHING), rows)


class PartTests(OnMySQL, PartCases, SynchronousTestCase):
    """Ranges that are read in many parts."""


class PreviousRowsTests(OnMySQL, PreviousRowsCase, SynchronousTestCase):
    """The rows that other rows have replaced."""


class CopyTests(OnMySQL, CopyCases, SynchronousTestCase):
    """Copies from and to other databases."""
