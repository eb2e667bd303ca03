"""The part of the contract about reading rows by key, at the newest revision or an old one."""

from random import Random

from twistedkv.storage.backend import FROM_KEY, PagedBackend, pack
from twistedkv.storage.contract.case import EVERYTHING, MIB, BackendCase, put, tombstone

_IN_ORDER = "range_at() has to return rows in bytewise order of their keys"
_SINGLE = "range_at(key, None, …) has to return the row of exactly this key"
_BOUNDED = "range_at(key, range_end, …) has to return the rows of the keys from key up to, but not including, range_end"
_ENDLESS = "range_at(key, FROM_KEY, …) has to return the rows of all keys from key on"


class RangeContract(BackendCase):
    """Tests that a range has the right keys, in order, and each key's row of the right revision."""

    def test_range_forms(self) -> None:
        """A range is a single key, the keys before an exclusive end, or all keys from the first one on."""
        rows = {key: put(main, key) for main, key in enumerate((b"a", b"b", b"c", b"d"), 1)}
        self.write(*rows.values())
        for key, range_end, promise, wanted in (
            (b"b", None, _SINGLE, [b"b"]),
            (b"bb", None, _SINGLE, []),
            (b"b", b"d", _BOUNDED, [b"b", b"c"]),
            (b"b", b"b\x00", _BOUNDED, [b"b"]),
            (b"b", b"b", _BOUNDED, []),
            (b"d", b"a", _BOUNDED, []),
            (b"a", b"", _BOUNDED, []),
            (b"b", FROM_KEY, _ENDLESS, [b"b", b"c", b"d"]),
            (b"", FROM_KEY, _ENDLESS, [b"a", b"b", b"c", b"d"]),
            (FROM_KEY, FROM_KEY, _ENDLESS, [b"a", b"b", b"c", b"d"]),
            (b"e", FROM_KEY, _ENDLESS, []),
        ):
            self.assert_result(
                self.backend.range_at(key, range_end, EVERYTHING),
                [rows[key] for key in wanted],
                promise,
                f"{key!r} and {range_end!r}",
            )

    def test_range_is_in_bytewise_key_order(self) -> None:
        """Keys are sorted bytewise, including zeros, high bytes, prefixes and invalid UTF-8."""
        keys = [
            *(b"\x00", b"\x00\x00", b"\x00\xff", b"A", b"B", b"a", b"a\x00", b"a\x00\x00", b"a\x00b", b"a ", b"aa"),
            *(b"a\xff", b"a\xff\xff", b"b", b"\x7f", b"\x80", b"\xc3\xa4", b"\xff", b"\xff\x00", b"\xff\xff"),
        ]
        rows = {key: put(main, key) for main, key in enumerate(keys, 1)}
        self.write(*rows.values())
        ordered = sorted(keys)
        found = self.backend.range_at(b"\x00", FROM_KEY, EVERYTHING)
        self.assert_result([row.key for row in found], ordered, _IN_ORDER)
        for key in ordered:
            self.assert_result(self.backend.range_at(key, None, EVERYTHING), [rows[key]], _SINGLE, repr(key))
            found = self.backend.range_at(key, key + b"\x00", EVERYTHING)
            self.assert_result(found, [rows[key]], _BOUNDED, f"{key!r} and {key + bytes(1)!r}")
        found = self.backend.range_at(b"a", b"b", EVERYTHING)
        self.assert_result([row.key for row in found], [key for key in ordered if b"a" <= key < b"b"], _IN_ORDER)

    def test_large_keys(self) -> None:
        """Keys of up to 1 MiB are distinct and sorted, even if they only differ in the last byte."""
        large = bytes(range(256)) * (MIB // 256 - 1) + bytes(255)
        keys = [large[:5_000], large[:5_000] + b"\x00", large + b"\x00", large + b"\x01", large + b"\xff"]
        rows = [put(main, key) for main, key in enumerate(keys, 1)]
        self.write(*rows)
        promise = "range_at() has to compare keys of 1 MiB up to their last byte"
        self.assert_result(self.backend.range_at(b"", FROM_KEY, EVERYTHING), rows, promise)
        self.assert_result(self.backend.range_at(keys[3], None, EVERYTHING), rows[3:4], promise)
        self.assert_result(self.backend.range_at(keys[1], keys[4], EVERYTHING), rows[1:4], promise)
        self.write(put(10, keys[3]), tombstone(11, keys[2]))
        self.compact_all(11)
        promise = "compact() has to compare keys of 1 MiB up to their last byte"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [rows[0], rows[1], rows[4], put(10, keys[3])], promise)

    def test_long_keys_in_any_order(self) -> None:
        """Keys with a long common beginning are sorted, and no page loses one, in whatever order they were written."""
        keys = [b"a", b"m", b"z", *(b"m" * size + bytes([end]) for size in (1_023, 1_500, 4_000) for end in range(7))]
        Random(1).shuffle(keys)
        self.write(*(put(main, key) for main, key in enumerate(keys, 1)))
        keys.sort()
        self.assert_result([row.key for row in self.backend.range_at(b"", FROM_KEY, EVERYTHING)], keys, _IN_ORDER)
        if isinstance(self.backend, PagedBackend):
            for position, key in enumerate(keys, 1):
                page = [row.key for row in self.backend.keys_at(key + b"\0", FROM_KEY, EVERYTHING, 3)]
                self.assert_result(
                    page, keys[position : position + 3], "keys_at() has to return the next keys in order"
                )

    def test_range_in_the_past(self) -> None:
        """A range at an old revision returns each key's newest row up to it, without keys that were deleted by then."""
        rows = [
            put(1, b"a", b"1"),
            put(2, b"b", b"2"),
            put(3, b"a", b"3"),
            tombstone(3, b"b", sub=1),
            put(3, b"c", b"4", sub=2),
            put(4, b"b", b"5"),
            tombstone(5, b"a"),
        ]
        self.write(*rows)
        a1, b2, a3, _, c3, b4, _ = rows
        promise = (
            "range_at(…, last) has to return the newest row up to last of each key, and nothing for a key whose newest "
            "row is a tombstone"
        )
        for last, wanted in (
            (pack(1) - 1, []),
            (pack(1), [a1]),
            (pack(3) - 1, [a1, b2]),
            (pack(3), [a3, b2]),
            (pack(3, 1), [a3]),
            (pack(4) - 1, [a3, c3]),
            (pack(5) - 1, [a3, b4, c3]),
            (pack(5), [b4, c3]),
        ):
            self.assert_result(self.backend.range_at(b"", FROM_KEY, last), wanted, promise, f"last={last}")
        self.assert_result(self.backend.range_at(b"a", None, pack(4)), [a3], promise)
        self.assert_result(self.backend.range_at(b"a", None, pack(5)), [], promise)
