"""Watchers of the v2 store: future events, and past ones from the history."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.support.measurement.work import lines_of
from tests.support.v2.treecase import NOON_NS, copied
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.history import CAPACITY, V2History
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub, V2Watcher


class RecordingListener:
    """Records events; ``then`` is called for each."""

    def __init__(self, then: Callable[[], object] | None = None) -> None:
        self.told: list[str] = []
        self.is_lost = False
        self.then = then

    def happened(self, event: V2Event) -> None:
        self.told.append(f"{event.action} {event.node.key} {event.index}")
        if self.then is not None:
            self.then()

    def lost(self) -> None:
        self.is_lost = True


class WatchCase(SynchronousTestCase):
    """A store with watchers."""

    def setUp(self) -> None:
        self.hub = V2Hub()
        self.tree = V2Store(self.hub)

    def ear(self, path: str, recursive: bool = False, stream: bool = False, since: int = 0) -> RecordingListener:
        """Register a watcher."""
        ear = RecordingListener()
        self.hub.watch(path, recursive, stream, since, self.tree.index, ear)
        return ear

    def watcher(self, path: str, ear: RecordingListener, stream: bool = True) -> V2Watcher:
        """Register a watcher that has to wait."""
        watcher = self.hub.watch(path, True, stream, 0, self.tree.index, ear)
        assert watcher is not None
        return watcher

    def set(self, *paths: str) -> None:
        for path in paths:
            self.tree.set(path, False, "x")


class LiveTests(WatchCase):
    """Future events."""

    def test_receives_one_event(self) -> None:
        """A watcher receives the next change of its key, and is then removed."""
        ear = self.ear("/1/foo")
        self.assertEqual(self.hub.count, 1)
        self.set("/1/bar", "/1/foo", "/1/foo")
        self.assertEqual((ear.told, self.hub.count), (["set /1/foo 2"], 0))

    def test_stream(self) -> None:
        """A stream receives every change."""
        ear = self.ear("/1/foo", stream=True)
        self.set("/1/foo", "/1/bar")
        self.tree.update("/1/foo", "y")
        self.tree.compare_and_swap("/1/foo", "y", 0, "z")
        self.assertEqual(ear.told, ["set /1/foo 1", "update /1/foo 3", "compareAndSwap /1/foo 4"])
        self.assertEqual(self.hub.count, 1)

    def test_recursive(self) -> None:
        """A recursive watcher receives changes of all keys below; others only those of the directory itself."""
        below, itself, root = self.ear("/1/dir", True, True), self.ear("/1/dir", False, True), self.ear("/", True, True)
        self.set("/1/dir/a", "/1/dir/b/c", "/1/dirx")
        self.tree.create("/1/dir", False, "", unique=True)
        self.tree.update("/1/dir", "", NOON_NS)
        self.assertEqual(
            below.told,
            ["set /1/dir/a 1", "set /1/dir/b/c 2", "create /1/dir/00000000000000000004 4", "update /1/dir 5"],
        )
        self.assertEqual(itself.told, ["update /1/dir 5"])
        self.assertEqual(len(root.told), 5)

    def test_hidden(self) -> None:
        """Keys below a segment with an underscore are hidden only from watchers above that segment."""
        above, root = self.ear("/1/dir", True, True), self.ear("/", True, True)
        at, inside = self.ear("/1/dir/_hid", True, True), self.ear("/1/dir/_hid/a", False, True)
        self.set("/1/dir/_hid/a", "/_top", "/1/dir/_hid/b")
        self.assertEqual((above.told, root.told), ([], []))
        self.assertEqual(at.told, ["set /1/dir/_hid/a 1", "set /1/dir/_hid/b 3"])
        self.assertEqual(inside.told, ["set /1/dir/_hid/a 1"])
        self.set("/1/dir/under_score")
        self.assertEqual(above.told, ["set /1/dir/under_score 4"])

    def test_refresh_does_not_notify(self) -> None:
        """A refresh of the TTL does not notify watchers."""
        self.set("/1/foo")
        ear = self.ear("/1/foo", True, True)
        self.tree.set("/1/foo", False, "", NOON_NS, refresh=True)
        self.tree.update("/1/foo", "", NOON_NS, refresh=True)
        self.tree.compare_and_swap("/1/foo", "x", 0, "", NOON_NS, refresh=True)
        self.assertEqual((ear.told, self.hub.history.last), ([], 4))

    def test_removal_of_a_directory(self) -> None:
        """Removing a directory notifies the watchers of all existing nodes in it, also hidden ones."""
        self.set("/1/dir/a/b", "/1/dir/_hid")
        ears = {path: self.ear(path) for path in ("/1", "/1/dir", "/1/dir/a", "/1/dir/a/b", "/1/dir/_hid", "/1/dir/no")}
        self.tree.delete("/1/dir", recursive=True)
        self.assertEqual([path for path, ear in ears.items() if not ear.told], ["/1", "/1/dir/no"])
        self.assertEqual(ears["/1/dir/a/b"].told, ["delete /1/dir 3"])

    def test_stream_receives_its_own_removal_twice(self) -> None:
        """As in etcd, a stream receives the removal of its own node twice, but that of a parent once."""
        for remove in (
            lambda: self.tree.delete("/1/dir/foo"),
            lambda: self.tree.compare_and_delete("/1/dir/foo", "x", 0),
            lambda: self.tree.expire(NOON_NS),
        ):
            self.tree.set("/1/dir/foo", False, "x", NOON_NS)
            itself, above = self.ear("/1/dir/foo", False, True), self.ear("/1/dir", True, True)
            remove()
            self.assertEqual((len(itself.told), len(above.told)), (2, 1))
            self.assertEqual(itself.told[0], itself.told[1])
        self.tree.set("/1/dir/foo", False, "x")
        poll = self.ear("/1/dir/foo")
        self.tree.delete("/1/dir/foo")
        self.assertEqual(len(poll.told), 1)

    def test_expiry(self) -> None:
        """Expiry notifies watchers like a delete."""
        self.tree.set("/1/dir", True, "", NOON_NS)
        self.set("/1/dir/a")
        ear = self.ear("/1/dir/a")
        self.tree.expire(NOON_NS)
        self.assertEqual(ear.told, ["expire /1/dir 3"])

    def test_start_in_the_future(self) -> None:
        """A watcher for a future index receives nothing earlier."""
        ear = self.ear("/1/foo", since=3)
        never = self.ear("/1/foo", since=2**64 - 1)
        self.set("/1/foo", "/1/foo")
        self.assertEqual(ear.told, [])
        self.set("/1/foo")
        self.assertEqual((ear.told, never.told), (["set /1/foo 3"], []))

    def test_order_of_registration(self) -> None:
        """Watchers of a path are notified in order of registration, those of the root first."""
        order: list[int] = []
        for number, path in enumerate(("/1/foo", "/1/foo", "/1", "/")):
            ear = RecordingListener(lambda number=number: order.append(number))  # type: ignore[misc]
            self.hub.watch(path, True, False, 0, self.tree.index, ear)
        self.set("/1/foo")
        self.assertEqual(order, [3, 2, 0, 1])

    def test_removed_watcher(self) -> None:
        """A removed watcher receives nothing; removing it twice, or after its event, is allowed."""
        left, right = RecordingListener(), RecordingListener()
        first, second = self.watcher("/1/foo", left), self.watcher("/1/foo", right, stream=False)
        self.hub.remove(first)
        self.hub.remove(first)
        self.assertEqual(self.hub.count, 1)
        self.set("/1/foo")
        self.hub.remove(second)
        self.hub.remove(first)
        self.assertEqual((left.told, right.told, self.hub.count), ([], ["set /1/foo 1"], 0))

    def test_removed_during_a_notification(self) -> None:
        """A watcher that is removed while others are notified receives nothing."""
        second = RecordingListener()
        self.watcher("/1/foo", RecordingListener(lambda: self.hub.remove(waiting)))
        waiting = self.watcher("/1/foo", second)
        self.set("/1/foo")
        self.assertEqual((second.told, self.hub.count), ([], 1))

    def test_added_during_a_notification(self) -> None:
        """A client that polls again during notification waits for the next change."""
        again = RecordingListener()
        self.watcher("/1/foo", RecordingListener(lambda: self.watcher("/1/foo", again, stream=False)), stream=False)
        self.set("/1/foo")
        self.assertEqual((again.told, self.hub.count), ([], 1))
        self.set("/1/foo")
        self.assertEqual((again.told, self.hub.count), (["set /1/foo 2"], 0))

    def test_removed_watchers_use_no_memory(self) -> None:
        """Removed watchers do not use memory."""
        for number in range(10):
            self.hub.remove(self.watcher(f"/1/{number}", RecordingListener()))
        self.ear("/1/foo")
        self.set("/1/foo")
        self.assertEqual((self.hub.count, self.hub._watchers, self.hub.requests), (0, {}, 11))

    def test_ten_thousand_watchers(self) -> None:
        """Ten thousand watchers do not slow down other changes, and one change can notify all of them."""
        ears = [self.ear("/1/foo") for _ in range(10_000)]
        self.assertLess(lines_of(self.set, *["/1/bar"] * 100), 100 * 500)  # no change looks at each watcher
        self.set("/1/foo")
        self.assertEqual({tuple(ear.told) for ear in ears}, {("set /1/foo 101",)})
        self.assertEqual(self.hub.count, 0)

    def test_deep_paths(self) -> None:
        """Watchers work above, at and below a path of 8,000 segments."""
        deep = "/1" + "/d" * 8_000
        above, at = self.ear("/1/d/d", True), self.ear(deep)
        self.set(deep)
        self.assertEqual((above.told, at.told), ([f"set {deep} 1"], [f"set {deep} 1"]))
        at = self.ear(deep)
        self.tree.delete("/1/d", recursive=True)
        self.assertEqual(at.told, ["delete /1/d 2"])


class PastTests(WatchCase):
    """Past events."""

    def test_first_matching_event(self) -> None:
        """A watcher from the past receives its first matching change at once."""
        self.set("/1/foo", "/1/bar", "/1/foo", "/1/foo")
        for since, index in ((1, 1), (2, 3), (3, 3), (4, 4)):
            self.assertEqual(self.ear("/1/foo", since=since).told, [f"set /1/foo {index}"])
        self.assertIsNone(self.hub.watch("/1/foo", False, False, 1, self.tree.index, RecordingListener()))
        self.assertEqual((self.hub.count, self.hub.requests), (0, 5))

    def test_waits_for_a_matching_event(self) -> None:
        """Without a matching past change, the watcher waits for one."""
        self.set("/1/foo", "/1/bar")
        ear = self.ear("/1/foo", since=2)
        self.assertEqual((ear.told, self.hub.count), ([], 1))
        self.set("/1/foo")
        self.assertEqual(ear.told, ["set /1/foo 3"])

    def test_stream_receives_all_past_events(self) -> None:
        """A stream from the past receives every change since then once, and then new ones."""
        self.set("/1/dir/a", "/1/dir/b", "/1/c", "/1/dir/a")
        ear = self.ear("/1/dir", True, True, since=2)
        self.assertEqual(ear.told, ["set /1/dir/b 2", "set /1/dir/a 4"])
        self.set("/1/dir/b")
        self.assertEqual(ear.told[2:], ["set /1/dir/b 5"])

    def test_recursive(self) -> None:
        """Changes below match only recursive watchers; a common prefix of names does not count."""
        self.set("/1/dirx", "/1/dir/a")
        self.assertEqual(self.ear("/1/dir", since=1).told, [])
        self.assertEqual(self.ear("/1/dir", True, since=1).told, ["set /1/dir/a 2"])
        self.assertEqual(self.ear("/", True, since=1).told, ["set /1/dirx 1"])

    def test_removed_directories(self) -> None:
        """The removal or expiry of a parent directory matches; other changes of it, and a removed file, do not."""
        self.set("/1/dir/foo")
        self.tree.update("/1/dir", "", NOON_NS)
        self.tree.delete("/1/dir", recursive=True)
        self.set("/1/file")
        self.tree.delete("/1/file")
        self.tree.set("/1/file", False, "", NOON_NS)
        self.tree.expire(NOON_NS)
        self.tree.set("/1/dir", True, "", NOON_NS)
        self.tree.expire(NOON_NS)
        self.assertEqual(self.ear("/1/dir/foo", since=2).told, ["delete /1/dir 3"])
        self.assertEqual(self.ear("/1/dir/foo", since=4).told, ["expire /1/dir 9"])
        self.assertEqual(self.ear("/1/file/x", since=1).told, [])

    def test_past_events_match_more_than_new_ones(self) -> None:
        """As in etcd, past events include hidden keys, and removed directories match by plain prefix."""
        self.set("/1/dir/_hid", "/1/foo/a")
        self.tree.delete("/1/foo", recursive=True)
        self.assertEqual(self.ear("/1/dir", True, since=1).told, ["set /1/dir/_hid 1"])
        self.assertEqual(self.ear("/1/foobar", since=1).told, ["delete /1/foo 3"])

    def test_refreshes_are_skipped(self) -> None:
        """Refreshes use a place in the history, but match no watcher."""
        self.tree.set("/1/foo", False, "x", NOON_NS)
        self.tree.update("/1/foo", "", NOON_NS, refresh=True)
        self.set("/1/foo")
        self.assertEqual(self.ear("/1/foo", since=2).told, ["set /1/foo 3"])

    def test_start_before_the_history(self) -> None:
        """The history has a thousand changes; asking for an older one is refused, with the store's index."""
        self.set(*["/1/foo"] * (CAPACITY + 5))
        self.assertEqual((self.hub.history.first, self.hub.history.last), (6, CAPACITY + 5))
        self.assertEqual(self.ear("/1/foo", since=6).told, ["set /1/foo 6"])
        error = self.assertRaises(V2Error, self.ear, "/1/foo", since=5)
        self.assertEqual((error.code, error.index), (V2Code.EVENT_INDEX_CLEARED, CAPACITY + 5))
        self.assertEqual(error.cause, "the requested history has been cleared [6/5]")
        self.assertEqual(self.hub.count, 0)


