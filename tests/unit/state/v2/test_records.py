"""The v2 store's records in the database: the store can be loaded as it was."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.v2.trees import START_NS, change_tree, content, new_store, told
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.clusternodes import read_cluster
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Action
from twistedkv.state.v2.history import V2History
from twistedkv.state.v2.records import count_changes, load_or_create, load_store, record_changes, records_of
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket

NODES, EVENTS, META = Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS, Bucket.META


class Kept:
    """A store with its records.

    Args:
        directory: a new one if there is none.
    """

    def __init__(self, directory: V2Store | None = None) -> None:
        self.directory = directory or V2Store(V2Hub())
        self.hub = self.directory.hub
        self.database: dict[Bucket, dict[bytes, bytes]] = {NODES: {}, EVENTS: {}, META: {}}
        self.writes: list[tuple[Bucket, bytes, bytes | None]] = []

    def drain(self) -> list[tuple[Bucket, bytes, bytes | None]]:
        """Write pending records; returns them."""
        self.writes = []
        record_changes(self.directory, self.record)
        return self.writes

    def record(self, bucket: Bucket, key: bytes, value: bytes | None) -> None:
        self.writes.append((bucket, key, value))
        if value is None:
            self.database[bucket].pop(key, None)
        else:
            self.database[bucket][key] = value

    def load(self) -> V2Store:
        """Load the store from the records."""
        index = self.database[META].get(b"directory_index")
        return load_or_create(self.database[NODES], self.database[EVENTS], index, Membership(), "")

    def restart(self) -> Kept:
        """Load another member's store from the same records."""
        again = Kept(self.load())
        again.database = self.database
        return again


class RoundTripTests(SynchronousTestCase):
    """Writing and loading."""

    @given(st.integers(0, 1 << 32), st.integers(0, 120), st.sampled_from((0.02, 0.3)))
    @examples(10)
    def test_loaded_store_is_equal(self, seed: int, length: int, rate: float) -> None:
        """After random changes, writes and restarts, tree, history, index and expiry times are the same."""
        dice, kept = Random(seed), Kept()
        for _ in range(length):
            change_tree(kept.directory, dice)
            if dice.random() < rate:
                kept.drain()
                if dice.random() < rate:
                    kept = kept.restart()
        kept.drain()
        directory = kept.load()
        self.assertEqual(content(directory), content(kept.directory))
        self.assertEqual(directory.index, kept.directory.index)
        self.assertEqual(directory.first_end_ns, kept.directory.first_end_ns)
        self.assertEqual(told(directory.hub.history), told(kept.hub.history))
        self.assertEqual((directory.changed, directory.hub.history.fresh), (set(), 0))

    def test_all_records(self) -> None:
        """All records of a store, written to another database, restore it."""
        directory, history = new_store()
        dice = Random(3)
        for _ in range(400):
            change_tree(directory, dice)
        found: dict[Bucket, dict[bytes, bytes]] = {NODES: {}, EVENTS: {}}
        for bucket, key, value in records_of(directory):
            found[bucket][key] = value
        again = load_store(found[NODES], found[EVENTS], directory.index)
        self.assertEqual(content(again), content(directory))
        self.assertEqual(told(again.hub.history), told(history))

    def test_long_and_deep_paths(self) -> None:
        """A path too long for a key is stored in the value, and its record is found on changes."""
        kept = Kept()
        deep = "/1" + "/d" * 1_200
        kept.directory.set(deep, False, "1")
        kept.directory.set("/1/" + "ä" * 600, False, "2")
        kept.drain()
        self.assertEqual({len(key) for key in kept.database[NODES] if key[:1] == b"#"}, {65})
        self.assertLessEqual(max(map(len, kept.database[NODES])), 1000)
        kept.directory.set(deep, False, "3")
        kept.drain()
        directory = kept.load()
        self.assertEqual(content(directory), content(kept.directory))
        kept.directory.delete("/1/d", recursive=True)
        kept.directory.delete("/1/" + "ä" * 600)
        kept.drain()
        self.assertEqual(kept.database[NODES], {})

    def test_every_action(self) -> None:
        """Every kind of event can be loaded, with and without a previous node."""
        kept = Kept()
        tree = kept.directory
        tree.create("/1/a", False, "", START_NS)
        tree.set("/1/a", False, "\udcff", START_NS, refresh=True)
        tree.update("/1/a", "v", START_NS)
        tree.compare_and_swap("/1/a", "v", 0, "w")
        tree.compare_and_delete("/1/a", "w", 0)
        tree.set("/1/d", True, "", START_NS + 7)
        tree.expire(START_NS + 7)
        tree.create("/1/d", True, "")
        tree.delete("/1/d", is_dir=True)
        kept.drain()
        hub = kept.load().hub
        self.assertEqual(told(hub.history), told(kept.hub.history))
        self.assertEqual({event.action for event in hub.history.events}, set(V2Action) - {V2Action.GET})


