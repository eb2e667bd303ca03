"""No turn does more than a slice of work on watches, and the database is asked no more than the answers need."""

from collections.abc import Callable, Sequence
from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import StreamCall, WatchWorld, create, events_of
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.watch.catchup import LARGE_GROUP, LARGE_GROUP_WAIT_S
from twistedkv.server.watch.hub import PROGRESS_INTERVAL_S
from twistedkv.server.watch.stream import WatchStream
from twistedkv.state.watch.events import SHARED_BYTES
from twistedkv.state.watch.recent import BATCH_BYTES

ITEMS = 10
MANY = 200
ALL = {"key": b"k", "range_end": b"l"}


def keys(count: int, value: bytes | None) -> list[tuple[bytes, bytes | None]]:
    return [(b"k%03d" % number, value) for number in range(count)]


def revisions(client: StreamCall, watch_id: int = 0) -> list[int]:
    return [event.kv.mod_revision for event in events_of(client.read(), watch_id)]


class SharingCall(StreamCall):
    """Keeps the parts of large messages, and is full after each."""

    def __init__(self) -> None:
        super().__init__()
        self.parts: list[Sequence[bytes]] = []

    def send_parts(self, parts: Sequence[bytes]) -> None:
        self.parts.append(parts)
        self.room = False


class TurnTests(SynchronousTestCase):
    """Each turn has one slice."""

    def setUp(self) -> None:
        self.world = WatchWorld(fragment_bytes=1_000, slice_size=SliceSize(ITEMS, 10_000), pending_bytes=20_000)
        self.client, self.stream = self.world.open()

    def watch(self, count: int = MANY, **fields: object) -> None:
        for _ in range(count):
            self.stream.create(create(**fields))
        self.client.read()

    def assert_sliced(self, begin: Callable[[], object], measure: Callable[[], int], total: int) -> None:
        """What ``measure`` counts changes by ``total``, but in no turn by more than a slice."""
        counts = [measure()]
        begin()
        counts.append(measure())
        while self.next_turn():
            counts.append(measure())
        self.assertEqual(counts[-1] - counts[0], total)
        self.assertLessEqual(max(abs(after - before) for before, after in pairwise(counts)), ITEMS)

    def next_turn(self) -> bool:
        """Run a turn, after the wait for more watches if there is one."""
        if self.world.turn():
            return True
        self.world.clock.advance(LARGE_GROUP_WAIT_S)
        return self.world.turn()

    def messages(self) -> int:
        return len(self.client.unread)

    def test_a_small_change_is_sent_at_once(self) -> None:
        """The usual change waits for no later turn, even if other work has used up this one."""
        self.watch(2)
        self.world.hub.delivery.slicer.run(None for _ in range(5))
        self.world.write((b"k", b"1"))
        self.assertEqual(self.messages(), 2)

    def test_many_watches_of_a_key(self) -> None:
        """A change reaches its watches in slices."""
        self.watch()
        self.assert_sliced(lambda: self.world.write((b"k", b"1")), self.messages, MANY)

    def test_many_watches_catch_up(self) -> None:
        """A change from the past reaches many watches in slices."""
        self.world.write((b"k", b"1"))
        self.assert_sliced(lambda: self.watch(start_revision=2), self.messages, MANY)

    def test_many_observers(self) -> None:
        """Each observer, which may wake a lock, has a slice of its own."""
        told: list[int] = []
        for _ in range(20):
            self.world.hub.observe(b"k", b"", 0, lambda revision, _: told.append(revision))
        self.assert_sliced(lambda: self.world.write((b"k", b"1")), lambda: len(told) * ITEMS, 20 * ITEMS)

    def test_a_large_revision_is_encoded_in_slices(self) -> None:
        """A large revision is matched and encoded over many turns.

        It still arrives in one response or in adjacent fragments.
        """
        self.world.write(*keys(MANY, b"old"))
        self.stream.create(create(**ALL, prev_kv=True))
        self.stream.create(create(**ALL, fragment=True))
        self.client.read()
        self.world.write(*keys(MANY, None))
        self.world.write((b"k", b"later"))
        turns = 0
        while self.world.turn() and not self.client.unread:
            turns += 1
        self.assertGreaterEqual(turns, 2 * MANY // ITEMS)
        self.world.settle()
        whole, *fragments, _, _ = self.client.read()
        self.assertEqual([event.prev_kv.value for event in whole.events], [b"old"] * MANY)
        self.assertEqual([each.fragment for each in fragments], [True, True, False])
        self.assertEqual([event.kv for event in events_of(fragments, 1)], [event.kv for event in whole.events])

    def test_a_large_revision_is_freed(self) -> None:
        """The changes of a large revision are freed in slices, here because the last watch has ended."""
        self.watch(1)
        self.world.write(*keys(MANY, b""), dispatch=False)
        changes = self.world.hub.shared.pending[0].changes
        self.assert_sliced(self.stream.close, lambda: len(changes), -MANY)

    def test_closing(self) -> None:
        """A closed stream gets no more events, although its watches are removed in slices."""
        self.watch()

        def close() -> None:
            self.stream.close()
            self.world.write((b"k", b"1"))

        self.assert_sliced(close, lambda: self.world.hub.watchers, -MANY)
        self.assertEqual((self.messages(), self.world.hub.behind, self.world.store.subscriber), (0, 0, None))

    def test_progress_requests(self) -> None:
        """Requests that have piled up are all answered, in slices."""
        self.watch(1, start_revision=2)
        for _ in range(MANY):
            self.stream.progress()
        self.assert_sliced(lambda: self.world.write((b"other", b"")), self.messages, MANY)

    def test_periodic_notices_are_sent_in_slices(self) -> None:
        """The periodic progress notices of many watches are sent in slices."""
        self.watch(progress_notify=True)
        self.assert_sliced(lambda: self.world.clock.advance(PROGRESS_INTERVAL_S * 1.1), self.messages, MANY)

    def test_a_snapshot(self) -> None:
        """Watches fall behind in slices."""
        self.watch()
        store, backend = self.world.leader()
        self.world.change(store, (b"k", b"1"))
        backend.write(store.take_batch())
        self.world.replace_database(backend)
        self.assert_sliced(self.world.restore, lambda: self.world.hub.behind, 0)
        self.assertEqual(self.messages(), MANY)

    def test_revoked_permissions(self) -> None:
        """Watches get the events from before the revocation and none from after it, however late it is carried out."""
        self.watch()
        self.world.write((b"k", b"allowed"))
        self.world.write((b"k", b"allowed"))
        self.client.denied.add(b"k")
        self.world.hub.check_permissions()
        self.assert_sliced(lambda: self.world.write((b"k", b"secret")), self.messages, 3 * MANY - self.messages())
        self.assertEqual({event.kv.value for each in self.client.read() for event in each.events}, {b"allowed"})

    def test_writes_outrun_delivery(self) -> None:
        """What is pending stays limited, and the watches get the rest from the database."""
        self.watch()
        for _ in range(100):
            self.world.write((b"k", bytes(400)))
            self.assertLessEqual(self.world.hub.pending_revisions, 25)
        while self.next_turn():
            pass
        self.assertEqual(revisions(self.client, MANY - 1), list(range(2, 102)))

    def test_catching_up_with_constant_writes(self) -> None:
        """Watches become synced although each of their rounds takes many turns, and each turn brings a change."""
        self.watch(1, key=b"first")
        self.world.write((b"other", b""))
        self.watch(30, start_revision=2)
        for _ in range(100):
            self.world.write((b"other", b""))
            self.world.turn()
        self.assertEqual(self.world.hub.behind, 0)


class CostTests(SynchronousTestCase):
    """What is read, and what is copied."""

    def test_a_large_value_is_shared(self) -> None:
        """All watches get the store's own bytes, also those that have to wait for their stream."""
        world, client = WatchWorld(), SharingCall()
        stream = WatchStream(world.hub, client)
        for _ in range(MANY):
            stream.create(create())
        world.write((b"k", bytes(SHARED_BYTES)))
        stream.cancel(0)
        for sent in range(1, MANY + 1):
            self.assertEqual((len(client.parts), len(client.unread), world.hub.behind), (sent, MANY, 0))
            client.room = True
            stream.unpark()
        self.assertTrue(client.read()[-1].canceled)
        pair = world.hub.shared.recent.since(2)[0].changes[0].pair
        self.assertTrue(all(parts[-1] is pair for parts in client.parts))

    def test_a_slow_client_holds_little(self) -> None:
        """Of different large responses, only a few wait for a full stream. The other watches fall behind."""
        world, client = WatchWorld(), SharingCall()
        stream = WatchStream(world.hub, client)
        for number in range(10):
            stream.create(create(range_end=b"l%d" % number))
        world.write((b"k", bytes(BATCH_BYTES)))
        self.assertEqual((len(client.parts), world.hub.behind), (1, 7))

    def test_evicted_pairs_are_fetched_together(self) -> None:
        """One query fetches the evicted pairs for all watches and revisions, and no other client waits for it."""
        world = WatchWorld()
        world.write(*keys(50, bytes(500)))
        world.evict()
        (client, stream), (other, other_stream) = world.open(), world.open()
        for key, _ in keys(50, None):
            stream.create(create(key, prev_kv=True))
        world.hold_queries = True
        for change in keys(50, b"new"):
            world.write(change)
        world.settle()
        other_stream.create(create(b"k000", start_revision=3))
        world.settle()
        self.assertEqual(revisions(other), [3])
        world.answer_queries()
        self.assertEqual([len(event.prev_kv.value) for each in client.read() for event in each.events], [500] * 50)
        self.assertEqual((world.database.calls, world.database.flushes), (1, 0))

    def test_a_replay_reads_each_row_once(self) -> None:
        """A replay reads each row once, even if the client reads slowly and wants the previous pairs."""
        world, size = WatchWorld(), BATCH_BYTES // 40
        for _ in range(2):
            for change in keys(40, bytes(size)):
                world.write(change)
        client, stream = world.open()
        stream.create(create(**ALL, prev_kv=True, start_revision=42))
        client.most_unread = 1
        previous: list[int] = []
        while world.hub.behind or client.unread:
            previous += [len(event.prev_kv.value) for event in events_of(client.read())]
            stream.unpark()
            world.settle()
        self.assertEqual(previous, [size] * 40)
        self.assertLessEqual(world.database.calls, 16)  # for each megabyte: rows, look-up, previous rows
        self.assertEqual(world.database.flushes, 1)

    def test_many_watches_share_one_scan(self) -> None:
        """However many they are, although they arrive over some time, and although the first few fill their stream."""
        world = WatchWorld()
        for change in keys(600, b""):
            world.write(change)
        client, stream = world.open()
        for number, (key, _) in enumerate(keys(600, None)):
            if number and number % (2 * LARGE_GROUP) == 0:
                world.settle()
                world.clock.advance(LARGE_GROUP_WAIT_S * 0.9)
            stream.create(create(key, start_revision=2))
        client.read()
        client.most_unread = 1
        received = 0
        while world.hub.behind or client.unread:
            received += len(client.read())
            stream.unpark()
            world.clock.advance(LARGE_GROUP_WAIT_S)
        self.assertEqual((received, world.database.calls), (600, 2))

    def test_searches_for_many_quiet_watches_have_pauses(self) -> None:
        """A search takes 50 ms. No pause follows a few of them, those for few watches, or those with many events."""
        for rounds, count, key, pauses in (
            (4, 8, b"q", True),
            (3, 8, b"q", False),
            (4, 7, b"q", False),
            (4, 8, b"k", False),
        ):
            world = WatchWorld(recent=0)
            for _ in range(3):
                world.write((b"k", b""))
            world.hold_queries = True
            for _ in range(rounds):
                for _ in range(count):
                    world.open()[1].create(create(key, start_revision=2))
                world.settle()
                world.clock.advance(0.05)
                world.answer_queries()
            world.hold_queries = False
            client, stream = world.open()
            stream.create(create(start_revision=2))
            world.clock.advance(0.44)
            self.assertEqual(world.hub.behind, int(pauses))
            world.clock.advance(0.02)
            self.assertEqual(revisions(client), [2, 3, 4])

    def test_a_crowd_is_not_awaited_for_ever(self) -> None:
        """The first watches get their events although ever more arrive."""
        world = WatchWorld()
        world.write((b"k", b""))
        client, stream = world.open()
        for _ in range(12):
            for _ in range(LARGE_GROUP):
                stream.create(create(start_revision=2))
            world.clock.advance(LARGE_GROUP_WAIT_S)
        self.assertEqual(revisions(client), [2])

    def test_a_large_revision_is_read_in_short_calls(self) -> None:
        """The database returns one slice at a time, and the client gets one response."""
        world = WatchWorld(slice_size=SliceSize(1_000, 10_000))
        world.write(*keys(100, bytes(1_000)))
        client, stream = world.open()
        stream.create(create(**ALL, start_revision=2))
        world.settle()
        self.assertEqual([len(each.events) for each in client.read()], [0, 100])
        self.assertGreaterEqual(world.database.calls, 10)

    def test_written_and_unwritten_revisions_come_together(self) -> None:
        """The store's changes are written only if a watch needs them, and do not start a response of their own."""
        world = WatchWorld(recent=0)
        client, stream = world.open()
        for revision in (2, 3):
            world.write((b"k", b""))
            stream.create(create(start_revision=2))
            stream.create(create(start_revision=2, range_end=b"l"))
            client.read()
            world.settle()
            self.assertEqual([len(each.events) for each in client.read()], [revision - 1] * 2)
        stream.create(create(start_revision=2))
        world.settle()
        self.assertEqual(world.database.flushes, 2)

    def test_late_arrivals_do_not_starve_the_others(self) -> None:
        """A watch finishes although others keep beginning further back."""
        world = WatchWorld()
        for _ in range(4):
            world.write((b"k", bytes(BATCH_BYTES)))
        world.hold_queries = True
        client, stream = world.open()
        stream.create(create(start_revision=5))
        _, late = world.open()
        for _ in range(10):
            late.create(create(b"other", start_revision=2))
            world.settle()
            for _ in range(3):  # one batch
                world.answer_query()
        self.assertEqual(revisions(client), [5])

    def test_previous_pairs_are_from_before_the_transaction(self) -> None:
        """If a transaction puts and deletes a key, the previous pair of both events is from before the transaction."""
        world = WatchWorld()
        world.write((b"k", b"1"))
        world.write((b"k", b"2"), (b"k", None))
        client, stream = world.open()
        stream.create(create(prev_kv=True, start_revision=3))
        world.settle()
        self.assertEqual([event.prev_kv.value for event in events_of(client.read())], [b"1", b"1"])
