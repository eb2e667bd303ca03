"""Which watches get which changes."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.slices import SLICE, SliceSize, at_once
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import WatchOptions
from twistedkv.state.watch.groups import Watch, WatchGroups
from twistedkv.storage.mvcc.chunks import EvictedValue
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange

PUT, DELETION = KeyChange(b"k", b"pair", None, False), KeyChange(b"k", b"tombstone", b"pair", True)
CHANGES = [
    ChangeSet(2, [PUT]),
    ChangeSet(3, [KeyChange(b"other", b"pair", None, False), DELETION]),
    ChangeSet(4, [PUT]),
]


class Idle(Watch):
    """A watch that is only matched."""

    deliver = compacted = None


def groups_of(*watches: Watch) -> WatchGroups:
    groups = WatchGroups()
    for watch in watches:
        groups.add(watch)
    return groups


class WatchGroupsTests(SynchronousTestCase):
    def matched(self, groups: WatchGroups) -> list[tuple[list[Watch], list[int]]]:
        """The watches of each group that gets events, and the revisions of these events."""
        found = at_once(groups.match(CHANGES, SliceBudget(SLICE)))
        return [(list(group.watches), events.revisions) for group, events in found.items()]

    def test_filters(self) -> None:
        """A watch gets the changes that its options ask for."""
        for options, expected in (
            (WatchOptions(b"k", b""), [2, 3, 4]),
            (WatchOptions(b"k", b"", deletes=False), [2, 4]),
            (WatchOptions(b"a", b"z", puts=False), [3]),
            (WatchOptions(b"l", b"p"), [3]),
            (WatchOptions(b"l", b""), None),
        ):
            with self.subTest(options=options):
                watch = Idle(options, 0)
                self.assertEqual(self.matched(groups_of(watch)), [] if expected is None else [([watch], expected)])

    def test_ranges(self) -> None:
        """Each watched range is listed once, and that of a single key ends directly after it."""
        groups = groups_of(
            Idle(WatchOptions(b"k", b""), 0),
            Idle(WatchOptions(b"k", b"", deletes=False), 0),
            Idle(WatchOptions(b"a", b"c"), 0),
            Idle(WatchOptions(b"x", b"\0"), 0),
        )
        self.assertEqual(groups.ranges(limit=4), {(b"k", b"k\0"), (b"a", b"c"), (b"x", b"\0")})

    def test_no_ranges_for_too_many_groups(self) -> None:
        """The limit counts groups, not watches. Above it, no range is listed, because a part would hide events."""
        groups = groups_of(*(Idle(WatchOptions(key, b"z"), 0) for key in (b"a", b"a", b"b")))
        self.assertEqual(groups.ranges(limit=2), {(b"a", b"z"), (b"b", b"z")})
        self.assertEqual(groups.ranges(limit=1), set())

    def test_equal_watches_share_a_group(self) -> None:
        """Watches with the same options are matched together, until the last one is removed."""
        first, second, other = (Idle(WatchOptions(key, b""), 0) for key in (b"k", b"k", b"other"))
        groups = groups_of(first, second, other)
        self.assertEqual(self.matched(groups), [([first, second], [2, 3, 4]), ([other], [3])])
        first.leave_group()
        first.leave_group()
        self.assertEqual(self.matched(groups)[0], ([second], [2, 3, 4]))
        second.leave_group()
        self.assertEqual(self.matched(groups), [([other], [3])])
        self.assertTrue(groups)

    def test_removal_during_an_iteration(self) -> None:
        """A watch that has left is not listed, even if the iteration began before."""
        first, second, other = (Idle(WatchOptions(key, b""), 0) for key in (b"k", b"k", b"other"))
        watches = iter(groups_of(first, second, other))
        self.assertIs(next(watches), first)
        second.leave_group()
        self.assertEqual(list(watches), [other])

    def test_evicted_previous_pairs(self) -> None:
        """Only groups that want previous pairs lack those that were evicted."""
        groups = groups_of(*(Idle(WatchOptions(b"k", b"", prev_kv=prev_kv), 0) for prev_kv in (False, True)))
        change_sets = [ChangeSet(2, [PUT._replace(previous=EvictedValue(0, 500))])]
        found = at_once(groups.match(change_sets, SliceBudget(SLICE)))
        self.assertEqual([events.lacks_previous for events in found.values()], [False, True])

    def test_slices(self) -> None:
        """Changes, the groups that get one, and ranges that are compared in vain all count towards a slice."""
        for ranges, changes in (
            ([(b"other", b"")], 1_000),
            ([(b"a%d" % number, b"\0") for number in range(1_000)], 1),
            ([(b"k", b"k%d" % number) for number in range(800)], 20),
        ):
            groups, budget = (
                groups_of(*(Idle(WatchOptions(*each), 0) for each in ranges)),
                SliceBudget(SliceSize(100, 100)),
            )
            steps = groups.match([ChangeSet(2, [PUT._replace(key=b"kz")] * changes)], budget)
            self.assertGreaterEqual(len([budget.refill() for _ in steps]), 10)

    def test_a_watch_accepts_everything_by_default(self) -> None:
        """Only clients can be too slow."""
        watch = Idle(WatchOptions(b"k", b""), 0)
        watch.set_behind(True)
        self.assertEqual((watch.behind, watch.accepts()), (True, True))
