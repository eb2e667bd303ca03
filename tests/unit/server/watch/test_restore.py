"""Watches across a snapshot: the state is replaced by another member's, and no change is missed."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import StreamCall, WatchWorld, create, events_of
from twistedkv.server.watch.catchup import RETRY_S
from twistedkv.server.watch.stream import WatchStream
from twistedkv.storage.mvcc.store import KeyChange


class RestoreTests(SynchronousTestCase):
    """What each watcher receives."""

    def setUp(self) -> None:
        self.world = WatchWorld()
        self.client, self.stream = self.world.open()

    def watch(self, *keys: bytes, start: int = 0) -> None:
        """Watch each key; the first one has watch id 0."""
        for key in keys:
            self.stream.create(create(key, start_revision=start))
        self.world.settle()
        self.client.read()

    def jump(self, *values: bytes, compacted: int = 0) -> None:
        """The leader puts these values to ``k``, compacts, and sends a snapshot, which is installed."""
        store, backend = self.world.leader()
        for value in values:
            self.world.change(store, (b"k", value))
        backend.write(store.take_batch())
        if compacted:
            self.world.compact_of(store, backend, compacted)
        self.world.replace_database(backend)
        self.world.restore()

    def values(self, watch_id: int = 0) -> list[bytes]:
        """The values that a watch has received."""
        self.world.settle()
        return [event.kv.value for event in events_of(self.client.read(), watch_id)]

    def test_missed_events_come_from_the_database(self) -> None:
        """A synced watch receives the missed events from the database, once and in order, and then new ones."""
        self.world.write((b"k", b"1"))
        self.watch(b"k")
        self.world.write((b"k", b"2"))
        self.assertEqual(self.values(), [b"2"])
        self.jump(b"3", b"4", b"5")
        self.world.write((b"k", b"6"))
        self.assertEqual(self.values(), [b"3", b"4", b"5", b"6"])
        self.world.write((b"k", b"7"))
        self.assertEqual(self.values(), [b"7"])
        self.assertEqual(self.world.hub.behind, 0)

    def test_pending_changes_come_first(self) -> None:
        """Changes applied just before the snapshot are delivered first."""
        self.watch(b"k")
        self.world.write((b"k", b"1"), dispatch=False)
        self.jump(b"2")
        self.assertEqual(self.values(), [b"1", b"2"])

    def test_deletions_and_pairs_before(self) -> None:
        """Missed deletions are delivered, with their previous pair if wanted."""
        self.world.write((b"k", b"1"))
        self.stream.create(create(b"k", prev_kv=True))
        store, backend = self.world.leader()
        self.world.change(store, (b"k", None))
        self.world.change(store, (b"k", b"2"))
        backend.write(store.take_batch())
        self.world.replace_database(backend)
        self.world.restore()
        self.world.settle()
        deleted, put = events_of(self.client.read())
        self.assertEqual((deleted.type, deleted.kv.mod_revision, deleted.prev_kv.value), (1, 3, b"1"))
        self.assertEqual((put.kv.value, put.kv.version, put.HasField("prev_kv")), (b"2", 1, False))

    def test_a_future_start(self) -> None:
        """A watch from a future revision keeps waiting; one from a missed revision starts there."""
        self.watch(b"k", start=4)
        self.watch(b"k", start=6)
        self.jump(b"2", b"3", b"4")  # revisions 2, 3 and 4
        self.assertEqual(self.world.hub.behind, 1)
        self.world.settle()
        responses = self.client.read()
        self.assertEqual([event.kv.value for event in events_of(responses, 0)], [b"4"])
        self.assertEqual(events_of(responses, 1), [])
        self.world.write((b"k", b"5"))
        self.world.write((b"k", b"6"))
        responses = self.client.read()
        self.assertEqual([event.kv.value for event in events_of(responses, 0)], [b"5", b"6"])
        self.assertEqual([event.kv.value for event in events_of(responses, 1)], [b"6"])

    def test_compacted_in_between(self) -> None:
        """A watch that needs compacted revisions is cancelled; others continue."""
        self.watch(b"k")
        self.jump(b"2", b"3", b"4", compacted=3)
        self.world.settle()
        (response,) = self.client.read()
        self.assertEqual((response.canceled, response.compact_revision), (True, 3))
        self.assertEqual(self.world.hub.watchers, 0)
        self.watch(b"k")
        self.jump(b"5", b"6", compacted=5)  # revision 5 is the next one, and still there
        self.assertEqual([self.values(1), self.world.hub.behind], [[b"5", b"6"], 0])

    def test_a_client_that_does_not_read(self) -> None:
        """A slow client receives everything once it reads again."""
        self.watch(b"k")
        self.client.room = False
        self.world.write((b"k", b"1"))
        self.jump(b"2")
        self.assertEqual(self.values(), [])
        self.client.room = True
        self.stream.unpark()
        self.assertEqual(self.values(), [b"1", b"2"])

    def behind(self) -> tuple[StreamCall, WatchStream]:
        """A watch from revision 2 on that is waiting for the database, with three revisions to come."""
        for value in (b"1", b"2", b"3"):
            self.world.write((b"k", value))
        self.world.hold_queries = True
        client, stream = self.world.open()
        stream.create(create(b"k", start_revision=2))
        self.world.settle()
        client.read()
        self.assertEqual(len(self.world.queries), 1)
        return client, stream

    def test_read_in_progress(self) -> None:
        """The result of a read before the snapshot is delivered; the rest comes from the new database."""
        for read_before in (True, False):
            self.setUp()
            client, _ = self.behind()
            if read_before:
                self.world.run_queries()
            self.jump(b"4", b"5")
            self.world.hold_queries = False
            self.world.answer_queries()
            self.world.settle()
            values = [event.kv.value for event in events_of(client.read())]
            self.assertEqual(values, [b"1", b"2", b"3", b"4", b"5"])

    def test_database_newer_than_the_store(self) -> None:
        """If the database was compacted further than the store knows, the read is not taken as complete."""
        client, _ = self.behind()
        store, backend = self.world.leader()
        self.world.change(store, (b"k", b"4"))
        backend.write(store.take_batch())
        self.world.compact_of(store, backend, 5)
        self.world.replace_database(backend)
        self.world.answer_queries()
        self.world.settle()
        self.assertEqual(client.read(), [])
        self.world.clock.advance(RETRY_S)  # it asks again, and has no answer when the state comes
        self.assertEqual(len(self.world.queries), 1)
        self.world.restore()
        self.world.answer_queries()
        self.world.settle()
        (response,) = client.read()
        self.assertEqual((response.canceled, response.compact_revision), (True, 5))

    def test_progress(self) -> None:
        """A notice waits until all missed events are sent, and then has the new revision."""
        self.watch(b"k")
        self.world.hold_queries = True
        self.jump(b"2", b"3")
        self.stream.progress()
        self.world.settle()
        self.assertEqual(self.client.read(), [])
        self.world.hold_queries = False
        self.world.answer_queries()
        self.world.settle()
        events, notice = self.client.read()
        self.assertEqual([event.kv.value for event in events.events], [b"2", b"3"])
        self.assertEqual((notice.watch_id, notice.header.revision), (-1, 3))

    def test_progress_after_a_future_start(self) -> None:
        """A notice that waits for a future start is sent if the snapshot reaches it."""
        self.watch(b"other", start=4)
        self.stream.progress()
        self.world.settle()
        self.assertEqual(self.client.read(), [])
        self.jump(b"2", b"3", b"4")
        self.world.settle()
        (notice,) = self.client.read()
        self.assertEqual((notice.watch_id, notice.header.revision), (-1, 4))

    def test_observations(self) -> None:
        """Observers inside the member get every missed revision, or are told to read the state again."""
        told: list[tuple[int, list[bytes]]] = []

        def tell(revision: int, changes: list[KeyChange]) -> None:
            told.append((revision, [change.key for change in changes]))

        self.world.hub.observe(b"k", b"", 0, tell)
        self.jump(b"2", b"3")
        self.world.settle()
        self.assertEqual(told, [(2, [b"k"]), (3, [b"k"])])
        self.jump(b"4", b"5", b"6", compacted=5)
        self.world.settle()
        self.assertEqual(told[2:], [(5, []), (5, [b"k"]), (6, [b"k"])])

    def test_without_watches(self) -> None:
        """Without watchers nothing is read, and the next watcher receives only new events."""
        self.jump(b"2", b"3")
        self.watch(b"k")
        self.world.write((b"k", b"4"))
        self.assertEqual(
            (self.values(), self.world.database.calls, self.world.hub.shared.synced_revision), ([b"4"], 0, 4)
        )

    def test_after_stop(self) -> None:
        """A stopped hub does nothing after a snapshot."""
        self.watch(b"k")
        self.world.hub.stop()
        self.jump(b"2")
        self.assertEqual(self.world.clock.getDelayedCalls(), [])
