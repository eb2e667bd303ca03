"""Watches compared with a model of all changes."""

from collections.abc import Callable
from functools import partial
from math import inf
from random import Random
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.members.watchworld import NODELETE, NOPUT, PastChange, WatchWorld, create
from tests.support.selection import slow
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchResponse
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.watch import history, hub, outbox
from twistedkv.server.watch.hub import PROGRESS_INTERVAL_S
from twistedkv.state.watch import events as encoding
from twistedkv.state.watch import recent as recent_changes
from twistedkv.storage.mvcc.store import KeyChange

KEYS = [b"a", b"aa", b"ab", b"b", b"b\xff", b"c"]
RANGES = [(b"a", b""), (b"a", b"b"), (b"aa", b"ab"), (b"b", b"\0"), (b"\0", b"\0"), (b"a", b"b\xff"), (b"aa", b"c")]

SEEDS = 40

Action = Callable[[], None]

steps = st.lists(
    st.one_of(
        st.tuples(
            st.just("write"),
            st.lists(
                st.tuples(st.sampled_from(KEYS), st.one_of(st.none(), st.integers(0, 400))), min_size=1, max_size=3
            ),
            st.booleans(),
        ),
        st.tuples(st.just("compact"), st.integers(0, 6)),
        st.tuples(st.just("evict")),
        st.tuples(
            st.just("create"),
            st.integers(0, 2),
            st.sampled_from(RANGES),
            st.integers(-8, 4),
            st.sampled_from([(), (NOPUT,), (NODELETE,)]),
            st.booleans(),
            st.booleans(),
        ),
        st.tuples(st.just("cancel"), st.integers(0, 2), st.integers(1, 4)),
        st.tuples(st.just("room"), st.integers(0, 2), st.sampled_from([0, 1, 2, 1 << 30])),
        st.tuples(st.just("progress"), st.integers(0, 2)),
        st.tuples(
            st.just("observe"),
            st.integers(0, 2),
            st.sampled_from(RANGES),
            st.integers(-3, 0),
            st.sampled_from(["observe", "create", "cancel", "progress", "revoke", "close"]),
        ),
        st.tuples(st.just("revoke"), st.integers(0, 2), st.sampled_from(RANGES)),
        st.tuples(st.just("thin"), st.integers(0, 2)),
        st.tuples(st.just("turns"), st.integers(1, 12)),
        st.tuples(st.just("settle")),
        st.tuples(st.just("close"), st.integers(0, 2)),
        st.tuples(st.just("notices")),
        st.tuples(st.just("database"), st.booleans()),
        st.tuples(
            st.just("snapshot"),
            st.lists(st.tuples(st.sampled_from(KEYS), st.one_of(st.none(), st.integers(0, 400))), max_size=6),
            st.one_of(st.none(), st.integers(0, 6)),
            st.booleans(),
            st.booleans(),
        ),
    ),
    min_size=15,
    max_size=60,
)


def _steps_with_moves(random: Random) -> list[tuple[Any, ...]]:
    """A few steps. Watches come and go so often that their clients move, and few turns pass, so that feeds lag."""
    number, keys = random.randrange(3), random.choice(RANGES)
    changes = [(key, random.choice([None, 0, 200])) for key in random.sample(KEYS, random.randint(1, 5))]
    creation = ("create", number, keys, random.choice([0, 0, 0, -3, 2]), (), random.random() < 0.2, False)
    weights: list[tuple[int, list[tuple[Any, ...]]]] = [
        (12, [("write", changes, True)]),
        (8, [creation] * random.randint(1, 3)),
        (6, [("thin", number)]),
        (4, [("progress", number)]),
        (2, [("revoke", number, keys)]),
        (2, [("room", number, random.choice([0, 1, 1 << 30, 1 << 30]))]),
        (2, [("observe", number, keys, 0, random.choice(["create", "cancel", "close"]))]),
        (2, [("notices",)]),
        (2, [("settle",)]),
        (1, [("evict",)]),
        (1, [("compact", 3)]),
        (1, [("snapshot", changes, None, False, False)]),
    ]
    (chosen,) = random.choices([each for _, each in weights], [weight for weight, _ in weights])
    return [*chosen, ("turns", random.choice([1, 1, 3, 20]))]


