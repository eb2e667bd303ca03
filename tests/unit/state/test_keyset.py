"""Sets of key ranges, and which requests they cover."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.state.keyset import KeySet

_KEYS = [bytes([first, *rest]) for first in b"\0abc" for rest in ((), (0,), (0x61,))]
_KEY = st.sampled_from(_KEYS)
_RANGE = st.tuples(_KEY, st.sampled_from([b"", b"\0", *_KEYS]))


def _matches(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether a request for [start, end) in etcd's form contains ``key``."""
    if not end:
        return key == start
    return key >= start and (end == b"\0" or key < end)


class KeySetTests(SynchronousTestCase):
    @examples()
    @given(st.lists(_RANGE, max_size=4), _RANGE)
    def test_does_not_cover_other_keys(self, granted: list[tuple[bytes, bytes]], asked: tuple[bytes, bytes]) -> None:
        """A range is covered only if each of its keys is in one of the granted ranges."""
        if KeySet(granted).covers(*asked):
            for key in _KEYS:
                if _matches(key, *asked):
                    self.assertTrue(any(_matches(key, *each) for each in granted), (granted, asked, key))

    @examples()
    @given(st.lists(_RANGE, max_size=4), _KEY)
    def test_single_keys(self, granted: list[tuple[bytes, bytes]], key: bytes) -> None:
        """A single key is covered exactly if one of the ranges has it."""
        self.assertEqual(KeySet(granted).covers(key, b""), any(_matches(key, *each) for each in granted))

    @examples()
    @given(st.lists(_RANGE, max_size=4), _RANGE)
    def test_overlap_and_subtract(self, present: list[tuple[bytes, bytes]], new: tuple[bytes, bytes]) -> None:
        """A range overlaps if it has a key of the set. One that does not can be added and taken out again."""
        ranges, (start, end) = KeySet(present), new
        before = [key for key in _KEYS if ranges.covers(key, b"")]
        overlaps = ranges.overlaps(start, None if end == b"\0" else end or start + b"\0")
        self.assertEqual(overlaps, any(_matches(key, *new) for key in before))
        if not overlaps:
            ranges.update(KeySet([new]))
            ranges.subtract(KeySet([new]))
            self.assertEqual([key for key in _KEYS if ranges.covers(key, b"")], before)

    def test_ranges_are_merged(self) -> None:
        """[a, c) and [c, e) cover [a, e); a gap is not covered."""
        ranges = KeySet([(b"c", b"e"), (b"a", b"c")])
        self.assertTrue(ranges.covers(b"a", b"e"))
        self.assertFalse(ranges.covers(b"a", b"f"))
        self.assertFalse(KeySet([(b"a", b"b"), (b"c", b"e")]).covers(b"a", b"e"))

    def test_open_ends(self) -> None:
        """A request without an end needs a permission without an end."""
        self.assertFalse(KeySet([(b"a", b"z")]).covers(b"a", b"\0"))
        self.assertTrue(KeySet([(b"a", b"\0")]).covers(b"b", b"\0"))
        self.assertFalse(KeySet([(b"b", b"\0")]).covers(b"a", b"\0"))
        self.assertTrue(KeySet([(b"\0", b"\0")]).covers(b"\0", b"\0"))

    @examples()
    @given(st.lists(st.tuples(st.integers(0, 20), st.integers(0, 20)), max_size=12), st.integers(0, 12))
    def test_matches_a_plain_set(self, bounds: list[tuple[int, int]], split: int) -> None:
        """Ranges contain the right keys and stay disjoint and sorted, whether added one by one or as a set."""
        keys = [bytes((number,)) for number in range(21)]
        ranges, other = KeySet(), KeySet()
        for first, last in bounds[:split]:
            ranges.add(keys[first], keys[last])
        for first, last in bounds[split:]:
            other.add(keys[first], keys[last])
        ranges.update(other)
        expected = {key for first, last in bounds for key in keys[first:last]}
        self.assertEqual({key for key in keys if ranges.covers(key, b"")}, expected)
        edges = [edge for pair in zip(ranges._starts, ranges._ends, strict=True) for edge in pair]
        self.assertEqual(edges, sorted(set(edges)))
