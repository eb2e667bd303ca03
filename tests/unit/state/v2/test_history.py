"""The limits of the v2 store's history and watchers: in memory, in the database, and in snapshots."""

import json
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.v2.trees import told
from twistedkv.state.v2 import history as v2history
from twistedkv.state.v2 import watch as v2watch
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.history import CAPACITY, MAX_HISTORY_BYTES, QUOTA_DIVISOR, V2History
from twistedkv.state.v2.records import count_changes, load_store, record_changes
from twistedkv.state.v2.text import decode, encode
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub, V2Watcher
from twistedkv.storage.backend import Bucket

LIMIT_BYTES = 100_000
NO_LIMIT = 1 << 60
VALUE = "v" * 5_000


class Listener:
    def __init__(self) -> None:
        self.indexes: list[int] = []
        self.is_lost = False

    def happened(self, event: V2Event) -> None:
        self.indexes.append(event.index)

    def lost(self) -> None:
        self.is_lost = True


class HistoryCase(SynchronousTestCase):
    """A store with a low limit, and its database."""

    def setUp(self) -> None:
        self.patch(v2history, "MAX_HISTORY_BYTES", LIMIT_BYTES)
        self.store = V2Store(V2Hub())
        self.database: dict[Bucket, dict[bytes, bytes]] = {bucket: {} for bucket in Bucket}

    @property
    def history(self) -> V2History:
        return self.store.hub.history

    @property
    def stored_bytes(self) -> int:
        return sum(map(len, self.database[Bucket.DIRECTORY_EVENTS].values()))

    def overwrite(self, times: int, value: str = VALUE) -> None:
        for _ in range(times):
            self.store.set("/1/k", False, value)

    def write(self) -> None:
        def record(bucket: Bucket, key: bytes, value: bytes | None) -> None:
            if value is None:
                del self.database[bucket][key]
            else:
                self.database[bucket][key] = value

        record_changes(self.store, record)

    def load(self) -> V2Store:
        return load_store(self.database[Bucket.DIRECTORY], self.database[Bucket.DIRECTORY_EVENTS], self.store.index)

    def watch(self, since: int, listener: Listener) -> V2Watcher | None:
        return self.store.hub.watch("/1/k", False, True, since, self.store.index, listener)