class Expectation:
    """The events that one watch should receive."""

    def __init__(self, test: SynchronousTestCase, world: WatchWorld, request: WatchCreateRequest, start: int) -> None:
        self.test = test
        self.world = world
        self.request = request
        self.next = start
        self.reached = request.start_revision or start - 1  # a notice with a lower revision would repeat events
        self.parts: list[Event] = []  # of a response whose last fragment is still to come
        self.created = self.ended = False
        self.allowed_until = inf  # the revision at which the permission was revoked

    def wanted(self) -> list[PastChange]:
        """The events still to come."""
        request = self.request
        return [
            change
            for change in self.world.past
            if change.revision >= self.next
            and _within(change.key, request.key, request.range_end)
            and (NODELETE if change.deleted else NOPUT) not in request.filters
        ]

    def take(self, response: WatchResponse) -> None:
        """Check one response."""
        test = self.test
        if response.created:
            self.created = True
            return
        test.assertTrue(self.created)
        if response.canceled and not response.compact_revision:  # one that a compaction ended can be cancelled, too
            self.ended = True
            return
        test.assertFalse(self.ended)
        if response.canceled:
            self.ended = True
            test.assertLess(self.next, response.compact_revision)
            test.assertLessEqual(response.compact_revision, self.world.store.compacted)
            return
        if not response.events:
            self.notice(response.header.revision)
            return
        test.assertLessEqual(response.events[-1].kv.mod_revision, self.allowed_until)
        self.parts.extend(response.events)
        if response.fragment:
            return
        events, self.parts = self.parts, []
        wanted = self.wanted()
        test.assertLessEqual(len(events), len(wanted))
        for event, change in zip(events, wanted, strict=False):
            test.assertEqual((event.kv, event.type == Event.DELETE), (change.pair, change.deleted))
            if not self.request.prev_kv or change.previous is None:
                test.assertFalse(event.HasField("prev_kv"))
            elif event.HasField("prev_kv"):
                test.assertEqual(event.prev_kv, change.previous)
            else:  # that revision was compacted
                test.assertLess(change.revision - 1, self.world.store.compacted)
        self.next = wanted[len(events) - 1].revision + 1
        test.assertEqual(len(events), len(wanted) - len(self.wanted()))  # the last revision came whole
        self.reached = self.next - 1

    def notice(self, revision: int) -> None:
        """Check a progress notice: the client may resume after its revision."""
        self.test.assertEqual([change for change in self.wanted() if change.revision <= revision], [])
        self.test.assertGreaterEqual(revision, self.reached)
        self.test.assertEqual(self.parts, [])


class Observer:
    """Observes a range until its first change. Then it calls ``action``, which may change what clients watch."""

    def __init__(
        self,
        test: SynchronousTestCase,
        world: WatchWorld,
        keys: tuple[bytes, bytes],
        start: int,
        action: Action,
        client: str,
    ) -> None:
        self.test = test
        self.world = world
        self.keys = keys
        self.start = start
        self.action = action
        self.told = False
        self.observation = world.hub.observe(*keys, start, self.on_change, client)

    def first_change(self) -> int:
        """The revision that should be reported; 0 if there was none yet."""
        return next((e.revision for e in self.world.past if e.revision >= self.start and _within(e.key, *self.keys)), 0)

    def on_change(self, revision: int, changes: list[KeyChange]) -> None:
        """Check the revision. An empty list of changes means that it was compacted."""
        self.test.assertFalse(self.told)
        self.told = True
        self.observation.cancel()
        if changes:
            self.test.assertEqual(revision, self.first_change())
        else:
            self.test.assertLess(self.start, revision)
        self.action()


