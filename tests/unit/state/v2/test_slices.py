"""Work on the v2 store that is done in slices: listings, large removals, and events for many watchers."""

import contextlib
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.v2.treecase import NOON_NS
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.scheduling.slices import SLICE, SliceSize, at_once
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.members import Membership
from twistedkv.state.lease import Lessor
from twistedkv.state.v2 import records, text
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.large import apply_in_slices, is_large
from twistedkv.state.v2.nodes import V2Node, nested
from twistedkv.state.v2.records import record_changes, record_if_many
from twistedkv.state.v2.requests import ValueSet, apply_request
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

TINY = SliceSize(2, 100)
DELETE = Request(Method="DELETE", Path=b"/1/d", Recursive=True)
SYNC = Request(Method="SYNC", Time=NOON_NS + 5)


def filled() -> V2Store:
    """A directory ``/1/d`` with ten nodes below it, and six files beside it. Files and the directory expire."""
    tree = V2Store(V2Hub())
    tree.set("/1/d", True, "", NOON_NS + 3)
    for number, path in enumerate(["5", "1", "_h", "e/y", "e/x", "e/f/z", "3", "4"]):
        tree.set(f"/1/d/{path}", False, "v", NOON_NS + number)
    for number in range(6):
        tree.set(f"/1/d{number}", False, "v", NOON_NS + 2 * number)
    return tree


def change_at_random(tree: V2Store, dice: Random) -> None:
    path = dice.choice([node.path for node in tree.nodes()]) + dice.choice(["", "", "/0", "/n/m"])
    with contextlib.suppress(V2Error):
        match dice.randrange(7):
            case 0 | 1 | 2:
                tree.set(path, dice.random() < 0.3, "new")
            case 3:
                tree.update(path, "", NOON_NS + 99)
            case 4 | 5:
                tree.delete(path, recursive=True)
            case _:
                tree.expire(NOON_NS + dice.randrange(6))


class Listener:
    """Records the indexes of its events."""

    def __init__(self, tree: V2Store, path: str, *, stream: bool = True, since: int = 0) -> None:
        self.indexes: list[int] = []
        self.watcher = tree.hub.watch(path, True, stream, since, tree.index, self)

    def happened(self, event: V2Event) -> None:
        self.indexes.append(event.index)

    def lost(self) -> None:
        raise AssertionError("lost")


class ListingTests(SynchronousTestCase):
    """Listings beside writes."""

    def test_a_listing_shows_one_index(self) -> None:
        """Whatever changes between their slices, two overlapping listings show the tree of their start."""
        for seed in range(60):
            dice, tree, reading = Random(seed), filled(), []
            for path in ("/1/d", "/1"):
                options = [dice.random() < 0.7 for _ in range(3)]
                listing = tree.open_listing(tree.find(path, False))
                reading.append((listing, listing.slices(*options, TINY), [], tree.get(path, *options).node))
                change_at_random(tree, dice)
            while reading:
                listing, slices, found, expected = each = dice.choice(reading)
                try:
                    found += next(slices) or ()
                except StopIteration:
                    self.assertEqual(nested(found), expected, seed)
                    listing.close()
                    reading.remove(each)
                change_at_random(tree, dice)
            self.assertEqual(tree._listings, set())

    def test_slices_are_limited(self) -> None:
        """A slice has a limited number of nodes and of bytes, and sorting takes slices, too."""
        tree = filled()
        listing = tree.open_listing(tree.root)
        slices = list(listing.slices(True, True, True, TINY))
        self.assertEqual((max(len(each or ()) for each in slices), slices.count(None) > 5), (2, True))
        self.assertEqual({len(each) for each in listing.slices(True, False, True, SliceSize(99, 1))}, {1})

    def test_tiny_directories(self) -> None:
        """A few short files are listed at once, with the same result."""
        tree = filled()
        directory = tree.find("/1/d", False)
        self.assertIsNone(directory.list_if_tiny(True, True, SLICE))
        tree.delete("/1/d/e", recursive=True)
        for options in ((True, False), (False, True)):
            self.assertEqual(nested(directory.list_if_tiny(*options, SLICE)), tree.get("/1/d", True, *options).node)
        for size in (SLICE._replace(items=100), SLICE._replace(bytes=10)):
            self.assertIsNone(directory.list_if_tiny(True, True, size))

    def test_estimated_size_of_a_listing(self) -> None:
        """A sample stands for all files of a directory. The files below count only if the listing is recursive."""
        files = {str(number): V2Node(f"/d/{number}", "v" * 10_000, None, 1, 1, 0) for number in range(500)}
        directory = V2Node("/d", "", files, 1, 1, 0)
        root = V2Node("/", "", {"d": directory}, 1, 1, 0)
        size = SLICE._replace(items=50)
        self.assertApproximates(directory.listing_bytes(False, size), 5_000_000, 250_000)
        self.assertApproximates(root.listing_bytes(True, size), 5_000_000, 250_000)
        self.assertLess(root.listing_bytes(False, size), 1_000)

    def test_a_snapshot_does_not_disturb_a_listing(self) -> None:
        """The replaced nodes are freed in slices, and a listing still shows them."""
        tree, later = filled(), V2Store(V2Hub())
        expected, listing = tree.get("/1", True).node, tree.open_listing(tree.find("/1", True))
        tree.restore(later)
        self.assertEqual(len(list(later.discard(TINY))), 10)
        self.assertEqual(nested(each for found in listing.slices(True, False, False, TINY) for each in found), expected)
        listing.close()


