"""The key index compared with a plain dictionary."""

import gc
from random import Random
from sys import getsizeof

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.steps import entries_of
from twistedkv.scheduling.slices import SliceSize, at_once
from twistedkv.storage.backend import FROM_KEY
from twistedkv.storage.mvcc.chunks import INDEXED_KEY_BYTES, LEASE, REVISION, EvictedValue, pieces
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.spliced import Insertion, SplicedSequence


def put(index, key, pair, revision=1, lease=0):
    number, at, chunk = index.find(key)
    index.put(number, at, key if chunk is None else None, pair, (revision, 1, 1, lease, len(pair)))


def within(key, start, end):
    return key == start if not end else start <= key and (end == FROM_KEY or key < end)


def content(chunks):
    """The keys of chunks with their revisions, in order."""
    return [each for chunk in chunks for each in zip(chunk.keys, chunk.column(REVISION), strict=True)]


class EstimateTests(SynchronousTestCase):
    def test_one_large_value_counts_once_wherever_it_is(self):
        for large in (0, 5, 1_001):
            index = KeyIndex(0, 2)
            for number in range(2_000):
                put(index, b"%04d" % number, bytes(10_001 if number == large else 1))
            self.assertEqual(index.estimate_size(b"0", FROM_KEY), (2_000, 8_000, 12_000))


