"""The range index compared with a linear search."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.state.watch.ranges import RangeIndex, prefix_end

keys = st.binary(min_size=1, max_size=3).map(lambda key: bytes(b"\x00\x01ab\xfe\xff"[byte % 6] for byte in key))
ranges = st.one_of(
    st.tuples(keys, st.just(b"")),
    st.tuples(keys, st.just(b"\0")),
    keys.map(lambda key: (key, prefix_end(key))),
    st.tuples(keys, keys).filter(lambda pair: pair[0] < pair[1]),
)


def within(key: bytes, start: bytes, end: bytes) -> bool:
    return key == start if not end else start <= key and (end == b"\0" or key < end)


class RangeIndexTests(SynchronousTestCase):
    """Items by range."""

    @examples()
    @given(st.lists(ranges, max_size=30), st.lists(st.integers(0, 29)), st.lists(keys, min_size=1))
    def test_matches_linear_search(self, added: list[tuple[bytes, bytes]], gone: list[int], asked: list[bytes]) -> None:
        """A key finds exactly the items whose range contains it, also after removing others."""
        index = RangeIndex[int]()
        left = dict(enumerate(added))
        for number, (key, end) in left.items():
            index.add(key, end, number)
        for number in gone:
            if number in left:
                index.discard(*left.pop(number), number)
        for key in asked:
            wanted = [number for number, (start, end) in left.items() if within(key, start, end)]
            self.assertEqual(sorted(index.matching(key)), wanted)

    def test_many_ranges(self) -> None:
        """Thousands of overlapping ranges can be found and removed."""
        index = RangeIndex[int]()
        spans = [
            (b"%05d" % (number * 7 % 2_000), b"%05d" % (number * 7 % 2_000 + number % 90 + 2))
            for number in range(3_000)
        ]
        for number, (start, end) in enumerate(spans):
            index.add(start, end, number)
        for round_ in range(2):
            for key in (b"00000", b"00999x", b"01500", b"02050", b"1"):
                wanted = [n for n, (start, end) in enumerate(spans) if start <= key < end and (not round_ or n % 2)]
                self.assertEqual(sorted(index.matching(key)), wanted)
            if not round_:
                for number in range(0, 3_000, 2):
                    index.discard(*spans[number], number)
        for number in range(1, 3_000, 2):
            index.discard(*spans[number], number)
        self.assertEqual(index.matching(b"01000"), [])

    def test_ranges_without_an_end(self) -> None:
        """Of several that start at the same key, the right one is removed."""
        index = RangeIndex[int]()
        for number, start in enumerate((b"b", b"a", b"b", b"c")):
            index.add(start, b"\0", number)
        index.discard(b"b", b"\0", 2)
        self.assertEqual(sorted(index.matching(b"b")), [0, 1])

    def test_prefix_end(self) -> None:
        """The end of a prefix is the next key that does not start with it."""
        for prefix, end in (
            (b"a", b"b"),
            (b"a\xff", b"b"),
            (b"a\xfe\xff", b"a\xff"),
            (b"\xff\xff", b"\0"),
            (b"", b"\0"),
        ):
            self.assertEqual(prefix_end(prefix), end)