class LargeRemovalTests(SynchronousTestCase):
    """Recursive deletes and expiries."""

    def test_which_requests_are_large(self) -> None:
        """Only requests that remove more nodes than a slice has; never one that is refused."""
        tree = filled()
        self.assertEqual([is_large(DELETE, tree, SliceSize(items, 100)) for items in (10, 11)], [True, False])
        for request, large in (
            (SYNC, True),
            (Request(Method="SYNC", Time=NOON_NS), False),
            (Request(Method="DELETE", Path=b"/1//d/", Recursive=True), True),
            (Request(Method="DELETE", Path=b"/1/d", Dir=True), False),
            (Request(Method="DELETE", Path=b"/1/d", Recursive=True, PrevIndex=1), False),
            (Request(Method="DELETE", Path=b"/1", Recursive=True), False),
            (Request(Method="DELETE", Path=b"/1/none", Recursive=True), False),
            (ValueSet("/1/d", ""), False),
        ):
            self.assertEqual(is_large(request, tree, TINY), large, request)

    def test_limiting_an_expiry(self) -> None:
        """The limited time expires as many nodes as the limit, unless fewer are due."""
        tree = filled()
        self.assertEqual([tree.limit_expiry(limit, SYNC.Time) - NOON_NS for limit in (3, 14, 99)], [1, 5, 5])
        self.assertEqual(tree.expire(NOON_NS + 1), 3)

    def test_the_result_is_that_of_one_step(self) -> None:
        """Tree, history, counters, events and records are the same. No batch has a part of the entry."""
        for request in (DELETE, SYNC):
            whole, sliced, store, expected = filled(), filled(), Store(KeyIndex(0)), Store(KeyIndex(0))
            listeners = [[Listener(tree, path) for path in ("/1", "/1/d", "/1/d/e/x")] for tree in (whole, sliced)]
            sliced.hub.limit(TINY)
            record_changes(whole, expected.record)
            before = dict(expected.batch.records)
            apply_request(request, whole)
            record_changes(whole, expected.record)
            sizes = [len(sliced._nodes)]
            for _ in apply_in_slices(request, sliced, store, TINY):
                record_changes(sliced, store.record)
                self.assertEqual(store.batch.records, before)
                sizes.append(len(sliced._nodes))
            at_once(sliced.hub.deliver_postponed())
            sizes.append(len(sliced._nodes))
            self.assertEqual(max(map(int.__sub__, sizes, sizes[1:])), TINY.items)
            self.assertEqual((text.encode(sliced), store.batch.records), (text.encode(whole), expected.batch.records))
            self.assertEqual(sliced.first_end_ns, whole.first_end_ns)
            self.assertEqual(*([each.indexes for each in group] for group in listeners))

    def test_later_entries_join_the_batch(self) -> None:
        """A node that is created again before the batch is taken has one record, the new one."""
        tree, store = filled(), Store(KeyIndex(0))
        at_once(Applier(store, Lessor(), Alarms(), Membership(), v2=tree).apply_large_v2(DELETE))
        tree.set("/1/d/5", False, "again")
        record_changes(tree, store.record)
        found = store.take_batch().records
        kept = {key: value for (bucket, key), value in found.items() if bucket is Bucket.DIRECTORY and value}
        self.assertEqual(kept, {key: value for bucket, key, value in records.records_of(tree) if key.startswith(b"/")})
        self.assertEqual(len(found), len(set(found)))
        self.assertIsNone(found.pop((Bucket.DIRECTORY, b"/1/d/1")))
        self.assertNotIn((Bucket.DIRECTORY, b"/1/d/1"), found)
        del found
        self.assertEqual(sum(map(len, store.trash)), 8)  # of eleven; two were created again, and one was taken out

    def test_readers_see_all_of_a_directory_gone(self) -> None:
        """From the first slice on no node of it is found, and a stream that starts then gets the event once."""
        tree = filled()
        paths, index = [node.path for node in tree.nodes() if f"{node.path}/".startswith("/1/d/")], tree.index
        streams = []
        for _ in apply_in_slices(DELETE, tree, Store(KeyIndex(0)), TINY):
            for path in paths:
                error = self.assertRaises(V2Error, tree.get, path)
                self.assertEqual((error.cause, error.index), ("/1/d", index + 1))
            self.assertEqual(len(tree.get("/1", True).node.nodes), 6)
            self.assertEqual(tree.get("/1/d0").node.value, "v")
            streams.append(Listener(tree, "/1/d/5", since=index + 1))
        self.assertEqual([each.indexes for each in streams], [[index + 1]] * 5)
        tree.set("/1/d/5", False, "again")
        self.assertEqual(tree.get("/1/d/5").node.value, "again")

    def test_a_snapshot_interrupts_a_delete(self) -> None:
        """Nothing of the delete is recorded, and the watchers of all its nodes still learn of it once."""
        tree, later, store = filled(), filled(), Store(KeyIndex(0))
        listeners = [Listener(tree, path) for path in ("/1/d/5", "/1/d/4", "/1/d/none", "/1/d0")]
        steps = apply_in_slices(DELETE, tree, store, TINY)
        next(steps)
        steps.close()
        self.assertEqual(records.count_changes(tree), 0)
        apply_request(DELETE, later)
        tree.restore(later)
        tree.hub.restored(later.hub.history)
        self.assertEqual([each.indexes for each in listeners], [[tree.index], [tree.index], [], []])
        self.assertGreater(records.count_changes(tree), 0)

    def test_changes_do_not_pile_up(self) -> None:
        """Many nodes, or many bytes, are encoded before the batch is taken."""
        tree, store = filled(), Store(KeyIndex(0))
        record_if_many(tree, store.record)
        self.assertFalse(store.batch)
        self.patch(records, "MAX_CHANGED_NODES", 16)
        record_if_many(tree, store.record)
        self.assertEqual((tree.changed, len(store.batch.records)), (set(), 17))
        self.patch(records, "MAX_CHANGED_BYTES", 1000)
        record_if_many(tree, store.record)
        self.assertEqual(
            {bucket for bucket, _ in store.batch.records}, {Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS, Bucket.META}
        )

    def test_a_long_text_is_made_of_parts(self) -> None:
        """The tree's text is whole if it is longer than a slice."""
        tree = filled()
        tree.set("/1/d/3", False, "x" * SLICE.bytes)
        self.assertEqual(text.decode(text.encode(tree)).store.get("/", True, True).node, tree.get("/", True, True).node)