def _within(key: bytes, start: bytes, end: bytes) -> bool:
    return key == start if not end else start <= key and (end == b"\0" or key < end)


class ModelTests(SynchronousTestCase):
    """Random changes, compactions, evictions, slow clients, snapshots, and moves between feeds."""

    def setUp(self) -> None:
        """Lower the limits, so that a few small changes reach them."""
        for module, name, value in (
            (encoding, "RESPONSE_BYTES", 600),
            (encoding, "RESPONSE_REVISIONS", 3),
            (encoding, "SHARED_BYTES", 500),
            (outbox, "SHARED_BYTES", 500),
            (outbox, "HELD_BYTES", 900),
            (hub, "MAX_SHARED_WATCHES", 2),
            (hub, "MAX_SEPARATE_FEEDS", 1),
            (hub, "_OBSERVATION_WATCHES", 1),
            (history, "BATCH_BYTES", 2_000),
            (recent_changes, "BATCH_BYTES", 2_000),
        ):
            self.patch(module, name, value)

    @slow
    @examples(40)
    @given(steps, st.sampled_from([1, 3, 10_000]), st.sampled_from([None, SliceSize(1, 100), SliceSize(4, 900)]))
    @example(  # the stream is closed while it creates a watch
        [
            ("observe", 0, (b"a", b""), 0, "close"),
            ("write", [(b"a", 0)], False),
            ("create", 0, (b"a", b""), 0, (), False, False),
        ],
        1,
        None,
    )
    def test_every_watch_sees_every_event_once_and_in_order(
        self, script: list[Any], recent: int, size: SliceSize | None
    ) -> None:
        """Whatever is written, compacted and evicted, and whenever clients read or the state of another member comes
        by a snapshot: no event is missed, repeated or torn from its revision, and a progress notice is true."""
        self.follow(script, recent, size, "abb")

    @slow
    def test_clients_move_between_feeds(self) -> None:
        """The same holds while clients keep moving between the shared feed, their own and that of further clients,
        mostly in the middle of a batch. And no watch gets a change from after the loss of its permission."""
        for seed in range(SEEDS):
            random = Random(seed)
            script = [step for _ in range(40) for step in _steps_with_moves(random)]
            size = random.choice([SliceSize(1, 100), SliceSize(2, 900), SliceSize(4, 900)])
            try:
                self.follow(script, random.choice([1, 3, 10_000]), size, random.choice(["abc", "abb"]))
            except Exception as error:
                raise AssertionError(f"seed {seed}") from error

    def follow(self, script: list[Any], recent: int, size: SliceSize | None, clients: str) -> None:
        """Take the steps on three streams, whose clients are the letters of ``clients``, and check all responses."""
        world = WatchWorld(recent, fragment_bytes=700, slice_size=size, pending_bytes=1_500)
        streams = [world.open(client) for client in clients]
        expected: list[dict[int, Expectation]] = [{}, {}, {}]
        observers: list[Observer] = []
        asked: list[list[int]] = [[], [], []]  # the revisions at which unanswered progress requests were made

        def look(number: int) -> None:
            for response in streams[number][0].read():
                if response.watch_id == -1:
                    self.assertGreaterEqual(response.header.revision, asked[number].pop(0))
                    for watch in expected[number].values():
                        if watch.created and not watch.ended:
                            watch.notice(response.header.revision)
                else:
                    expected[number][response.watch_id].take(response)
            if streams[number][0].writable:
                streams[number][1].unpark()

        def watch(number: int, request: WatchCreateRequest) -> None:
            request.watch_id = watch_id = len(expected[number]) + 1
            start = request.start_revision or world.store.revision + 1
            expected[number][watch_id] = Expectation(self, world, request, start)
            streams[number][1].create(request)

        def progress(number: int) -> None:
            asked[number].append(world.store.revision)
            streams[number][1].progress()

        def close(number: int) -> None:
            """Close a stream, and open another in its place."""
            streams[number][1].close()
            streams[number] = world.open(clients[number])
            expected[number], asked[number] = {}, []

        def observe(number: int, keys: tuple[bytes, bytes], start: int, action: Action) -> None:
            observers.append(Observer(self, world, keys, start, action, clients[number]))

        def revoke(number: int, key: bytes) -> None:
            streams[number][0].denied.add(key)
            for each in expected[number].values():
                if each.request.key == key:
                    each.allowed_until = min(each.allowed_until, world.store.revision)
            world.hub.check_permissions()

        def react(number: int, key: bytes, range_end: bytes, action: str) -> None:
            match action:
                case "observe":
                    observe(number, (key, range_end), world.store.revision + 1, lambda: None)
                case "create":
                    watch(number, create(key, range_end=range_end))
                case "cancel":
                    streams[number][1].cancel(1)
                case "progress":
                    progress(number)
                case "revoke":
                    revoke(number, key)
                case "close":
                    close(number)

        for step in script:
            match step:
                case ("write", operations, dispatch):
                    unique = dict(operations)
                    world.write(
                        *((key, None if length is None else bytes(length)) for key, length in unique.items()),
                        dispatch=dispatch,
                    )
                case ("compact", back):
                    revision = world.store.revision - back
                    if revision > max(world.store.compacted, 0):
                        world.compact(revision)
                case ("evict",):
                    world.flush()
                    world.evict()
                case ("create", number, (key, end), offset, filters, prev_kv, fragment):
                    start = 0 if offset == 0 else max(1, world.store.revision + offset)
                    request = create(
                        key, range_end=end, start_revision=start, filters=filters, prev_kv=prev_kv, fragment=fragment
                    )
                    request.progress_notify = True
                    watch(number, request)
                case ("cancel", number, watch_id):
                    look(number)
                    streams[number][1].cancel(watch_id)
                    look(number)
                case ("revoke", number, (key, _)):
                    revoke(number, key)
                case ("thin", number):
                    for watch_id in list(expected[number])[:-1]:
                        streams[number][1].cancel(watch_id)
                case ("room", number, room):
                    streams[number][0].most_unread = room
                case ("progress", number):
                    progress(number)
                case ("snapshot", changes, back, read_before, answer_between):
                    store, backend = world.leader()
                    for key, length in changes:
                        world.change(store, (key, None if length is None else bytes(length)))
                    if back is not None and store.revision - back > max(store.compacted, 0):
                        world.compact_of(store, backend, store.revision - back)
                    backend.write(store.take_batch())
                    if read_before:
                        world.run_queries()
                    world.replace_database(backend)
                    if answer_between:
                        world.answer_queries()
                        world.settle()
                    world.restore()
                case ("observe", number, (key, end), offset, action):
                    start = max(1, world.store.revision + 1 + offset)
                    if start >= world.store.compacted:
                        observe(number, (key, end), start, partial(react, number, key, end, action))
                case ("turns", count):
                    for _ in range(count):
                        world.turn()
                case ("settle",):
                    world.settle()
                case ("close", number):
                    close(number)
                case ("notices",):
                    world.clock.advance(PROGRESS_INTERVAL_S * 1.1)
                case ("database", answers):
                    world.hold_queries = not answers
                    if world.queries:
                        world.answer_query()
            for number in range(3):
                look(number)
        world.hub.dispatch()
        world.hold_queries = False
        world.answer_queries()
        for client, stream in streams:
            client.most_unread = 1 << 30
            stream.unpark()
        world.settle()
        for number in range(3):
            look(number)
        for watches in expected:
            for watch in watches.values():
                self.assertTrue(watch.ended or not watch.wanted(), watch.request)
                self.assertTrue(watch.ended or watch.allowed_until == inf, watch.request)
        for observer in observers:
            self.assertTrue(observer.told or not observer.first_change())
            observer.observation.cancel()
        self.assertEqual(world.hub.behind, 0)
        for _, stream in streams:
            stream.close()
        world.settle()
        self.assertIsNone(world.store.subscriber)
        self.assertEqual(world.clock.getDelayedCalls(), [])