class HistoryTests(SynchronousTestCase):
    """The history."""

    def test_empty(self) -> None:
        """An empty history has no first or last event, and finds nothing."""
        history = V2History()
        self.assertEqual((history.first, history.last, history.fresh), (0, 0, 0))
        self.assertIsNone(history.scan("/1/foo", True, 1))

    def test_initial_events(self) -> None:
        """A loaded history continues; if it is too long, the last events are kept."""
        hub = V2Hub()
        tree = V2Store(hub)
        for _ in range(CAPACITY + 1):
            tree.set("/1/foo", False, "x")
        self.assertEqual(hub.history.fresh, CAPACITY)
        again = V2History(hub.history.events)
        self.assertEqual((again.first, again.last, again.fresh), (2, CAPACITY + 1, CAPACITY))
        again.fresh = 0
        other = V2Store(V2Hub(again))
        other.index = tree.index
        other.set("/1/foo", False, "x")
        self.assertEqual((again.first, again.last, again.fresh), (3, CAPACITY + 2, 1))


class RestoredTests(WatchCase):
    """A snapshot replaces the store."""

    def ahead(self, *paths: str) -> None:
        """Replace the store by one with these additional changes."""
        hub = V2Hub(V2History(self.hub.history.events))
        tree = copied(self.tree)
        tree.hub = hub
        for path in paths:
            tree.set(path, False, "x")
        self.tree.restore(tree)
        self.hub.restored(hub.history)

    def test_missed_events_are_delivered(self) -> None:
        """Polls receive the first missed change, streams all of them, and nothing twice."""
        stream, poll, other = self.ear("/1/foo", False, True), self.ear("/1/foo"), self.ear("/1/other")
        self.set("/1/bar")
        live = self.ear("/1", True, True, since=1)
        self.ahead("/1/foo", "/1/bar", "/1/foo")
        self.assertEqual((poll.told, other.told), (["set /1/foo 2"], []))
        self.assertEqual(stream.told, ["set /1/foo 2", "set /1/foo 4"])
        self.assertEqual(live.told, ["set /1/bar 1", "set /1/foo 2", "set /1/bar 3", "set /1/foo 4"])
        self.set("/1/foo")
        self.assertEqual((stream.told[2:], live.told[4:], self.hub.count), (["set /1/foo 5"], ["set /1/foo 5"], 3))

    def test_nothing_was_missed(self) -> None:
        """A watcher that has missed nothing stays, even if its start has left the history."""
        ear, stream = self.ear("/1/foo"), self.ear("/1/bar", False, True)
        self.set(*["/1/bar"] * (CAPACITY + 10))
        self.ahead("/1/foo")
        self.assertEqual((ear.told, ear.is_lost, stream.is_lost), ([f"set /1/foo {CAPACITY + 11}"], False, False))
        self.assertEqual(len(stream.told), CAPACITY + 10)

    def test_too_much_was_missed(self) -> None:
        """A watcher that may have missed events is notified of that and removed."""
        ear, future = self.ear("/1/foo", False, True), self.ear("/1/foo", since=CAPACITY + 3)
        self.ahead(*["/1/bar"] * (CAPACITY + 1))
        self.assertEqual((ear.is_lost, ear.told, future.is_lost), (True, [], False))
        self.set("/1/foo", "/1/foo")
        self.assertEqual((ear.told, future.told, self.hub.count), ([], [f"set /1/foo {CAPACITY + 3}"], 0))

    def test_removed_during_catch_up(self) -> None:
        """A watcher that is removed during this notification receives nothing more."""

        def leave() -> None:
            for watcher in (waiting, neighbour, elsewhere):
                self.hub.remove(watcher)

        first = RecordingListener(leave)
        others = [RecordingListener(), RecordingListener()]
        waiting = self.watcher("/1/foo", first)
        neighbour, elsewhere = self.watcher("/1/foo", others[0]), self.watcher("/1", others[1])
        self.ahead("/1/foo", "/1/foo")
        self.assertEqual((len(first.told), others[0].told, others[1].told, self.hub.count), (1, [], [], 0))