class ManyWatchersTests(SynchronousTestCase):
    """A hub that notifies two watchers in a slice."""

    def setUp(self) -> None:
        self.tree = V2Store(V2Hub())
        self.hub = self.tree.hub
        self.hub.limit(SliceSize(8, 10_000))
        self.listeners = [Listener(self.tree, "/1", stream=number < 4) for number in range(7)]

    def counts(self) -> list[int]:
        """The number of deliveries so far, and after each slice."""

        def count() -> int:
            return sum(len(each.indexes) for each in self.listeners)

        return [count(), *(count() for _ in self.hub.deliver_postponed()), count()]

    def test_events_arrive_in_slices_and_in_order(self) -> None:
        """A long poll gets only the first event, and a watcher that has left gets nothing."""
        self.tree.set("/1/a", False, "v")
        self.tree.set("/1/b", False, "v")
        self.hub.remove(self.listeners[3].watcher)
        self.assertEqual(self.counts(), [2, 4, 6, 8, 9])
        self.assertEqual([each.indexes for each in self.listeners], [[1, 2]] * 3 + [[]] + [[1]] * 3)

    def test_a_large_value_fills_a_slice(self) -> None:
        """Slices are limited by bytes, too."""
        self.tree.set("/1/a", False, "v" * 10_000)
        self.assertEqual(self.counts(), [1, 2, 3, 4, 5, 6, 7, 7])

    def test_a_stream_that_catches_up_gets_no_event_twice(self) -> None:
        """What a stream has read from the history is not delivered again."""
        self.tree.set("/1/a", False, "v")
        self.hub.catch_up(self.listeners[3].watcher, 1)
        self.counts()
        self.assertEqual([each.indexes for each in self.listeners], [[1]] * 7)

    def test_watchers_catch_up_with_a_snapshot_in_slices(self) -> None:
        """Each watcher gets the events that the snapshot has brought."""
        later = V2Store(V2Hub())
        later.set("/1/a", False, "v")
        self.hub.restored(later.hub.history)
        self.assertEqual(self.counts(), [2, 4, 6, 7])
