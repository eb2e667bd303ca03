"""The memory that the v2 store reports and takes."""

import tracemalloc
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.api.v2.json import event_json
from twistedkv.state.v2.records import load_store, records_of
from twistedkv.state.v2.text import encode
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket


def records(store):
    found = {Bucket.DIRECTORY: {}, Bucket.DIRECTORY_EVENTS: {}}
    for bucket, key, record in records_of(store):
        found[bucket][key] = record
    return found.values()


class MemoryTests(SynchronousTestCase):
    def setUp(self):
        self.store = V2Store(V2Hub())

    def trace(self):
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)

    def test_the_size_is_the_same_after_a_snapshot_and_returns_to_its_start(self):
        empty_bytes = self.store.memory_bytes
        self.store.set("/1/a/é/b", False, "\udcff😀", 1 << 60)
        self.store.set("/1/a/c", False, "x" * 100)
        restored = V2Store(V2Hub())
        restored.restore(load_store(*records(self.store), self.store.index))
        self.assertEqual(restored.memory_bytes, self.store.memory_bytes)
        restored.delete("/1/a", recursive=True)
        self.assertEqual(restored.memory_bytes, empty_bytes)

    def extra_share(self, work):
        """The most memory that ``work`` adds, as a share of the size of the store."""
        tracemalloc.reset_peak()
        before_bytes = tracemalloc.get_traced_memory()[0]
        work()
        return (tracemalloc.get_traced_memory()[1] - before_bytes) / self.store.memory_bytes

    def test_loading_and_encoding_make_no_second_copy(self):
        self.trace()
        for count, size in ((200, 20_000), (5_000, 1)):
            self.store = V2Store(V2Hub())
            self.store.hub.history.limit(0)
            for number in range(count):
                self.store.set(f"/1/{number}", False, "v" * size)
            load = partial(load_store, *records(self.store), self.store.index, consume=True)
            self.assertLess(self.extra_share(load), 0.8 if size == 1 else 0.1)
            self.assertLess(self.extra_share(partial(encode, self.store)), 1.25)

    def test_the_size_of_values_follows_the_width_of_their_characters(self):
        self.trace()
        for character in "xé€😀":
            before_bytes = self.store.memory_bytes - tracemalloc.get_traced_memory()[0]
            event_json(self.store.set(f"/1/{character}", False, character * 1_000_000), 0)
            self.assertApproximates(self.store.memory_bytes - tracemalloc.get_traced_memory()[0], before_bytes, 50_000)
