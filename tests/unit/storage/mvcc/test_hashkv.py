"""HashKV is computed in steps of a limited size."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import Batch, RevisionRow, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.hashkv import KVHash, hash_rows


class StepTests(SynchronousTestCase):
    def test_steps_are_limited_by_bytes(self) -> None:
        """Large values take more steps, below and above the compact revision, and the hash stays the same."""
        rows = [RevisionRow(pack(main), b"%d" % main, main, 1, 0, bytes(1_000), False) for main in range(2, 22)]
        backend = MemoryBackend()
        backend.write(Batch(rows))
        for compacted in (-1, 11, 21):
            hashing, steps = KVHash(21, compacted), 0
            while hashing.advance(backend, 1_000, limit_bytes=2_000):
                steps += 1
            self.assertEqual((steps, hashing.value), (10, hash_rows(lambda: rows, 21, compacted)))
