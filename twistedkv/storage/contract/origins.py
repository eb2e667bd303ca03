"""The part of the contract about authors and messages, and about the latest changes of some keys."""

from twisted.trial.unittest import SkipTest

from twistedkv.storage.backend import FROM_KEY, MAX_MAIN, Batch, OriginRecord, pack
from twistedkv.storage.changes import FindsChanges, within
from twistedkv.storage.contract.case import BackendCase, put, tombstone
from twistedkv.storage.optional import method_of
from twistedkv.storage.origins import AuthoredBackend, FindsOrigins


class OriginsContract(BackendCase):
    """Tests :class:`AuthoredBackend`, :class:`FindsOrigins` and :class:`FindsChanges`."""

    def test_origins_stay_as_long_as_their_rows(self) -> None:
        """Origins are stored, replaced, and deleted by the compaction that deletes their last row."""
        backend = self.backend
        if not isinstance(backend, AuthoredBackend):
            raise SkipTest("this backend does not store origins")
        rows = [put(main, b"stays" if main in (5, 12) else b"often") for main in range(2, 14)]
        records = [OriginRecord(last, first, b"\0\xff%d" % last) for first, last in [(2, 3), (4, 7), (9, 9), (13, 13)]]
        for limit in (1, 3, 100):
            backend.replace([Batch(rows[:6]), Batch(origins=records[:2])])
            backend.write(Batch(rows[6:], origins=records[2:]))
            promise = "scan_origins() has to return the first records that end within its bounds"
            self.assert_result(backend.scan_origins(4, 13, 2), records[1:3], promise)
            found = method_of(backend, FindsOrigins.origins_at)([2, 3, 4, 13, 14])
            self.assert_result(sorted(found), [*records[:2], records[3]], "origins_at() has to return their records")
            for compacted, kept in [(3, [3, 7, 9, 13]), (9, [7, 9, 13]), (11, [7, 13]), (12, [13])]:
                self.compact_all(compacted, limit)
                left = [record.last for record in backend.scan_origins(0, MAX_MAIN, 10)]
                self.assert_result(left, kept, "compact() has to delete just the origins without rows", f"{compacted=}")

    def test_next_changes(self) -> None:
        """A search that is not declined has all changes of the range, up to the revision that it has reached."""
        keys = [b"a", *[b"c"] * 70, b"b" * 2_000, b"b", b"a"]
        rows = [put(2 + at // 2, key, sub=at % 2) for at, key in enumerate(keys)] + [tombstone(39, b"a")]
        self.write(*rows)
        for key, end in [(b"a", b"a\0"), (b"a", b"c"), (b"b", FROM_KEY), (b"b" * 2_001, b"c"), (b"d", b"e")]:
            for first, last, limit in [(0, pack(39), 9), (pack(2, 1), pack(38), 1), (pack(30), pack(60), 2)]:
                if found := method_of(self.backend, FindsChanges.next_changes)(key, end, first, last, limit):
                    wanted = [row.revision for row in rows if within(row.key, key, end) and first <= row.revision]
                    promise = "next_changes() has to return the first rows of the range, within its bounds"
                    self.assert_result(found.revisions, [each for each in wanted if each <= found.last], promise)
                    self.assert_result(
                        (first <= found.last <= last, len(found.revisions) <= limit), (True, True), promise
                    )

    def test_latest_changes(self) -> None:
        """The latest changes of a range are found, however many changes of other keys follow them."""
        long = b"b" * 2_000
        rows = [put(2, b"a"), put(2, long + b"1", sub=1), tombstone(3, b"a"), put(4, long + b"2"), put(5, b"b")]
        rows += [put(6 + at // 10, b"c", sub=at % 10, version=2) for at in range(10_100)] + [put(1_100, b"a")]
        self.write(*rows)
        latest_changes = method_of(self.backend, FindsChanges.latest_changes)
        for key, end in [(b"a", b"a\0"), (b"a", b"c"), (b"b", FROM_KEY), (long + b"1", long + b"2"), (b"d", b"e")]:
            for first, last, limit in [(0, pack(1_100), 1), (0, pack(2_000), 9), (pack(3), pack(1_099), 2)]:
                found = [row for row in rows if within(row.key, key, end) and first <= row.revision <= last]
                wanted = [(row.revision, row.key, row.version) for row in found[::-1][:limit]]
                promise = "latest_changes() has to return the last rows of the range, descending"
                self.assert_result(latest_changes(key, end, first, last, limit), wanted, promise, f"{key[:9]!r}")
