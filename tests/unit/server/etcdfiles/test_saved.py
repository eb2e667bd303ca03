"""What is found out about a saved snapshot."""

from pathlib import Path
from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.etcdfiles import ROWS, buckets, encode_row, revision, saved, written
from tests.support.storage.hashes import hash_kv
from twistedkv.errors import CompactedError, FutureRevisionError
from twistedkv.server.etcdfiles.database import EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.saved import hash_kv_of, snapshot_status, verify_checksum
from twistedkv.storage.backend import SUB_MASK, Batch, RevisionRow, main_of
from twistedkv.storage.contract import put, tombstone
from twistedkv.storage.memory import MemoryBackend


def with_rows(rows: list[RevisionRow], compacted: int = -1) -> EtcdFile:
    """A database with this history."""
    contents = buckets()
    contents[b"key"] = {
        revision(main_of(row.revision), row.revision & SUB_MASK, b"t" * row.tombstone): encode_row(row) for row in rows
    }
    contents[b"meta"] = {b"finishedCompactRev": revision(compacted)} if compacted >= 0 else {}
    return EtcdFile(written(dict(sorted(contents.items()))))


class ChecksumTests(SynchronousTestCase):
    def check(self, data: bytes) -> None:
        path = Path(self.mktemp())
        path.write_bytes(data)
        done = []
        verify_checksum(path, lambda *each: done.append(each))
        self.assertEqual(done[-1], (len(data) - 32, len(data) - 32))

    def test_any_change_is_noticed(self) -> None:
        """A file is accepted only if it is as it was saved."""
        data = saved(buckets())
        self.check(data)
        changed = data[:5_000] + bytes([data[5_000] ^ 1]) + data[5_001:]
        error = str(self.assertRaises(SnapshotCorruptError, self.check, changed))
        self.assertIn("expected sha256", error)
        self.assertIn("use another backup", error)
        for cut in (data[:-32], data[:-1], b""):
            self.assertIn("missing hash", str(self.assertRaises(SnapshotCorruptError, self.check, cut)))


class StatusTests(SynchronousTestCase):
    def test_deleted_keys_do_not_count(self) -> None:
        """Revision, keys that exist, and size are those of the database."""
        data = saved(buckets())
        found = snapshot_status(EtcdFile(data), lambda done, total: None)
        self.assertEqual(
            (found.revision, found.keys, found.size_bytes), (main_of(ROWS[-1].revision), 2, len(data) - 32)
        )


class HashKVTests(SynchronousTestCase):
    @given(st.integers(0, 1 << 32), st.integers(0, 30))
    def test_it_is_that_of_a_member(self, seed: int, length: int) -> None:
        """At each revision that is left, the hash equals that of a member with the same history."""
        dice, backend, live = Random(seed), MemoryBackend(), set[bytes]()
        for main in range(2, length + 2):
            key = dice.choice((b"a", b"b", b"c"))
            deletes = key in live and dice.random() < 0.5
            (live.discard if deletes else live.add)(key)
            backend.write(Batch([tombstone(main, key) if deletes else put(main, key, b"%d" % main)]))
        compacted = dice.randint(-1, length + 1)
        if compacted > 0:
            backend.compact(compacted, 0, 1_000)
        file = with_rows(backend.scan(0, 1 << 62, 1_000), compacted)
        for at in range(max(compacted, 1), length + 2):
            self.assertEqual(hash_kv_of(file, at), (hash_kv(backend, at, compacted), at, compacted))

    def test_a_revision_that_is_not_there(self) -> None:
        """Compacted and future revisions are refused."""
        file = with_rows(ROWS, 5)
        self.assertRaises(CompactedError, hash_kv_of, file, 4)
        self.assertRaises(FutureRevisionError, hash_kv_of, file, 8)
        self.assertEqual(hash_kv_of(file), hash_kv_of(file, 7))
