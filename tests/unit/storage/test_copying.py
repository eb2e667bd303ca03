"""Copying a database to another one."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.copying import CopyCases, filled
from tests.support.storage.databases import OnSQLite
from twistedkv.storage.backend import Batch, Bucket, RevisionTime
from twistedkv.storage.contract import EVERYTHING, put, tombstone
from twistedkv.storage.copying import copy_database, hash_database
from twistedkv.storage.memory import MemoryBackend


class CopyTests(CopyCases, OnSQLite, SynchronousTestCase):
    def test_no_times(self) -> None:
        """A plugin may be unable to store times. Then they are not copied, and not compared."""

        class Untimed(MemoryBackend):
            scan_times = None  # type: ignore[assignment]

        source, target = filled(MemoryBackend()), Untimed()
        self.assertEqual(copy_database(source, target, self.report), hash_database(target, self.report))
        self.assertIsNone(target.last_time())
        self.assertEqual(target.scan(0, EVERYTHING, 1_000), source.scan(0, EVERYTHING, 1_000))
        back = MemoryBackend()
        self.assertEqual(copy_database(target, back, self.report), hash_database(back, self.report))

    def test_hash_notices_each_difference(self) -> None:
        """Any other value, key or record changes the hash."""
        hashes = set()
        for change in (
            Batch(),
            Batch([put(20, b"c")]),
            Batch([put(20, b"c", b"x")]),
            Batch([put(20, b"cx")]),
            Batch([put(20, b"c", lease=1)]),
            Batch([tombstone(20, b"c")]),
            Batch(records={(Bucket.LEASES, b"x"): b"y"}),
            Batch(records={(Bucket.ALARMS, b"x"): b"y"}),
            Batch(records={(Bucket.LEASES, b"xy"): b""}),
            Batch(times=[RevisionTime(5, 1_006)]),
        ):
            backend = filled(MemoryBackend())
            backend.write(change)
            hashes.add(hash_database(backend, self.report))
        self.assertEqual(len(hashes), 10)
