"""The watches of a client stream, rule by rule: creating, cancelling, responses and progress notices."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import NODELETE, NOPUT, WatchWorld, create, events_of
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchResponse
from twistedkv.server.watch.hub import PROGRESS_INTERVAL_S
from twistedkv.state.watch.events import RESPONSE_BYTES


class StreamRuleTests(SynchronousTestCase):
    """Creating and cancelling watches."""

    def setUp(self) -> None:
        self.world = WatchWorld()
        self.client, self.stream = self.world.open()

    def only(self) -> WatchResponse:
        self.world.settle()
        (response,) = self.client.read()
        return response

    def test_created_has_id_and_revision(self) -> None:
        """Creating a watch is confirmed with its id and the current revision, before any event."""
        self.world.write((b"k", b"1"))
        self.stream.create(create(start_revision=1))
        self.world.settle()
        created, events = self.client.read()
        self.assertEqual((created.watch_id, created.created, created.canceled), (0, True, False))
        header = created.header
        self.assertEqual((header.cluster_id, header.member_id, header.revision, header.raft_term), (7, 9, 2, 3))
        self.assertEqual([event.kv.value for event in events.events], [b"1"])

    def test_ids(self) -> None:
        """The server assigns free ids from 0; a client may choose its own, even negative; duplicates are refused."""
        for wanted, given_id in ((0, 0), (1, 1), (0, 2), (-7, -7), (2, -1), (0, 3), (1, -1)):
            self.stream.create(create(watch_id=wanted))
            response = self.only()
            self.assertEqual((response.watch_id, response.created), (given_id, True))
            if given_id == -1:
                self.assertTrue(response.canceled)
                self.assertEqual(response.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream")

    def test_an_empty_range_is_refused(self) -> None:
        """A range that ends before its start is refused with id -1."""
        for end in (b"a", b"b"):
            self.stream.create(WatchCreateRequest(key=b"b", range_end=end))
            response = self.only()
            self.assertEqual((response.watch_id, response.created, response.canceled), (-1, True, True))
            self.assertEqual(response.cancel_reason, "mvcc: watcher range is empty")
        self.assertEqual(self.world.hub.watchers, 0)

    def test_empty_key_means_the_lowest(self) -> None:
        """An empty key means the single zero byte; with range end "\\0" that is all keys."""
        self.stream.create(WatchCreateRequest())
        self.stream.create(WatchCreateRequest(range_end=b"\0"))
        self.client.read()
        self.world.write((b"k", b"1"), (b"\0", b"2"))
        by_id = {response.watch_id: [event.kv.key for event in response.events] for response in self.client.read()}
        self.assertEqual(by_id, {0: [b"\0"], 1: [b"k", b"\0"]})

    def test_cancel(self) -> None:
        """Cancelling is confirmed and stops the events; an unknown id gets no response; the id can be used again."""
        self.stream.create(create())
        self.client.read()
        self.stream.cancel(5)
        self.assertEqual(self.client.read(), [])
        self.stream.cancel(0)
        response = self.only()
        self.assertEqual((response.watch_id, response.canceled, response.created), (0, True, False))
        self.assertEqual(response.header.revision, 1)
        self.world.write((b"k", b"1"))
        self.assertEqual(self.client.read(), [])
        self.stream.create(create(watch_id=7))
        self.stream.cancel(7)
        self.stream.create(create(watch_id=7))
        self.assertEqual([response.watch_id for response in self.client.read()], [7, 7, 7])

    def test_durations_are_counted(self) -> None:
        """Each response counts in one of etcd's histograms, also if it was sent late."""
        self.world.write((b"k", b"0"))
        self.stream.create(create(start_revision=1))
        self.world.settle()
        self.world.write((b"k", b"1"), (b"l", b"2"))
        self.stream.progress()
        self.stream.cancel(0)
        counts = {
            sample.name: sample.value
            for metric in self.world.hub.metrics.collect()
            for sample in metric.samples
            if sample.name.endswith("_count")
        }
        prefix = "etcd_debugging_server_watch_send_loop"
        self.assertEqual(
            counts,
            {
                f"{prefix}_watch_stream_duration_seconds_count": 2,
                f"{prefix}_watch_stream_duration_per_event_seconds_count": 2,
                f"{prefix}_control_stream_duration_seconds_count": 2,
                f"{prefix}_progress_duration_seconds_count": 1,
            },
        )

    def test_close_frees_everything(self) -> None:
        """Closing the stream removes its watches, and the store stops reporting changes."""
        self.stream.create(create(progress_notify=True))
        self.stream.create(create(start_revision=100))
        self.world.write((b"k", b"1"))
        self.client.room = False
        self.world.write((b"k", b"2"))
        self.stream.close()
        self.stream.close()
        hub = self.world.hub
        self.assertEqual((hub.watchers, hub.streams, hub.behind), (0, 0, 0))
        self.assertIsNone(self.world.store.subscriber)
        self.world.settle()
        self.assertEqual(self.world.clock.getDelayedCalls(), [])

    def test_compacted_start(self) -> None:
        """A start below the compact revision is confirmed, and then cancelled with that revision and no reason."""
        for number in range(5):
            self.world.write((b"k", b"%d" % number))
        self.world.compact(4)
        self.stream.create(create(start_revision=3))
        self.stream.create(create(start_revision=4))
        self.world.settle()
        created, _, ended, events = self.client.read()
        self.assertTrue(created.created)
        self.assertEqual((ended.watch_id, ended.canceled, ended.compact_revision), (0, True, 4))
        self.assertEqual((ended.header.revision, ended.cancel_reason), (0, ""))
        self.assertEqual([event.kv.mod_revision for event in events.events], [4, 5, 6])
        self.assertEqual(self.world.hub.watchers, 1)
        self.stream.cancel(0)  # as in etcd the id is still there to be cancelled
        self.assertTrue(self.only().canceled)

    def test_negative_start(self) -> None:
        """A negative start revision is refused as compacted, with id -1, even without a compaction."""
        self.stream.create(create(start_revision=-1, watch_id=7))
        refused = self.only()
        self.assertEqual((refused.watch_id, refused.created, refused.canceled), (-1, True, True))
        self.assertEqual(refused.cancel_reason, "etcdserver: mvcc: required revision has been compacted")
        self.assertEqual((refused.header.revision, refused.compact_revision), (1, 0))
        self.assertEqual(self.world.hub.watchers, 0)

    def test_future_start(self) -> None:
        """A watch from a future revision receives no earlier events (etcd issue 20221)."""
        self.stream.create(create(start_revision=4))
        self.client.read()
        self.stream.progress()
        self.world.write((b"k", b"2"))
        self.world.write((b"k", b"3"))
        self.assertEqual(self.client.read(), [])  # a notice now would have its client resume too early
        self.world.write((b"k", b"4"))
        events, notice = self.client.read()
        self.assertEqual([event.kv.value for event in events.events], [b"4"])
        self.assertEqual((notice.watch_id, notice.header.revision), (-1, 4))

    def test_filters(self) -> None:
        """Filtered events are left out; if none remains, nothing is sent."""
        self.stream.create(create(filters=[NOPUT]))
        self.stream.create(create(filters=[NODELETE]))
        self.stream.create(create(filters=[NOPUT, NODELETE]))
        self.client.read()
        self.world.write((b"k", b"1"))
        self.assertEqual([response.watch_id for response in self.client.read()], [1])
        self.world.write((b"k", None))
        (response,) = self.client.read()
        self.assertEqual(response.watch_id, 0)
        kv = response.events[0].kv
        self.assertEqual((kv, response.events[0].type), (KeyValue(key=b"k", mod_revision=3), Event.DELETE))

    def test_previous_pairs(self) -> None:
        """prev_kv is the pair before the change; missing for new keys, and if its revision is compacted."""
        self.stream.create(create(prev_kv=True))
        for value in (b"1", b"2", None, b"3"):
            self.world.write((b"k", value))
        events = events_of(self.client.read())
        previous = [event.prev_kv.value if event.HasField("prev_kv") else None for event in events]
        self.assertEqual(previous, [None, b"1", b"2", None])

    def test_previous_pairs_and_compaction(self) -> None:
        """prev_kv of a past event is missing if it was compacted, both from memory and from the database."""
        for recent in (10_000, 1):
            world = WatchWorld(recent)
            client, stream = world.open()
            stream.create(create(b"other"))
            for value in (b"1", b"2", None, b"3"):
                world.write((b"k", value))
            world.compact(3)
            stream.create(create(prev_kv=True, start_revision=3))
            world.settle()
            events = events_of(client.read(), 1)
            previous = [event.prev_kv.value if event.HasField("prev_kv") else None for event in events]
            self.assertEqual(previous, [None, b"2", None])

    def test_a_transaction_is_one_response(self) -> None:
        """All changes of a revision are in one response, in order."""
        self.stream.create(create(b"a", range_end=b"z"))
        self.client.read()
        self.world.write((b"k", b"1"), (b"b", b"2"))
        self.world.write((b"k", None), (b"c", b"3"))
        found = [[event.kv.key for event in response.events] for response in self.client.read()]
        self.assertEqual(found, [[b"k", b"b"], [b"k", b"c"]])


