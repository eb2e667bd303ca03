"""The changes in memory: pending ones, and the recent history."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.slices import SliceSize
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import EventList
from twistedkv.state.watch.recent import BATCH_BYTES, CHANGE_BYTES, RecentChanges, release
from twistedkv.storage.mvcc.chunks import EvictedValue
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange


def change_set(revision: int, size: int = 10, count: int = 1) -> ChangeSet:
    return ChangeSet(revision, [KeyChange(b"k", bytes(size), None, False)] * count)


def revisions(change_sets: list[ChangeSet]) -> list[int]:
    return [each.revision for each in change_sets]


def append(recent: RecentChanges, *change_sets: ChangeSet) -> list[int]:
    """Add revisions as the hub does; returns those that are dropped."""
    recent.pending += change_sets
    while recent.pending:
        recent.take(change_sets[-1].revision)
    return revisions(recent.trim())


class RecentChangesTests(SynchronousTestCase):
    """The history in memory."""

    def test_a_copy_goes_its_own_way(self) -> None:
        """A copy holds the same taken and pending revisions, and keeps those that the original drops."""
        original, copy = RecentChanges(max_revisions=2), RecentChanges(max_revisions=2)
        append(original, change_set(0), change_set(1), change_set(2))
        original.pending.append(change_set(3))
        copy.copy_from(original)
        self.assertEqual((copy.bytes, revisions(copy.since(copy.first))), (original.bytes, [1, 2]))
        self.assertEqual(append(original, change_set(4)), [1, 2])
        self.assertEqual([each for each in range(6) if original.holds(each)], [3, 4])
        self.assertEqual([each for each in range(4) if copy.holds(each)], [1, 2, 3])

    def test_keeps_the_newest(self) -> None:
        """The newest revisions are kept without gaps, up to the limit."""
        recent = RecentChanges(max_revisions=5)
        for revision in range(20):
            self.assertEqual(append(recent, change_set(revision)), [revision - 5] if revision >= 5 else [])
            self.assertEqual(revisions(recent.since(recent.first)), list(range(max(0, revision - 4), revision + 1)))
        self.assertEqual((revisions(recent.since(18)), recent.since(20)), ([18, 19], []))

    def test_bounded_in_bytes(self) -> None:
        """Large values remove older revisions, and one above the limit is not kept."""
        recent = RecentChanges(max_bytes=10_000)
        append(recent, *(change_set(revision, 2_000) for revision in range(50)))
        self.assertEqual(revisions(recent.since(recent.first)), [46, 47, 48, 49])
        append(recent, change_set(50, 20_000))
        self.assertEqual((recent.bytes, recent.first), (0, 51))

    def test_sizes(self) -> None:
        """Previous pairs count, even if they are evicted, and so do all changes of a large revision."""
        for previous in (bytes(500), EvictedValue(0, 500)):
            recent = RecentChanges()
            append(recent, ChangeSet(0, [KeyChange(b"k", bytes(10), previous, False)] * 3_000))
            self.assertEqual(recent.bytes, 3_000 * (CHANGE_BYTES + 510))

    def test_batches(self) -> None:
        """A batch ends with the revision that fills it, or where the caller says."""
        recent = RecentChanges()
        recent.pending += [change_set(revision, BATCH_BYTES // 2) for revision in range(5)]
        self.assertEqual([revisions(recent.take(last)) for last in (0, 9, 9)], [[0], [1, 2], [3, 4]])
        self.assertEqual(revisions(recent.since(1)), [1, 2])

    def test_overflow(self) -> None:
        """Pending revisions are limited in bytes, without counting the largest one."""
        recent = RecentChanges(pending_bytes=3_000)
        recent.pending += [change_set(0, 1_000), change_set(1, 50_000), change_set(2, 1_000)]
        self.assertFalse(recent.overflows())
        recent.pending.append(change_set(3, 1_000))
        self.assertTrue(recent.overflows())
        recent.take(0)
        self.assertFalse(recent.overflows())
        self.assertEqual((revisions(recent.drop_pending()), recent.pending), ([1, 2, 3], []))

    def test_drop_taken(self) -> None:
        """After dropping everything, it can continue at any revision."""
        recent = RecentChanges()
        append(recent, change_set(0), change_set(1))
        self.assertEqual((revisions(recent.drop_taken(20)), recent.bytes), ([0, 1], 0))
        append(recent, change_set(20))
        self.assertEqual(revisions(recent.since(20)), [20])


class ReleaseTests(SynchronousTestCase):
    """Freeing many changes."""

    def setUp(self) -> None:
        self.budget = SliceBudget(SliceSize(10, 100))

    def test_revisions(self) -> None:
        """Each slice frees a part of a large revision, or a few small ones."""
        change_sets = [*(change_set(revision, count=5) for revision in range(4)), change_set(4, count=30)]
        large = change_sets[-1].changes
        left = [(len(change_sets), len(large), self.budget.refill())[:2] for _ in release(change_sets, self.budget)]
        self.assertEqual(left, [(4, 20), (4, 10), (4, 0), (2, 0), (0, 0)])

    def test_events_are_freed_in_slices(self) -> None:
        """Each slice frees a part of the events of a group."""
        events = EventList([2] * 25, list(change_set(2, count=25).changes))
        left = [(len(events.changes), self.budget.refill())[0] for _ in events.release(self.budget)]
        self.assertEqual((left[:2], events.changes, events.revisions), ([15, 5], [], []))
