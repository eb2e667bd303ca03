"""A client with many watches has a feed of its own, and delays no other client."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import StreamCall, WatchWorld, create, events_of
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.watch import hub
from twistedkv.server.watch.hub import PROGRESS_INTERVAL_S, SHARED_CLIENT
from twistedkv.server.watch.stream import WatchStream

ITEMS = 10
FEW = 4
MANY = 200


def revisions(call: StreamCall, watch_id: int = 0) -> list[int]:
    return [event.kv.mod_revision for event in events_of(call.read(), watch_id)]


class FeedTests(SynchronousTestCase):
    """Each turn has one slice."""

    def setUp(self) -> None:
        self.patch(hub, "MAX_SHARED_WATCHES", FEW)
        self.patch(hub, "MAX_SEPARATE_FEEDS", 2)
        self.world = WatchWorld(slice_size=SliceSize(ITEMS, 10_000))
        self.quiet, self.quiet_stream = self.watch("quiet", 1)

    def watch(self, client: str, count: int, **fields: object) -> tuple[StreamCall, WatchStream]:
        call, stream = self.world.open(client)
        for _ in range(count):
            stream.create(create(**fields))
        self.world.turn()
        call.read()
        return call, stream

    def turns_until(self, is_done: Callable[[], object]) -> int:
        turns = 0
        while not is_done():
            self.assertTrue(self.world.turn())
            turns += 1
        return turns

    def lines(self) -> list[str]:
        return [feed.client for feed in self.world.hub.subscriptions.feeds if feed is not self.world.hub.shared]

    def assert_quiet_client_does_not_wait(self) -> None:
        for _ in range(3):
            revision = self.world.write((b"k", b""))
            self.assertEqual(revisions(self.quiet), [revision])

    def test_many_watches_on_one_stream(self) -> None:
        """Another client gets each event at once, while the busy client still waits for the first one."""
        busy, _ = self.watch("busy", MANY)
        self.assert_quiet_client_does_not_wait()
        self.assertLess(len(busy.unread), MANY)
        self.world.settle()
        self.assertEqual(revisions(busy, MANY - 1), [2, 3, 4])

    def test_many_streams(self) -> None:
        """The watches of all streams of a client count together."""
        for _ in range(MANY):
            self.watch("busy", 1)
        self.assert_quiet_client_does_not_wait()

    def test_observations_count_as_watches(self) -> None:
        """The watches that the member makes for a client's locks and elections count as that client's watches."""
        for _ in range(MANY):
            self.world.hub.observe(b"k", b"", 0, lambda *_: None, "busy")
        self.world.turn()
        self.assert_quiet_client_does_not_wait()

    def test_catching_up(self) -> None:
        """A watch from the past waits neither for the many that another client has begun, nor for its other work."""
        self.world.write((b"k", b""))
        for _ in range(50):
            self.world.hub.delivery.slicer.run((None for _ in range(100)), "busy")
        self.watch("busy", MANY, start_revision=2)
        late, _ = self.watch("late", 1, start_revision=2)
        self.assertLess(self.turns_until(lambda: late.unread), 10)

    def test_slices_take_the_turns_of_their_client(self) -> None:
        """A busy client's other work delays its own events, and not those of a second busy client."""
        (first, _), (second, _) = self.watch("first", MANY), self.watch("second", MANY)
        for _ in range(50):
            self.world.hub.delivery.slicer.run((None for _ in range(100)), "first")
        self.world.write((b"k", b""))
        self.assertLess(self.turns_until(lambda: len(second.unread) == MANY), 3 * MANY // ITEMS)
        self.assertLess(len(first.unread), MANY // 4)

    def test_slices_are_smaller_while_the_member_is_shared(self) -> None:
        """While the member is shared, slices are smaller, and a busy client's first slice waits for its turn."""
        busy, _ = self.watch("busy", MANY)
        slicer = self.world.hub.delivery.slicer
        slicer.contention.note("busy")
        slicer.contention.note("quiet")
        slicer.run(None for _ in range(1))
        self.world.write((b"k", b""))
        self.assertEqual(busy.unread, [])
        self.assertGreaterEqual(self.turns_until(lambda: len(busy.unread) == MANY), 5 * MANY // ITEMS)

    def test_the_number_of_feeds_is_limited(self) -> None:
        """Further busy clients share one feed, which is not that of the quiet clients. A feed is given out again."""
        streams = [self.watch(client, MANY)[1] for client in "abcd"]
        self.assertEqual((self.lines()[:2], len(self.lines())), (["a", "b"], 3))
        self.assert_quiet_client_does_not_wait()
        streams[0].close()
        self.world.settle()
        self.watch("e", MANY)
        self.assertEqual((self.lines()[-1], len(self.lines())), ("e", 3))

    def test_a_client_returns_with_half_the_limit(self) -> None:
        """A client leaves its own feed only at half the limit, so it does not move back and forth for each watch."""
        _, stream = self.watch("busy", FEW)
        self.assertEqual(self.lines(), [])
        stream.create(create())
        for watch_id in range(FEW // 2 + 1):
            self.world.settle()
            self.assertEqual(self.lines(), ["busy"])
            stream.cancel(watch_id)
        self.world.settle()
        self.assertEqual(self.lines(), [])

    def test_a_move_reads_nothing(self) -> None:
        """A new feed has the recent changes of the shared one."""
        self.world.write((b"k", b""))
        self.watch("busy", 2 * FEW, start_revision=2)
        self.world.settle()
        self.assertEqual((self.lines(), self.world.hub.behind, self.world.database.calls), (["busy"], 0, 0))

    def test_a_progress_request_moves_along(self) -> None:
        """After a client has moved, its new feed answers its progress request and sends the periodic notices."""
        call, stream = self.watch("busy", 1, start_revision=2, progress_notify=True)
        stream.progress()
        for _ in range(FEW):
            stream.create(create(b"other"))
        self.world.settle()
        call.read()
        self.world.write((b"unwatched", b""))
        self.world.settle()
        self.world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        self.world.settle()
        self.assertEqual([(each.watch_id, each.header.revision) for each in call.read()], [(-1, 2), (0, 2)])

    def test_a_revocation_during_a_move(self) -> None:
        """A client gets no later change from the shared feed, although its own feed has not checked it yet."""
        call, stream = self.watch("busy", FEW + 1, key=b"x")
        for _ in range(50):
            self.world.hub.delivery.slicer.run((None for _ in range(100)), "busy")
        self.world.write((b"x", bytes(20_000)))
        call.denied.add(b"x")
        self.world.hub.check_permissions()
        for watch_id in range(FEW):
            stream.cancel(watch_id)
        secret = self.world.write((b"x", b""))
        self.world.settle()
        responses = call.read()
        self.assertNotIn(secret, [event.kv.mod_revision for event in events_of(responses, FEW)])
        self.assertEqual((responses[-1].watch_id, responses[-1].cancel_reason), (FEW, "denied"))

    def test_no_notice_from_a_slower_feed(self) -> None:
        """A client that has returned to the shared feed gets no notice that is older than its last event."""
        for number in range(MANY):
            self.watch(f"small {number}", 1)
        call, stream = self.watch("busy", FEW + 1)
        stream.create(create(start_revision=100))  # delays the notice until it is cancelled
        stream.progress()
        written = [self.world.write((b"k", b"")) for _ in range(2)]
        self.turns_until(lambda: len(call.unread) == 1 + 2 * (FEW + 1))
        for watch_id in range(FEW):
            stream.cancel(watch_id)
        self.world.turn()
        stream.cancel(FEW + 1)
        self.world.settle()
        self.assertEqual([each.header.revision for each in call.read() if each.watch_id == -1], written[-1:])

    def test_away_and_back_within_one_batch(self) -> None:
        """Wherever the shared feed is in a large revision, a client that leaves and returns gets it once."""
        for turns in range(20):
            self.world = WatchWorld(slice_size=SliceSize(ITEMS, 10_000))
            call, stream = self.watch("busy", 1, range_end=b"l")
            self.watch("quiet", 1, range_end=b"l")
            self.world.write(*[(b"k%d" % number, b"") for number in range(3 * ITEMS)])
            for _ in range(turns):
                self.world.turn()
            for _ in range(100):
                self.world.hub.delivery.slicer.run((None for _ in range(2)), SHARED_CLIENT)
            for _ in range(FEW):
                stream.create(create(b"other"))
            for _ in range(60):
                self.world.turn()
            for watch_id in range(1, FEW + 1):
                stream.cancel(watch_id)
            self.world.settle()
            self.assertEqual(revisions(call), [2] * 3 * ITEMS)

    def test_a_parked_watch_that_moves_gets_each_event_once(self) -> None:
        """A parked watch that moves gets each event once, also if it is synced in its next feed."""
        for number in range(MANY):
            self.watch(f"small {number}", 1)
        call, stream = self.watch("busy", FEW + 1, key=b"x")
        self.world.write((b"k", b""))
        call.room = False
        revision = self.world.write((b"x", b""))
        self.turns_until(lambda: self.world.hub.behind == FEW + 1)
        for watch_id in range(1, FEW + 1):
            stream.cancel(watch_id)
        self.world.turn()
        call.room = True
        stream.unpark()
        self.world.settle()
        stream.cancel(0)
        self.world.write((b"x", b""))
        self.world.settle()
        self.assertEqual(revisions(call), [revision])

    def test_a_large_revision_is_freed_by_the_last_feed(self) -> None:
        """The feeds share its changes."""
        busy, _ = self.watch("busy", MANY, range_end=b"l")
        self.world.write((b"k", b""))
        self.world.write(*[(b"k%d" % number, b"") for number in range(2 * ITEMS)])
        self.quiet_stream.close()
        self.world.settle()
        self.assertEqual(revisions(busy), [2] + [3] * 2 * ITEMS)

    def test_stopping(self) -> None:
        """A move that is due leaves no timer."""
        _, stream = self.watch("busy", FEW)
        stream.create(create())
        self.world.hub.stop()
        self.assertEqual((self.world.clock.getDelayedCalls(), self.world.store.subscriber), ([], None))