class MemoryTests(HistoryCase):
    def test_events_count_with_their_values(self) -> None:
        history = self.store.hub.history
        self.assertEqual(history.memory_bytes, 0)
        self.store.set("/1/a", False, VALUE)
        self.assertApproximates(history.memory_bytes, len(VALUE) + 1_000, 1_000)

    def test_dropped_events(self) -> None:
        """A watcher gets all events that fit the limit, and etcd's error with true indexes for an earlier one."""
        self.overwrite(50)
        listener = Listener()
        self.watch(42, listener)
        self.assertEqual(listener.indexes, list(range(42, 51)))
        error = self.assertRaises(V2Error, self.watch, 41, Listener())
        self.assertEqual((error.code, error.index), (V2Code.EVENT_INDEX_CLEARED, 50))
        self.assertIn("[42/41]", error.cause)

    def test_event_above_the_limit_is_kept_until_the_next(self) -> None:
        """An event above the limit reaches the watchers, and is the only one in the history until the next event."""
        self.overwrite(3)
        listener = Listener()
        self.watch(0, listener)
        self.overwrite(1, "v" * 2 * LIMIT_BYTES)
        self.assertEqual((listener.indexes, self.history.first, self.history.last), ([4], 4, 4))
        self.store.set("/1/other", False, "")
        self.assertEqual(self.history.first, 5)

    def test_long_keys_and_wide_characters(self) -> None:
        """Keys count, and so does each byte of a character."""
        for key, value in (("/1/" + VALUE, ""), ("/1/k", "\N{GRINNING FACE}" * 1_000)):
            for _ in range(50):
                self.store.set(key, False, value)
            self.write()
            self.assertLess(len(self.history.events), 20)
            self.assertLessEqual(self.stored_bytes, LIMIT_BYTES * 9 // 8)

    def test_removal_of_a_large_directory(self) -> None:
        """The event does not have the directory's content."""
        for number in range(100):
            self.store.set(f"/1/d/{number}", False, VALUE)
        first, before_bytes = self.history.first, self.history.size_bytes
        self.store.delete("/1/d", recursive=True)
        self.assertEqual(self.history.first, first)
        self.assertLess(self.history.size_bytes - before_bytes, 200)

    def test_quota(self) -> None:
        """Only a small quota lowers the limit."""
        for quota_bytes, limit_bytes in ((-1, LIMIT_BYTES), (2 << 30, LIMIT_BYTES), (QUOTA_DIVISOR * 500, 500)):
            history = V2History()
            history.fit_quota(quota_bytes)
            self.assertEqual(history.limit_bytes, limit_bytes)

    def test_usual_values(self) -> None:
        """The real limit has room for etcd's thousand events with values of 16 KB."""
        self.history.limit(MAX_HISTORY_BYTES)
        self.overwrite(CAPACITY + 1, "v" * 16_000)
        self.assertEqual(len(self.history.events), CAPACITY)

    def test_too_many_watchers(self) -> None:
        """A further watcher is refused until another one has left."""
        watcher = self.watch(0, Listener())
        assert watcher is not None
        self.patch(v2watch, "MAX_WATCHER_BYTES", self.store.hub.watcher_bytes)
        self.assertRaises(V2Error, self.watch, 0, Listener())
        self.store.hub.remove(watcher)
        self.assertIsNotNone(self.watch(0, Listener()))


class DatabaseTests(HistoryCase):
    def test_any_writes_and_restarts(self) -> None:
        """The database exceeds the limit by at most one chunk, and a restart loads the same events."""
        dice = Random(1)
        for _ in range(200):
            for _ in range(dice.choice((1, 2, 40))):
                self.store.set(f"/1/{dice.randrange(3)}", False, "v" * dice.choice((0, 500, 5_000, 30_000)))
            self.write()
            self.assertLessEqual(self.stored_bytes, LIMIT_BYTES * 9 // 8)
            self.assertEqual(self.history.database_bytes, self.stored_bytes)
            loaded = self.load()
            self.assertEqual(told(loaded.hub.history), told(self.history))
            self.assertEqual(count_changes(loaded), 0)
            self.store = dice.choice((self.store, loaded))

    def test_history_without_a_limit(self) -> None:
        """What an earlier release has stored is loaded up to the limit, and shrinks without a further change."""
        for sizes in ((100,), (50, 48, 2), (1,) * 100):
            with self.subTest(events_in_chunks=sizes):
                self.setUp()
                self.history.limit(NO_LIMIT)
                for size in sizes:
                    self.overwrite(size)
                    self.write()
                wanted = told(self.history)[-9:]
                self.store = self.load()
                self.assertEqual(told(self.history), wanted)
                self.write()
                self.assertLessEqual(self.stored_bytes, LIMIT_BYTES)
                self.assertEqual(told(self.load().hub.history), wanted)

    def test_size_of_overwritten_values(self) -> None:
        """The estimate of the next write counts only what will be written."""
        self.overwrite(500)
        estimated_bytes = self.history.fresh_bytes
        self.write()
        self.assertApproximates(estimated_bytes, self.stored_bytes + len(VALUE), 1_000)


class SnapshotTests(HistoryCase):
    def test_sent(self) -> None:
        """The ring buffer is valid for etcd, which finds an event by its distance from the start index."""
        self.overwrite(50)
        sent = json.loads(encode(self.store))["WatcherHub"]["EventHistory"]
        queue = sent["Queue"]
        self.assertEqual((sent["StartIndex"], sent["LastIndex"]), (42, 50))
        self.assertEqual((queue["Front"], queue["Back"], queue["Size"], len(queue["Events"])), (0, 9, 9, CAPACITY))
        self.assertEqual(queue["Events"][0]["node"]["modifiedIndex"], 42)

    def test_received(self) -> None:
        """A longer history is cut to this member's limit, and a watcher that needs more of it ends."""
        self.history.limit(LIMIT_BYTES // 2)
        listener = Listener()
        self.watch(0, listener)
        sender = V2Store(V2Hub())
        sender.hub.history.limit(NO_LIMIT)
        for _ in range(50):
            sender.set("/1/k", False, VALUE)
        received = decode(encode(sender)).store
        self.assertEqual(received.hub.history.first, 42)
        self.store.restore(received)
        self.store.hub.restored(received.hub.history)
        self.assertEqual((self.history.first, self.history.last), (47, 50))
        self.assertEqual((listener.indexes, listener.is_lost), ([], True))
