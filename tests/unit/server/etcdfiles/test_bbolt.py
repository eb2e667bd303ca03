"""bbolt files: round trips, the structure of the pages, and detection of damage."""

import contextlib  # trial gives a meaning to the name "suppress" in a test module
import struct
from collections.abc import Mapping

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.etcdfiles import written
from twistedkv.server.etcdfiles.bbolt import HEAD_BYTES, LEAF_BYTES, PAGE_BYTES, BoltError, BoltReader, BoltWriter

Buckets = Mapping[bytes, Mapping[bytes, bytes]]


def contents(data: bytes) -> dict[bytes, dict[bytes, bytes]]:
    """Read all buckets with a BoltReader."""
    reader = BoltReader(data)
    return {name: dict(reader.items(name)) for name in reader.buckets}


class Check:
    """Checks the same as bbolt's own check, without using our reader: each page has one owner and a correct header, the
    keys of each tree ascend, a branch has the first key of every child, and all leaves have the same depth."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.pages = len(data) // PAGE_BYTES
        self.owned = [0, 1, 2]

    def whole(self) -> None:
        """Raise AssertionError if the file is inconsistent."""
        magic, version, size, _, root, _, free_list, pages, _ = struct.unpack_from("<IIIIQQQQQ", self.data, 16)
        assert (magic, version, size, free_list, pages) == (0xED0CDAED, 2, PAGE_BYTES, 2, self.pages)
        assert len(self.data) == self.pages * PAGE_BYTES
        assert [self.head(number)[:2] for number in range(3)] == [(0, 4), (1, 4), (2, 16)]
        self.tree(root)
        assert sorted(self.owned) == list(range(self.pages)), "a page is unused, or used twice"

    def head(self, page: int) -> tuple[int, int, int, int]:
        number, flags, count, overflow = struct.unpack_from("<QHHI", self.data, page * PAGE_BYTES)
        return number, flags, count, overflow

    def tree(self, page: int) -> tuple[int, bytes, bytes]:
        """Depth, first key and last key of the tree at ``page``."""
        number, flags, count, overflow = self.head(page)
        assert number == page
        assert flags in (1, 2)
        self.owned += range(page, page + 1 + overflow)
        start, end = page * PAGE_BYTES, (page + 1 + overflow) * PAGE_BYTES
        keys, children = [], []
        for index in range(count):
            at = start + 16 + index * 16
            if flags == 2:
                kind, distance, key_bytes, value_bytes = struct.unpack_from("<IIII", self.data, at)
                key, value = at + distance, at + distance + key_bytes
                assert value + value_bytes <= end
                if kind:
                    self.tree(struct.unpack_from("<QQ", self.data, value)[0])
            else:
                distance, key_bytes, child = struct.unpack_from("<IIQ", self.data, at)
                key = at + distance
                children.append(self.tree(child))
            keys.append(self.data[key : key + key_bytes])
        assert sorted(set(keys)) == keys
        if flags == 2:
            return 0, keys[0] if keys else b"", keys[-1] if keys else b""
        assert len({depth for depth, _, _ in children}) == 1
        assert count >= 1
        assert [first for _, first, _ in children] == keys
        lasts = [last for _, _, last in children]
        assert all(last < following for last, following in zip(lasts, keys[1:], strict=False))
        return children[0][0] + 1, keys[0], lasts[-1]


_KEYS = st.binary(min_size=1, max_size=8) | st.binary(min_size=1, max_size=3).map(lambda seed: seed * 500)
_VALUES = st.sampled_from([b"", b"x", b"y" * 300, b"z" * 4095, b"w" * 100_000])


class RoundTripTests(SynchronousTestCase):
    """Writing and reading."""

    @given(
        st.dictionaries(
            st.binary(min_size=1, max_size=20), st.dictionaries(_KEYS, _VALUES, max_size=40), min_size=0, max_size=4
        )
    )
    @examples(25)
    def test_everything_is_recovered(self, buckets: Buckets) -> None:
        """Any buckets, keys and values are read back as written, including empty and huge ones."""
        data = written(buckets)
        Check(data).whole()
        self.assertEqual(contents(data), buckets)

    @given(st.integers(0, 3_000), st.integers(0, 400), st.integers(1, 200))
    @settings(max_examples=15)
    def test_trees_of_any_height(self, count: int, value_bytes: int, key_bytes: int) -> None:
        """A tree has as many levels as it needs, up to a single root."""
        pairs = {b"%0*d" % (key_bytes + 4, number): bytes(value_bytes) for number in range(count)}
        data = written({b"key": pairs})
        Check(data).whole()
        self.assertEqual(contents(data), {b"key": pairs})

    def test_three_levels(self) -> None:
        """Long keys leave room for few elements per branch, so the tree needs three levels."""
        pairs = {b"%05d" % number + bytes(1_500): b"" for number in range(400)}
        data = written({b"key": pairs})
        check = Check(data)
        check.whole()
        root = struct.unpack_from("<Q", data, 32)[0]
        _, distance, key_bytes, _ = struct.unpack_from("<IIII", data, root * PAGE_BYTES + 16)
        name = root * PAGE_BYTES + 16 + distance + key_bytes
        depth, first, _ = check.tree(struct.unpack_from("<Q", data, name)[0])
        self.assertGreaterEqual(depth, 3)
        self.assertEqual(first, min(pairs))

    def test_keys_must_ascend(self) -> None:
        """Unsorted keys, pairs outside a bucket and duplicate buckets are rejected."""
        writer = BoltWriter(lambda data: None)
        self.assertRaises(ValueError, writer.extend, [b"a"], [b""])
        self.assertRaises(ValueError, writer.begin, b"")
        writer.begin(b"one")
        writer.extend([b"b"], [b""])
        for key in (b"b", b"a", b""):
            self.assertRaises(ValueError, writer.extend, [key], [b""])
        self.assertRaises(ValueError, writer.begin, b"one")
        writer.begin(b"two")
        self.assertRaises(ValueError, writer.begin, b"one")

    def test_memory_use_is_constant(self) -> None:
        """Pairs are written as they arrive, so memory use does not depend on the size of the file."""
        sizes: list[int] = []
        writer = BoltWriter(lambda data: sizes.append(len(data)))
        writer.begin(b"key")
        put = 0
        for number in range(2_000):
            writer.extend([b"%08d" % number], [bytes(100)])
            put += 108
            self.assertLess(put - sum(sizes), LEAF_BYTES)
        self.assertLessEqual(max(sizes), LEAF_BYTES)


class DamageTests(SynchronousTestCase):
    """Reading damaged files."""

    def setUp(self) -> None:
        self.pairs = {b"%04d" % number: b"v" * 50 for number in range(500)}
        self.data = bytearray(written({b"key": self.pairs, b"empty": {}}))

    def read(self) -> dict[bytes, dict[bytes, bytes]]:
        """Read the contents after the test has changed the bytes."""
        return contents(bytes(self.data))

    def test_one_valid_meta_page_is_enough(self) -> None:
        """If one meta page is damaged, the other one is used."""
        for page in (0, 1):
            original = bytes(self.data)
            self.data[page * PAGE_BYTES + 20] ^= 1
            self.assertEqual(self.read(), {b"key": self.pairs, b"empty": {}})
            self.data[:] = original
        for page in (0, 1):
            self.data[page * PAGE_BYTES + 50] ^= 1
        self.assertRaises(BoltError, self.read)

    def test_elements_that_overlap(self) -> None:
        """A page cannot yield more bytes than it has."""
        for at in range(0, 160, 16):
            struct.pack_into("<I", self.data, HEAD_BYTES + 16 + at + 12, LEAF_BYTES // 2)  # the length of a value
        self.assertRaises(BoltError, self.read)

    def test_no_database(self) -> None:
        """Other file types and empty files are rejected."""
        for data in (b"", b"SQLite format 3\0" * 1000, bytes(HEAD_BYTES)):
            self.assertRaises(BoltError, BoltReader, data)

    def test_truncated_file(self) -> None:
        """Missing pages are detected."""
        for size in range(HEAD_BYTES, len(self.data), PAGE_BYTES):
            with self.assertRaises(BoltError):
                contents(bytes(self.data[:size]))

    def test_a_tree_with_a_cycle(self) -> None:
        """A branch that refers to itself is an error, not an endless loop."""
        for page in range(3, len(self.data) // PAGE_BYTES):
            if struct.unpack_from("<QH", self.data, page * PAGE_BYTES)[1] == 1:
                struct.pack_into("<Q", self.data, page * PAGE_BYTES + 16 + 8, page)
                break
        self.assertRaises(BoltError, self.read)

    @given(st.data())
    @examples(50)
    def test_any_damage_gives_a_bolt_error(self, data: st.DataObject) -> None:
        """Reading a file with arbitrary damage ends with a BoltError or a result."""
        damaged = bytearray(self.data)
        for _ in range(data.draw(st.integers(1, 4))):
            # Headers and elements are at the start of pages, where damage matters most.
            page = data.draw(st.integers(0, len(damaged) // PAGE_BYTES - 1))
            damaged[page * PAGE_BYTES + data.draw(st.integers(0, 60))] = data.draw(st.integers(0, 255))
        with contextlib.suppress(BoltError):
            contents(bytes(damaged))
