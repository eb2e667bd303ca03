"""Small reads of old revisions take one statement in every SQL database, so that a distant one costs one round trip."""

from sqlalchemy import event

from tests.support.storage.databases import OnDatabase
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.slices import SLICE
from twistedkv.storage.backend import Batch, DamagedError, pack
from twistedkv.storage.contract.case import put
from twistedkv.storage.mvcc.fetching import LOOKUP_KEYS, RevisionGoneError, pairs_of
from twistedkv.storage.mvcc.loading import load

KEYS = [b"k%03d" % number for number in range(500)]
CHANGED = KEYS[1 :: len(KEYS) // LOOKUP_KEYS + 2]


class LookupCases(OnDatabase):
    """A mixin. At revision 2, the value of each key is the key. Then some keys change, and one is deleted."""

    def start(self):
        self.backend = self.open_backend()
        self.store = load(self.backend, 1 << 30)
        self.change({key: key for key in KEYS})
        self.change(dict.fromkeys([*CHANGED, b"later"], b"new"))
        self.store.begin()
        self.store.delete(KEYS[0])
        self.store.end()
        self.backend.write(self.store.take_batch())
        self.read(RangeRequest(key=KEYS[1], revision=2))  # This completes the index.
        self.statements = []
        event.listen(self.backend._engine, "after_cursor_execute", lambda *call: self.statements.append(call[2]))

    def change(self, values):
        self.store.begin()
        for key, value in values.items():
            self.store.put(key, value, 0)
        self.store.end()

    def run_steps(self, steps):
        answer = None
        try:
            while True:
                query = steps.send(answer)
                answer = query and query.run(self.backend)
        except StopIteration as stop:
            return stop.value

    def read(self, request):
        chunks = self.run_steps(self.store.range(request)).chunks
        return [KeyValue.FromString(pair).value for chunk in chunks for pair in self.run_steps(pairs_of(chunk))]

    def test_one_statement_for_a_small_read(self):
        self.start()
        self.assertLessEqual(len(KEYS), SLICE.items)
        for name, wanted, expected in (
            ("a changed key", {"key": KEYS[1]}, [KEYS[1]]),
            ("a deleted key", {"key": KEYS[0]}, [KEYS[0]]),
            ("a key that was created later", {"key": b"later"}, []),
            ("a key that never existed", {"key": b"none"}, []),
            ("a short page", {"key": b"k", "range_end": b"l", "limit": 10}, KEYS[:10]),
            ("a page of Kubernetes", {"key": b"k", "range_end": b"l", "limit": 500}, KEYS),
        ):
            self.statements.clear()
            found = self.read(RangeRequest(**wanted, revision=2))
            self.assertEqual((found, len(self.statements)), (expected, 1), name)

    def test_a_large_value_is_read_separately(self):
        self.start()
        self.change({KEYS[1]: bytes(100_000)})
        self.change(dict.fromkeys(KEYS[1:3], b"newest"))
        self.backend.write(self.store.take_batch())
        request = RangeRequest(key=KEYS[1], range_end=KEYS[3], revision=5)
        self.read(request)  # This completes the index.
        self.statements.clear()
        (chunk,) = self.run_steps(self.store.range(request)).chunks
        self.assertEqual(([pair is None for pair in chunk.pairs], len(self.statements)), ([True, False], 1))
        self.assertEqual(self.read(request), [bytes(100_000), KEYS[2]])

    def test_the_remembered_compact_revision_follows_the_database(self):
        """A compaction or a snapshot may reach the database after the read has begun."""
        self.start()
        steps = self.store.range(RangeRequest(key=KEYS[1], revision=2))
        self.store.compact(3)
        self.backend.write(self.store.take_batch())
        self.assertRaises(RevisionGoneError, self.run_steps, steps)
        self.backend.replace([Batch([put(2, b"a")])])
        self.assertEqual(self.backend.compact_revision(), -1)

    def test_a_missing_row_is_not_an_absent_key(self):
        self.start()
        self.backend.close()
        self.execute(f"DELETE FROM revisions WHERE revision = {pack(2, 1)}")
        self.backend.open()
        self.assertRaises(DamagedError, self.read, RangeRequest(key=KEYS[1], revision=2))
