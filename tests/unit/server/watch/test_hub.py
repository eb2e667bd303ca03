"""How the hub delivers changes to watches that are behind, and to observers inside the member."""

from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import WatchWorld, create, events_of
from twistedkv.errors import CompactedError
from twistedkv.pb.kv_pb2 import Event
from twistedkv.server.watch.catchup import LARGE_GROUP_WAIT_S, RETRY_S
from twistedkv.state.watch.events import RESPONSE_BYTES
from twistedkv.storage.mvcc.store import KeyChange


class BehindTests(SynchronousTestCase):
    """Watchers that start in the past, or whose client reads slowly."""

    def test_a_client_that_does_not_read_costs_nothing(self) -> None:
        """Unread events are not stored for a slow client, and other clients are not delayed."""
        world = WatchWorld()
        slow, slow_stream = world.open()
        quick, quick_stream = world.open()
        slow_stream.create(create())
        quick_stream.create(create())
        slow.room = False
        for number in range(3_000):
            world.write((b"k", b"%d" % number))
        world.settle()
        self.assertEqual(len(slow.unread), 1)
        self.assertEqual((world.hub.behind, world.hub.pending_revisions), (1, 0))
        self.assertEqual(len(events_of(quick.read())), 3_000)
        slow.room = True
        slow_stream.unpark()
        world.settle()
        self.assertEqual([event.kv.value for event in events_of(slow.read())], [b"%d" % n for n in range(3_000)])
        self.assertEqual((world.database.calls, world.hub.behind), (0, 0))

    def test_at_most_a_thousand_revisions_a_response(self) -> None:
        """A long history comes in steps of at most 1,000 revisions, from memory or from the database."""
        for recent in (10_000, 10):
            world = WatchWorld(recent)
            client, stream = world.open()
            stream.create(create(b"other"))
            for number in range(2_500):
                world.write((b"k", b"%d" % number))
            stream.create(create(start_revision=1))
            world.settle()
            self.assertLessEqual(max(len(response.events) for response in client.unread and client.read()), 1_000)

    def test_watchers_of_the_past_share_a_scan(self) -> None:
        """A hundred watchers from long ago are served by reading the database once."""
        world = WatchWorld(recent=10)
        keeper, keeping = world.open()
        keeping.create(create(b"other"))
        for number in range(500):
            world.write((b"k%d" % (number % 7), b"%d" % number))
        clients = [world.open() for _ in range(100)]
        for position, (_, stream) in enumerate(clients):
            stream.create(create(b"k%d" % (position % 7), start_revision=1 + position))
        world.settle()
        world.clock.advance(LARGE_GROUP_WAIT_S)
        self.assertEqual(world.database.calls, 2)  # the rows, and the compact revision
        for position, (client, _) in enumerate(clients):
            revisions = [event.kv.mod_revision for event in events_of(client.read())]
            wanted = [n + 2 for n in range(500) if n % 7 == position % 7 and n + 2 >= 1 + position]
            self.assertEqual(revisions, wanted)
        self.assertEqual([response.created for response in keeper.read()], [True])

    def test_different_starts_in_one_round(self) -> None:
        """A watch does not receive older events that were read for another one."""
        for recent in (10_000, 10):
            world = WatchWorld(recent)
            _, keeping = world.open()
            keeping.create(create(b"other"))
            for number in range(2_500):
                world.write((b"k", b"%d" % number))
            clients = [world.open() for _ in range(3)]
            for (_, stream), start in zip(clients, (1, 1_700, 2_400), strict=True):
                stream.create(create(start_revision=start))
            world.settle()
            for (client, _), start in zip(clients, (1, 1_700, 2_400), strict=True):
                revisions = [event.kv.mod_revision for event in events_of(client.read())]
                self.assertEqual(revisions, list(range(max(start, 2), 2_502)))

    def test_client_with_room_for_some_responses(self) -> None:
        """A client that accepts only some responses receives the others later, each once."""
        for recent in (10_000, 2):
            world = WatchWorld(recent)
            for number in range(8):
                world.write((b"k", b"%d" % number + bytes(RESPONSE_BYTES)))
            client, stream = world.open()
            client.most_unread = 2
            stream.create(create(start_revision=1))
            found: list[bytes] = []
            for _ in range(20):
                world.settle()
                found += [event.kv.value[:1] for event in events_of(client.read())]
                stream.unpark()
            self.assertEqual(found, [b"%d" % number for number in range(8)])

    def test_watches_of_one_stream_are_sent_together(self) -> None:
        """Events for many watches take few sends, and nobody waits for a later change."""
        world = WatchWorld()
        clients = [world.open() for _ in range(2)]
        for _ in range(50):
            for _, stream in clients:
                stream.create(create())
        for client, _ in clients:
            client.read()
            client.sends = 0
        world.write((b"k", bytes(300)))
        for client, _ in clients:
            self.assertLessEqual(client.sends, 2)
            responses = client.read()
            self.assertEqual([(each.watch_id, len(each.events)) for each in responses], [(n, 1) for n in range(50)])
        self.assertEqual(world.hub.events, 100)

    def test_cancelled_during_delivery(self) -> None:
        """If the event itself makes the member end a watch, the client receives the event first."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create())
        world.hub.observe(b"k", b"", 0, lambda revision, changes: stream.cancel(0))
        client.read()
        world.write((b"k", b"1"))
        self.assertEqual([(len(each.events), each.canceled) for each in client.read()], [(1, False), (0, True)])

    def test_evicted_pairs_while_the_database_is_slow(self) -> None:
        """A watch that waits for the database is not served from memory meanwhile."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create(prev_kv=True))
        world.write((b"k", bytes(500)))
        world.evict()
        world.hold_queries = True
        world.write((b"k", b"2"))
        world.settle()
        world.write((b"k", b"3"))
        stream.create(create(start_revision=2))
        world.settle()
        world.hold_queries = False
        while world.queries:
            world.answer_queries()
            world.settle()
        responses = client.read()
        for watch_id, first in ((0, 2), (1, 2)):
            revisions = [event.kv.mod_revision for event in events_of(responses, watch_id)]
            self.assertEqual(revisions, list(range(first, 5)))

    def test_new_watch_does_not_get_undelivered_changes(self) -> None:
        """Undelivered revisions of a removed watch are not delivered to the next one."""
        world = WatchWorld()
        _, stream = world.open()
        stream.create(create())
        world.write((b"k", b"1"), dispatch=False)
        stream.close()
        told: list[int] = []
        world.hub.observe(b"k", b"", 0, lambda revision, _: told.append(revision))
        world.hub.dispatch()
        world.write((b"k", b"2"))
        self.assertEqual(told, [3])

    def test_compaction_during_a_read(self) -> None:
        """A compaction while the history is read cancels the watch (etcd issue 17529)."""
        world = WatchWorld()
        for number in range(10):
            world.write((b"k", b"%d" % number))
        world.hold_queries = True
        client, stream = world.open()
        stream.create(create(start_revision=3))
        stream.create(create(start_revision=8))
        world.settle()
        world.compact(8)
        world.answer_queries()
        world.settle()
        _, _, ended, events = client.read()
        self.assertEqual((ended.watch_id, ended.canceled, ended.compact_revision), (0, True, 8))
        self.assertEqual([event.kv.mod_revision for event in events.events], [8, 9, 10, 11])

    def test_changes_while_the_database_is_slow(self) -> None:
        """While its history is read, a watch may be cancelled, or its client may stop reading."""
        world = WatchWorld()
        for number in range(5):
            world.write((b"k", b"%d" % number))
        world.hold_queries = True
        gone, gone_stream = world.open()
        slow, slow_stream = world.open()
        gone_stream.create(create(start_revision=2))
        slow_stream.create(create(start_revision=3))
        world.settle()
        gone_stream.cancel(0)
        slow.room = False
        world.compact(3)
        _, other = world.open()
        other.create(create(start_revision=4))
        world.settle()
        world.hold_queries = False
        world.answer_queries()
        world.settle()
        self.assertEqual([response.canceled for response in gone.read()], [False, True])
        self.assertEqual([response.created for response in slow.read()], [True])
        slow.room = True
        slow_stream.unpark()
        world.settle()
        self.assertEqual([event.kv.mod_revision for event in events_of(slow.read())], [3, 4, 5, 6])

    def test_compaction_of_a_client_that_does_not_read(self) -> None:
        """A slow client whose events were compacted learns of that when it reads again."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create())
        client.read()
        client.room = False
        world.write((b"k", b"1"))
        world.write((b"k", b"2"))
        world.compact(3)
        world.settle()
        self.assertEqual(client.read(), [])
        client.room = True
        stream.unpark()
        world.settle()
        (ended,) = client.read()
        self.assertEqual((ended.canceled, ended.compact_revision), (True, 3))

    def test_deletions_at_the_compact_revision(self) -> None:
        """A watch from the compact revision on receives the deletion at it (etcd issues 18089 and 19179)."""
        world = WatchWorld(recent=1)
        world.write((b"k", b"1"))
        deleted = world.write((b"k", None))
        world.compact(deleted)
        client, stream = world.open()
        stream.create(create(start_revision=deleted))
        world.settle()
        _, response = client.read()
        self.assertEqual([(event.type, event.kv.mod_revision) for event in response.events], [(Event.DELETE, deleted)])
        self.assertGreater(world.database.calls, 0)

    def test_database_error(self) -> None:
        """After a database error the read is retried, and no event is lost. The error is logged once."""
        world = WatchWorld()
        world.write((b"k", b"1"))
        world.broken = True
        client, stream = world.open()
        stream.create(create(start_revision=1))
        with capturedLogs() as logged:
            world.settle()
            self.assertEqual(world.database.calls, 1)
            world.clock.advance(RETRY_S)
        self.assertEqual((world.database.calls, len(logged)), (2, 1))
        world.broken = False
        world.clock.advance(RETRY_S)
        world.settle()
        self.assertEqual(len(events_of(client.read())), 1)

    def test_evicted_pairs_are_fetched(self) -> None:
        """The previous pair is sent even if its value was evicted from memory."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create(prev_kv=True))
        world.write((b"k", bytes(500)))
        world.evict()
        world.write((b"k", b"2"))
        world.write((b"k", b"3"))
        world.settle()
        events = events_of(client.read())
        self.assertEqual([event.prev_kv.value for event in events], [b"", bytes(500), b"2"])
        self.assertEqual(world.database.calls, 1)

    def test_stopping_leaves_no_timer(self) -> None:
        """A stopped hub has no timers."""
        world = WatchWorld()
        world.write((b"k", b"1"))
        _, stream = world.open()
        stream.create(create(start_revision=1))
        world.hub.stop()
        self.assertEqual(world.clock.getDelayedCalls(), [])

    def test_cancelled_when_both_are_compacted(self) -> None:
        """If the news of a compaction makes the member end a watch, the client learns of its end once."""
        world = WatchWorld()
        client, stream = world.open()
        world.write((b"k", b"1"))
        world.hub.observe(b"k", b"", 1, lambda revision, changes: stream.cancel(0))
        stream.create(create(start_revision=1))
        world.compact(world.write((b"k", b"2")))
        world.settle()
        self.assertEqual([each.canceled for each in client.read()], [False, True])