class DrainTests(SynchronousTestCase):
    """What is written, and when."""

    def setUp(self) -> None:
        self.kept = Kept()

    def test_often_changed_key_is_written_once(self) -> None:
        """Many changes of one key give one record for the node, one for all events, and the index."""
        for number in range(500):
            self.kept.directory.set("/1/k", False, str(number))
        self.assertEqual([key for _, key, _ in self.kept.drain()], [b"/1/k", b"%020d" % 1, b"directory_index"])
        self.assertEqual(self.kept.database[META], {b"directory_index": b"500"})

    def test_no_changes(self) -> None:
        """There is nothing to write for a new store, right after a write, or after a refused request."""
        directory, history = self.kept.directory, self.kept.hub.history
        self.assertEqual((count_changes(directory), history.fresh_bytes, self.kept.drain()), (0, 0, []))
        self.kept.directory.set("/1/k", False, "v")
        self.assertEqual(count_changes(directory), 2)
        self.kept.drain()
        self.assertEqual((count_changes(directory), history.fresh_bytes, self.kept.drain()), (0, 0, []))
        self.assertRaises(V2Error, self.kept.directory.create, "/1/k", False, "v")
        self.assertEqual(self.kept.drain(), [])

    def test_size_of_the_changes(self) -> None:
        """The estimated size grows with each change, even if the number of records does not."""
        directory, history, told = self.kept.directory, self.kept.hub.history, [0]
        for _ in range(5):
            directory.set("/1/k", False, "v" * 10_000)
            told += [history.fresh_bytes, history.fresh_bytes]
        self.assertEqual(count_changes(directory), 2)
        for before, first, again in zip(told[::2], told[1::2], told[2::2], strict=False):
            self.assertGreater(first - before, 20_000)
            self.assertLess(first - before, 31_000)
            self.assertEqual(first, again)
        self.kept.drain()
        self.kept.directory.delete("/1/k")
        self.assertGreater(history.fresh_bytes, 10_000)  # of the event, which shows the value
        for _ in range(2_000):
            self.kept.directory.set("/1/k", False, "")
        self.assertLess(history.fresh_bytes, 400_000)  # of no more events than are kept

    def test_old_event_records_are_deleted(self) -> None:
        """A record of events is deleted once the history has none of them, also across restarts."""
        kept, dice = self.kept, Random(5)
        for _ in range(30):
            for number in range(dice.choice((1, 3, 250))):
                kept.directory.set("/1/k", False, str(number))
            kept.drain()
            if dice.random() < 0.2:
                kept = kept.restart()
            firsts = [int(key) for key in sorted(kept.database[EVENTS])]
            history = kept.hub.history
            self.assertLessEqual(firsts[0], history.first)
            self.assertTrue(all(first > history.first for first in firsts[1:]))
            hub = kept.load().hub
            self.assertEqual(told(hub.history), told(history))
        self.assertEqual(len(kept.hub.history.events), 1000)

    def test_more_events_than_the_history_holds(self) -> None:
        """Only events that are still in the history are written, and older records are deleted."""
        self.kept.directory.set("/1/k", False, "first")
        self.kept.drain()
        for number in range(2_500):
            self.kept.directory.set("/1/k", False, str(number))
        self.kept.drain()
        self.assertEqual(list(self.kept.database[EVENTS]), [b"%020d" % 1_502])
        hub = self.kept.load().hub
        self.assertEqual((hub.history.first, hub.history.last), (1_502, 2_501))

    def test_large_events(self) -> None:
        """A record of events has at most a few MiB, unless a single event is larger."""
        for number in range(12):
            self.kept.directory.set(f"/1/{number}", False, "v" * (1 << 20))
        self.kept.drain()
        sizes = [len(chunk) for chunk in self.kept.database[EVENTS].values()]
        self.assertEqual(len(sizes), 4)
        self.assertLess(max(sizes), 6 << 20)
        hub = self.kept.load().hub
        self.assertEqual(told(hub.history), told(self.kept.hub.history))

    def test_restored_store(self) -> None:
        """After a snapshot has replaced the store, later changes are written correctly."""
        kept = self.kept
        for number in range(20):
            kept.directory.set("/1/old", False, str(number))
        other = Kept()
        for number in range(1_500):
            other.directory.set("/1/new", False, str(number))
            if number % 100 == 0:
                other.drain()
        other.drain()
        kept.database = other.database
        directory = kept.load()
        kept.directory.restore(directory)
        kept.hub.restored(directory.hub.history)
        self.assertEqual((count_changes(kept.directory), kept.drain()), (0, []))
        for number in range(150):
            kept.directory.set("/1/newer", False, str(number))
        gone = [key for bucket, key, value in kept.drain() if value is None]
        self.assertEqual(gone, [b"%020d" % 402, b"%020d" % 502])
        again = kept.load()
        self.assertEqual(content(again), content(kept.directory))
        self.assertEqual(told(again.hub.history), told(kept.hub.history))