class FragmentTests(SynchronousTestCase):
    """Splitting large responses."""

    def test_fragments(self) -> None:
        """If the client asks for it, large responses are split, and all parts but the last are marked."""
        world = WatchWorld(fragment_bytes=1_000)
        client, stream = world.open()
        stream.create(create(b"a", range_end=b"z", fragment=True))
        stream.create(create(b"a", range_end=b"z"))
        client.read()
        world.write(*((b"k%d" % number, bytes(300)) for number in range(7)))
        responses = client.read()
        parts = [response for response in responses if response.watch_id == 0]
        self.assertEqual([len(part.events) for part in parts], [3, 3, 1])
        self.assertEqual([part.fragment for part in parts], [True, True, False])
        self.assertEqual([event.kv.key for event in events_of(parts)], [b"k%d" % number for number in range(7)])
        (whole,) = [response for response in responses if response.watch_id == 1]
        self.assertEqual((len(whole.events), whole.fragment), (7, False))

    def test_one_event_is_never_split(self) -> None:
        """An event larger than the limit is sent on its own."""
        world = WatchWorld(fragment_bytes=1_000)
        client, stream = world.open()
        stream.create(create(b"a", range_end=b"z", fragment=True))
        client.read()
        world.write((b"a", bytes(3_000)), (b"b", b""), (b"c", bytes(3_000)))
        self.assertEqual(
            [(len(part.events), part.fragment) for part in client.read()], [(1, True), (1, True), (1, False)]
        )
        world.write((b"a", bytes(3_000)))
        self.assertEqual([(len(part.events), part.fragment) for part in client.read()], [(1, False)])

    def test_much_history_comes_in_several_responses_of_whole_revisions(self) -> None:
        """A long history is sent in several responses, but a revision is never divided."""
        world = WatchWorld()
        for number in range(12):
            world.write((b"k%d" % number, bytes(RESPONSE_BYTES // 3)), (b"l%d" % number, b""))
        client, stream = world.open()
        stream.create(create(b"a", range_end=b"z", start_revision=1))
        world.settle()
        responses = client.read()[1:]
        self.assertEqual(len(responses), 4)
        self.assertEqual([len(response.events) for response in responses], [6, 6, 6, 6])


class ProgressTests(SynchronousTestCase):
    """Progress notices."""

    def test_request_on_a_synced_stream(self) -> None:
        """A requested notice is sent at once, with id -1 and the current revision."""
        world = WatchWorld()
        client, stream = world.open()
        world.write((b"k", b"1"))
        stream.create(create())
        client.read()
        world.write((b"k", b"2"), dispatch=False)
        stream.progress()
        events, notice = client.read()
        self.assertEqual((len(events.events), notice.watch_id, notice.header.revision), (1, -1, 3))

    def test_request_without_watches(self) -> None:
        """Without watches there is no response, neither now nor after creating or cancelling one."""
        world = WatchWorld()
        client, stream = world.open()
        stream.progress()
        stream.create(create())
        self.assertEqual([response.created for response in client.read()], [True])
        stream.cancel(0)
        stream.progress()
        self.assertEqual([response.canceled for response in client.read()], [True])
        stream.create(create(start_revision=9))
        stream.progress()
        stream.cancel(1)
        self.assertEqual([response.watch_id for response in client.read()], [1, 1])

    def test_request_before_the_start_of_a_watch(self) -> None:
        """A watch that starts at the next revision gets no notice for the current one."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create(start_revision=world.store.revision + 1))
        stream.progress()
        self.assertEqual([response.created for response in client.read()], [True])
        world.write((b"k", b"1"))
        self.assertEqual([response.watch_id for response in client.read()], [0, -1])

    def test_never_overtakes_events(self) -> None:
        """A notice is sent after all earlier events, even if the client reads slowly (etcd issue 15220)."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create())
        client.read()
        client.room = False
        world.write((b"k", b"1"))
        stream.progress()
        stream.progress()
        world.settle()
        self.assertEqual(client.read(), [])
        world.write((b"k", b"2"))
        client.room = True
        stream.unpark()
        world.settle()
        events, *notices = client.read()
        self.assertEqual([event.kv.value for event in events.events], [b"1", b"2"])
        self.assertEqual([(notice.watch_id, notice.header.revision) for notice in notices], [(-1, 3), (-1, 3)])

    def test_waits_for_history(self) -> None:
        """A notice waits until the history is read; a cancelled watch no longer delays it."""
        world = WatchWorld()
        world.write((b"k", b"1"))
        world.hold_queries = True
        client, stream = world.open()
        stream.create(create(start_revision=1))
        stream.progress()
        world.settle()
        self.assertEqual([response.created for response in client.read()], [True])
        world.answer_queries()
        events, notice = client.read()
        self.assertEqual((len(events.events), notice.watch_id), (1, -1))
        stream.create(create(start_revision=1))
        stream.progress()
        world.settle()
        stream.cancel(1)
        self.assertEqual([response.watch_id for response in client.read()], [1, 1, -1])

    def test_periodic(self) -> None:
        """Periodic notices are sent if asked for, but not after an event and not while behind."""
        world = WatchWorld()
        client, stream = world.open()
        stream.create(create(progress_notify=True))
        stream.create(create())
        stream.create(create(progress_notify=True, start_revision=50))
        client.read()
        world.write((b"k", b"1"))
        client.read()
        world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        self.assertEqual(client.read(), [])
        world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        (notice,) = client.read()
        self.assertEqual((notice.watch_id, notice.header.revision, len(notice.events)), (0, 2, 0))
        client.room = False
        world.write((b"k", b"2"))
        world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        self.assertEqual(client.read(), [])
        stream.cancel(0)
        stream.cancel(2)
        world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
        self.assertEqual(world.clock.getDelayedCalls(), [])
