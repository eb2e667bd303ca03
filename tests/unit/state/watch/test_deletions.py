"""Large deletes are matched with watches in runs of keys."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.scheduling.slices import SLICE, SliceSize, at_once
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import WatchOptions
from twistedkv.state.watch.groups import Watch, WatchGroups
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.spliced import Insertion, SplicedSequence
from twistedkv.storage.mvcc.store import ChangeSet, Store

KEYS = sorted([b"%d" % number for number in range(150)] + [b"1\0", b"1\xff", b"\xff"])


class Idle(Watch):
    """A watch that is only matched."""

    deliver = compacted = None


def groups_of(*options: WatchOptions) -> WatchGroups:
    groups = WatchGroups()
    for each in options:
        groups.add(Idle(each, 0))
    return groups


def deletion(chunk_keys: int, cache_bytes: int = 1 << 20) -> ChangeSet:
    """A transaction that deletes all keys by two ranges, and has puts around them."""
    store, told = Store(KeyIndex(cache_bytes, chunk_keys)), []
    store.begin()
    for key in KEYS:
        store.put(key, b"v", 0)
    store.end()
    store.index.evict()
    store.subscribe(told)
    store.begin()
    store.put(b"12", b"", 0)
    store.delete(b"3", FROM_KEY)
    store.put(b"4", b"", 0)
    store.delete(b"0", b"3")
    store.put(b"1", b"", 0)
    store.end()
    return told[0]


def random_options(dice: Random) -> WatchOptions:
    key, later = sorted(dice.sample(KEYS, 2))
    range_end = dice.choice((b"", FROM_KEY, prefix_end(key), later))
    return WatchOptions(key, range_end, *(dice.random() < 0.7 for _ in ("puts", "deletes", "prev_kv")))


class LargeDeleteTests(SynchronousTestCase):
    def test_the_events_are_those_of_single_changes(self) -> None:
        """Each kind of range gets the same events in the same order, whatever the size of chunks and slices."""
        for seed in range(40):
            dice = Random(seed)
            lazy = deletion(dice.choice((2, 16, 512)), dice.choice((0, 1_000, 1 << 20)))
            self.assertIsInstance(lazy.changes, SplicedSequence)
            groups = groups_of(*(random_options(dice) for _ in range(30)))
            budget = SliceBudget(SliceSize(dice.choice((1, 7, 1_000)), 100))
            in_runs, singly = (
                {
                    group: (events.revisions, events.changes, events.lacks_previous)
                    for group, events in at_once(groups.match([change_set], budget)).items()
                }
                for change_set in (lazy, lazy._replace(changes=list(lazy.changes)))
            )
            self.assertEqual(in_runs, singly, seed)

    def test_unwatched_keys_get_no_changes(self) -> None:
        """A watch of other keys does not make a delete expensive."""
        changes = SplicedSequence([], [Insertion(0, len(KEYS), self.fail, KEYS)], [])
        groups = groups_of(WatchOptions(b"a", b"b"), WatchOptions(b"1a", b"1z"), WatchOptions(b"1", b"", deletes=False))
        self.assertEqual(at_once(groups.match([ChangeSet(2, changes)], SliceBudget(SLICE))), {})

    def test_slices(self) -> None:
        """The keys count towards a slice, and so do the groups that get them."""
        for count, least in ((1, 2), (500, 30)):
            groups = groups_of(*(WatchOptions(b"\0%d" % number, FROM_KEY) for number in range(count)))
            budget = SliceBudget(SliceSize(50, 100))
            self.assertGreaterEqual(len([budget.refill() for _ in groups.match([deletion(512)], budget)]), least)