class OlderDatabaseTests(SynchronousTestCase):
    """Databases from before these records."""

    def test_without_an_index(self) -> None:
        """The tree is created from the known members, and written with the next batch."""
        member = MemberInfo(0x1C, ("http://192.0.2.1:2380",), "m1")
        directory = load_or_create({}, {}, None, Membership({member.id: member}, [7]), "3.5.0")
        self.assertEqual(read_cluster(directory).membership.members, {0x1C: member})
        kept = Kept(directory)
        self.assertEqual(count_changes(directory), 8)
        self.assertGreater(directory.hub.history.fresh_bytes, 300)
        kept.drain()
        again = kept.load()
        self.assertEqual(content(again), content(directory))
        self.assertEqual((again.index, len(again.hub.history.events)), (4, 4))

    def test_empty_database(self) -> None:
        """An empty database gives the three fixed directories and index 0."""
        directory = load_or_create({}, {}, None, Membership(), "")
        self.assertEqual([node.path for node in directory.nodes()], ["/", "/0", "/1"])
        self.assertEqual((directory.index, Kept(directory).drain()), (0, []))


class DamageTests(SynchronousTestCase):
    """Damaged records."""

    def test_damaged_records_are_refused(self) -> None:
        """Every kind of damage raises a ValueError with a one-line message."""
        kept = Kept()
        kept.directory.set("/1/d/k", False, "value", START_NS)
        kept.directory.set("/1/e", True, "")
        kept.directory.set("/1/" + "n" * 1_000, False, "value")
        kept.drain()
        nodes, events = kept.database[NODES], kept.database[EVENTS]
        key = b"/1/d/k"
        (chunk,) = events.values()
        first, second = b"%020d" % 1, b"%020d" % 4
        (long,) = (each for each in nodes if each[:1] == b"#")
        empty = nodes[b"/1/e"]
        load_store(nodes, events, 3)
        for some_nodes, some_events, index in (
            (nodes, events, b"x"),
            (nodes, events, b""),
            (nodes, events, b"-3"),
            (nodes, events, b"2"),
            (nodes, events, b"4"),
            (nodes, events, None),
            ({}, events, None),
            ({**nodes, key: b""}, events, b"3"),
            ({**nodes, key: nodes[key][:20]}, events, b"3"),
            ({**nodes, key: b"\x02" + nodes[key][1:]}, events, b"3"),
            ({**nodes, b"/1/e": empty + b"value"}, events, b"3"),
            ({**nodes, b"no path": nodes[key]}, events, b"3"),
            ({**nodes, b"/1/d/k/below": nodes[key]}, events, b"3"),
            ({**nodes, b"/1/x/k": nodes[key]}, events, b"3"),
            ({**nodes, b"/1//k": nodes[key]}, events, b"3"),
            ({**nodes, b"/1": nodes[key]}, events, b"3"),
            ({**nodes, b"#" + b"0" * 64: nodes[long]}, events, b"3"),
            ({**nodes, long: nodes[long][:500]}, events, b"3"),
            ({each: nodes[each] for each in nodes if each != b"/1/d"}, events, b"3"),
            (nodes, {b"x": chunk}, b"3"),
            (nodes, {first: chunk[:-1]}, b"3"),
            (nodes, {first: chunk[:-1050]}, b"3"),
            (nodes, {first: chunk[:20]}, b"3"),
            (nodes, {first: b"\x63" + chunk[1:]}, b"3"),
            (nodes, {b"%020d" % 2: chunk}, b"3"),
            (nodes, {first: chunk + chunk}, b"3"),
            (nodes, {first: chunk, b"%020d" % 7: chunk}, b"3"),
            (nodes, {first: chunk, second: chunk}, b"3"),
        ):
            error = self.assertRaises(ValueError, load_or_create, some_nodes, some_events, index, Membership(), "")
            self.assertEqual(len(str(error).splitlines()), 1)

    @given(st.data())
    @examples(15)
    def test_random_damage(self, data: st.DataObject) -> None:
        """After random changes of bytes, loading raises ValueError or gives a working store."""
        kept, dice = Kept(), Random(1)
        for _ in range(12):
            change_tree(kept.directory, dice)
        kept.drain()
        bucket = data.draw(st.sampled_from((NODES, EVENTS)))
        records = kept.database[bucket]
        key = data.draw(st.sampled_from(sorted(records)))
        damaged = bytearray(records[key])
        for _ in range(data.draw(st.integers(1, 3))):
            damaged[data.draw(st.integers(0, min(len(damaged), 80) - 1))] = data.draw(st.integers(0, 255))
        records[key] = bytes(damaged)
        try:
            directory = kept.load()
        except ValueError as error:
            self.assertEqual(len(str(error).splitlines()), 1)
        else:
            found: dict[Bucket, dict[bytes, bytes]] = {NODES: {}, EVENTS: {}}
            for where, name, value in records_of(directory):
                found[where][name] = value
            again = load_store(found[NODES], found[EVENTS], directory.index)
            self.assertEqual(content(again), content(directory))
            self.assertEqual(told(again.hub.history), told(directory.hub.history))

    def test_events_without_nodes(self) -> None:
        """A loaded history and a new one continue in the same way."""
        kept = Kept()
        kept.hub.history = V2History()
        kept.directory.set("/1/k", False, "v")
        kept.drain()
        self.assertEqual(list(kept.database[EVENTS]), [b"%020d" % 1])