class InternalWatchTests(SynchronousTestCase):
    """Observing changes inside the member."""

    def setUp(self) -> None:
        self.world = WatchWorld()
        self.told: list[tuple[int, list[KeyChange]]] = []

    def tell(self, revision: int, changes: list[KeyChange]) -> None:
        self.told.append((revision, changes))

    def test_each_revision_is_reported(self) -> None:
        """Every revision that changes the range is reported once, starting with the next one."""
        self.world.write((b"k", b"0"))
        observation = self.world.hub.observe(b"k", b"l", 0, self.tell)
        self.world.write((b"k", b"1"), (b"a", b""), (b"k2", b"2"))
        self.world.write((b"k", None))
        found = [(revision, [(c.key, c.deleted) for c in changes]) for revision, changes in self.told]
        self.assertEqual(found, [(3, [(b"k", False), (b"k2", False)]), (4, [(b"k", True)])])
        observation.cancel()
        observation.cancel()
        self.world.write((b"k", b"1"))
        self.assertEqual(len(self.told), 2)

    def test_from_the_past(self) -> None:
        """Past revisions are reported first, then new ones."""
        self.world.write((b"k", b"1"))
        self.world.hub.observe(b"k", b"", 2, self.tell)
        self.world.write((b"k", b"2"))
        self.world.settle()
        self.assertEqual([revision for revision, _ in self.told], [2, 3])

    def test_cancel_during_a_call(self) -> None:
        """An observer may cancel itself and start another one during a call."""

        def once(revision: int, changes: list[KeyChange]) -> None:
            self.tell(revision, changes)
            observation.cancel()
            self.world.hub.observe(b"l", b"", 0, self.tell)

        observation = self.world.hub.observe(b"k", b"", 0, once)
        self.world.write((b"k", b"1"), dispatch=False)
        self.world.write((b"k", b"2"), dispatch=False)
        self.world.hub.dispatch()
        self.world.write((b"l", b"3"))
        self.assertEqual([revision for revision, _ in self.told], [2, 4])

    def test_one_change_at_a_time(self) -> None:
        """An observer may end with its first change, and another one begin after that, as in an election."""

        def next_change(start: int) -> None:
            def once(revision: int, changes: list[KeyChange]) -> None:
                observation.cancel()
                self.tell(revision, changes)
                next_change(revision + 1)

            observation = self.world.hub.observe(b"k", b"", start, once)

        next_change(2)
        for _ in range(3):
            self.world.write((b"k", b""), dispatch=False)
        self.world.hub.dispatch()
        self.world.settle()
        self.assertEqual([revision for revision, _ in self.told], [2, 3, 4])
        self.assertEqual(self.world.hub.behind, 0)
        self.world.write((b"k", b""))
        self.assertEqual([revision for revision, _ in self.told], [2, 3, 4, 5])

    def test_first_change_of_a_long_history(self) -> None:
        """An observer may also end when thousands of revisions after its change are still to be read."""

        def observe_old_change(world: WatchWorld) -> None:
            observation = world.hub.observe(b"k", b"", 2, lambda revision, changes: observation.cancel())

        for recent in (10_000, 10):
            world = WatchWorld(recent)
            world.hub.observe(b"other", b"", 0, self.tell)
            for _ in range(2_500):
                world.write((b"k", b""))
            observe_old_change(world)
            world.settle()
            self.assertEqual(world.hub.behind, 0)

    def test_start_during_the_delivery_of_a_transaction(self) -> None:
        """An observer that begins after a revision does not get the other changes of that revision."""
        hub = self.world.hub
        hub.observe(b"a", b"", 0, lambda revision, changes: hub.observe(b"b", b"", revision + 1, self.tell) and None)
        hub.observe(b"b", b"", 0, lambda revision, changes: None)
        self.world.write((b"a", b""), (b"b", b""))
        self.assertEqual(self.told, [])
        self.world.write((b"b", b""))
        self.assertEqual([revision for revision, _ in self.told], [3])

    def test_compaction(self) -> None:
        """A compacted start is refused; if a compaction overtakes the observer, it gets an empty list."""
        for _ in range(4):
            self.world.write((b"k", b"1"))
        self.world.compact(3)
        self.assertRaises(CompactedError, self.world.hub.observe, b"k", b"", 2, self.tell)
        self.world.hold_queries = True
        self.world.hub.observe(b"k", b"", 3, self.tell)
        self.world.settle()
        self.world.compact(5)
        self.world.answer_queries()
        self.world.hold_queries = False
        self.world.settle()
        self.assertEqual([(revision, len(changes)) for revision, changes in self.told], [(5, 0), (5, 1)])