class KeyIndexAgainstModelTests(SynchronousTestCase):
    @examples(40)
    @given(seed=st.integers(0, 1 << 32))
    def test_random_changes(self, seed):
        """The index equals a sorted dictionary, and nothing that it has handed out changes afterwards."""
        dice = Random(seed)
        keys = [b"%d" % number for number in range(dice.choice((5, 80)))] + [b"1\0", b"\xff"]
        index, model, handed = KeyIndex(dice.choice((0, 300, 10_000)), dice.choice((2, 4, 16))), {}, []

        def expected(start, end):
            return sorted((key, revision) for key, (revision, _) in model.items() if within(key, start, end))

        for step in range(60):
            start, end = dice.choice(keys), dice.choice((b"", b"", FROM_KEY, dice.choice(keys), dice.choice(keys)))
            gone = []
            match dice.randint(0, 7):
                case 0:
                    gone = expected(start, end)
                    handed.append((index.remove(start, end), gone))
                case 1:
                    share = dice.choice((0.05, 0.4))  # sparse keys are found in another way than dense ones
                    gone = [each for each in expected(b"\0", FROM_KEY) if dice.random() < share]
                    steps = index.without({key for key, _ in gone}, 2)
                    if gone:
                        next(steps)
                        index.evict()
                    handed.append((index.chunks[:], expected(b"\0", FROM_KEY)))
                    index, removed = at_once(steps)
                    handed.append((removed, gone))
                case 2:
                    index.evict()
                    self.assertLessEqual(index.resident_bytes, index.limit_bytes)
                    if start in model:
                        index.admit(start, model[start][0] - dice.randint(0, 1), model[start][1])
                case 3:
                    handed.append((index.frozen().chunks, expected(b"\0", FROM_KEY)))
                case _:
                    for key in dice.sample(keys, dice.choice((1, 1, len(keys) // 2))):
                        model[key] = step + 1, b"%d" % step * dice.choice((1, 50))
                        put(index, key, model[key][1], step + 1)
            for key, _ in gone:
                del model[key]
            limit = dice.choice((0, 1, 2, 9))
            handed.append((index.span(start, end, limit), expected(start, end)[: limit or None]))
            self.assertEqual((index.count(start, end), len(index)), (len(expected(start, end)), len(model)))
            revisions = [revision for _, revision in expected(start, end)]
            self.assertEqual(index.digest(start, end), (len(revisions), sum(revisions)))
            sizes = [len(key) + len(model[key][1]) for key, _ in expected(start, end)]
            self.assertEqual(index.size(start, end), (len(sizes), sum(sizes)))
            self.assertEqual(index.key_memory_bytes, sum(INDEXED_KEY_BYTES + len(key) for key in model))
            found = entries_of(index)
            self.assertEqual(list(found), sorted(model))
            for key, (revision, pair) in model.items():
                self.assertIn(found[key], (pair, EvictedValue(revision, len(pair))))
            self.assertEqual(index.resident_bytes, sum(len(each) for each in found.values() if type(each) is bytes))
        for chunks, keys_then in handed:
            self.assertEqual(content(chunks), keys_then)


class ShapeTests(SynchronousTestCase):
    def setUp(self):
        self.index = KeyIndex(1 << 20, chunk_keys=32)
        for number in range(2_000):
            put(self.index, b"%04d" % number, bytes(10), lease=number // 1_999)

    def test_deletions_in_ascending_order_leave_no_tiny_chunks(self):
        for number in range(2_000):
            if number % 16:
                self.index.remove(b"%04d" % number, b"")
        self.assertLess(len(self.index.chunks), len(self.index) // 4)

    def test_a_chunk_frees_the_memory_of_keys_that_are_deleted_one_by_one(self):
        index = KeyIndex(0)
        for number in range(500):
            put(index, b"%04d" % number, b"v")
        full_bytes = getsizeof(index.chunks[0].numbers)
        for number in range(400):
            index.remove(b"%04d" % number, b"")
        self.assertLess(getsizeof(index.chunks[0].numbers), full_bytes / 4)

    def test_deletions_leave_no_crumbs(self):
        """If few keys of each chunk survive, their chunks are joined."""
        for number in reversed(range(2_000)):
            if number % 16:
                self.index.remove(b"%04d" % number, b"")
        self.assertLess(len(self.index.chunks), len(self.index) // 4)

    def test_the_collector_does_not_visit_keys(self):
        self.index.frozen()
        put(self.index, b"0500", b"a copy of its chunk")
        self.assertFalse(any(gc.is_tracked(chunk.keys) or gc.is_tracked(chunk.pairs) for chunk in self.index.chunks))

    def test_leases(self):
        self.assertEqual(list(self.index.leased()), [(b"1999", 1)])
        self.assertEqual([self.index.number(key, LEASE) for key in (b"1999", b"2000")], [1, 0])

    def test_eviction_goes_on_where_it_stopped(self):
        """No more values than necessary are evicted, and all get their turn."""
        for count in (20, 40):
            self.index.limit_bytes = (2_000 - count) * 10
            self.index.evict()
            evicted = [key for key, entry in entries_of(self.index).items() if type(entry) is EvictedValue]
            self.assertEqual(evicted, [b"%04d" % number for number in range(count)])
        put(self.index, b"0000", bytes(10))
        self.index.evict()
        self.assertEqual([type(self.index.get(key)) for key in (b"0000", b"0040")], [bytes, EvictedValue])

    def test_pieces(self):
        """A piece is limited by keys and by bytes, and has one key however large that is."""
        chunks = self.index.span(b"0000", b"0007")
        for size, with_values, lengths in (
            (SliceSize(3, 100), True, [3, 3, 1]),
            (SliceSize(9, 28), True, [2, 2, 2, 1]),
            (SliceSize(9, 28), False, [7]),
            (SliceSize(9, 1), False, [1] * 7),
        ):
            found = list(pieces(chunks, size, with_values))
            self.assertEqual(([*map(len, found)], content(found)), (lengths, content(chunks)))


class SplicedTests(SynchronousTestCase):
    def test_it_reads_like_a_list(self):
        insertions = [
            Insertion(at, len(text), lambda text=text: list(text)) for at, text in ((0, "AB"), (2, "C"), (2, "DE"))
        ]
        trash = []
        spliced, expected = SplicedSequence(list("abc"), insertions, trash), list("ABabCDEc")
        self.assertEqual((list(spliced), len(spliced)), (expected, 8))
        for at in (*range(-8, 8), slice(1, 6), slice(None, None, -2), slice(7, 20)):
            self.assertEqual(spliced[at], expected[at])
        self.assertRaises(IndexError, SplicedSequence([], [], []).__getitem__, 0)
        del spliced
        gc.collect(0)
        self.assertLessEqual(set(insertions), set(trash))
