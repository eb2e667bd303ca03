"""The part of the contract about :class:`~twistedkv.storage.backend.PagedBackend`, which a backend may leave out, and
about the functions of :mod:`twistedkv.storage.paging`.
"""

from random import Random

from twisted.trial.unittest import SkipTest

from twistedkv.storage.backend import FROM_KEY, Batch, PagedBackend, last_of, main_of
from twistedkv.storage.contract.case import EVERYTHING, BackendCase, put, tombstone
from twistedkv.storage.lookups import FindsRows, FoundRow
from twistedkv.storage.optional import method_of, overrides
from twistedkv.storage.paging import UNKNOWN, SizedBackend, columns_at, rows_page, scan_page, surviving_page

_KEYS = "keys_at(…, limit) has to return the first rows of range_at() up to limit, or all if it is 0, with empty values"
_COUNT = "count_at() has to return the number of rows that range_at() returns"
_COLUMNS = "columns_at() has to return the fields of keys_at() as lists, and the lengths of the values"
_ROWS_AT = "rows_at() has to return the row of range_at() or None, without a value that is too large"
_PAGE = "a page has to end with the row that reaches a limit, and to say whether one was reached"


class PagesContract(BackendCase):
    """Tests that a backend reads old revisions without their values. Skipped if it cannot do that."""

    @property
    def paged(self) -> PagedBackend:
        """The backend under test, as a PagedBackend."""
        if not isinstance(self.backend, PagedBackend):
            raise SkipTest("this backend has neither keys_at() nor count_at()")
        return self.backend

    def assert_pages(self, key: bytes, range_end: bytes | None, last: int) -> None:
        """Fail unless ``keys_at``, for several limits, and ``count_at`` return what ``range_at`` does."""
        whole = self.paged.range_at(key, range_end, last)
        rows = [row._replace(value=b"") for row in whole]
        asked = f"{key[-20:]!r}, {range_end and range_end[-20:]!r}, last={last}"
        for limit in (0, 1, 2, len(rows), len(rows) + 1):
            found = self.paged.keys_at(key, range_end, last, limit)
            self.assert_result(found, rows[: limit or None], _KEYS, f"{asked} and limit={limit}")
        self.assert_result(self.paged.count_at(key, range_end, last), len(rows), _COUNT, asked)
        entries = list(zip(*columns_at(self.paged, key, range_end, last, 0), strict=True))
        is_sized = overrides(self.paged, SizedBackend.columns_at)
        self.assert_result(
            entries, [(*row[:5], len(row.value) if is_sized else UNKNOWN) for row in whole], _COLUMNS, asked
        )

    def test_pages_are_limited_by_bytes(self) -> None:
        """A page ends at its limit of rows or of bytes, and has at least one row."""
        rows = [put(main, b"%03d" % main, bytes(997 if main == 50 else 7)) for main in range(1, 101)]
        self.write(*rows, tombstone(101, b"001"))
        last = rows[-1].revision
        for limit_bytes, count in ((1, 1), (20, 2), (21, 3), (491, 50), (1_490, 50), (1_491, 51), (1_991, 100)):
            pages = (
                scan_page(self.backend, 0, last, 1_000, limit_bytes),
                surviving_page(self.backend, 0, last, 100, 1_000, limit_bytes),
                rows_page(self.backend, [last + 1, *(row.revision for row in reversed(rows))], limit_bytes),
            )
            for page in pages:
                self.assert_result(page.rows, rows[:count], _PAGE, f"limit_bytes={limit_bytes}")
                self.assert_result(page.more, count < 100, _PAGE, f"limit_bytes={limit_bytes}")
        self.assert_result(scan_page(self.backend, 0, last, 40, 5_000), (rows[:40], True), _PAGE, "limit=40")
        found = surviving_page(self.backend, 0, EVERYTHING, 101, 1_000, 20)
        self.assert_result(found, (rows[1:3], True), _PAGE, "limit_bytes=20, after a row that is dropped")

    def test_keys_of_an_empty_database(self) -> None:
        """A new database has no keys."""
        self.assert_pages(b"", FROM_KEY, EVERYTHING)

    def test_keys_at_every_revision(self) -> None:
        """At each revision, the keys and their number are those of ``range_at``, also while they are compacted."""
        dice = Random(1)
        keys = [b"a", b"a\x00", b"a\xff", b"b", b"b" * 1_500, b"b" * 1_500 + b"\x00", b"c", b"\xff"]
        rows = []
        for main in range(1, 41):
            key = dice.choice(keys)
            rows.append(tombstone(main, key) if dice.random() < 0.3 else put(main, key, b"%d" % main, lease=main))
        self.paged.write(Batch(rows))
        for compacted in (0, 25):
            self.compact_all(compacted)
            for main in range(max(compacted, 1), 41, 2):
                for key, range_end in ((b"", FROM_KEY), (b"a", b"b"), (b"a\x00", keys[5]), (keys[4], FROM_KEY)):
                    self.assert_pages(key, range_end, last_of(main))
                for end in (None, b"", b"a"):
                    self.assert_pages(dice.choice(keys), end, last_of(main))

    def test_rows_of_many_keys(self) -> None:
        """``rows_at`` finds what ``range_at`` does, and no large value. Skipped if the backend does not have it."""
        if not overrides(self.backend, FindsRows.rows_at):
            raise SkipTest("this backend has no rows_at()")
        dice = Random(2)
        keys = [b"\x00", b"a", b"a\x00", b"b" * 3_500, b"b" * 3_500 + b"\x00", b"\xff"]
        rows = [put(main, dice.choice(keys), bytes(dice.choice((0, 5, 200))), lease=main) for main in range(1, 31)]
        self.write(*(tombstone(main_of(row.revision), row.key) if dice.random() < 0.3 else row for row in rows))
        wanted = [(key, last_of(main)) for key in (*keys, b"none") for main in range(1, 32)]
        for count in (0, 1, 5, len(wanted)):
            found = method_of(self.backend, FindsRows.rows_at)(dice.sample(wanted, count), 100)
            for (key, last), stored in found.items():
                expected = [
                    FoundRow(row if len(row.value) <= 100 else row._replace(value=b""), len(row.value))
                    for row in self.backend.range_at(key, None, last)
                ]
                self.assert_result([stored] if stored else [], expected, _ROWS_AT, f"{key[-20:]!r}, last={last}")

    def test_keys_after_many_deleted_ones(self) -> None:
        """However many keys were deleted, the next ones are found."""
        rows = [put(main, b"%04d" % main) for main in range(1, 1_001)]
        rows += [tombstone(1_000 + main, b"%04d" % main) for main in range(6, 990)]
        self.paged.write(Batch(rows))
        self.assert_pages(b"", FROM_KEY, EVERYTHING)
        self.assert_pages(b"0004", b"0995", EVERYTHING)
        self.assert_pages(b"0006", b"0990", EVERYTHING)
