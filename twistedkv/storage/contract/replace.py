"""The part of the contract about :meth:`~twistedkv.storage.backend.Backend.replace`, which must be atomic."""

from collections.abc import Iterator, Sequence
from random import Random
from weakref import ref

from twistedkv.storage.backend import FROM_KEY, BackendError, Batch, Bucket, RevisionRow, pack
from twistedkv.storage.contract.case import EVERYTHING, BackendCase, put, survivors, tombstone

_MARK = (Bucket.META, b"mark")
_REPLACED = "replace() has to leave exactly the rows and records of the new batches"
_UNCHANGED = "replace() must not change anything when it raises an error"
_USABLE = "write(), range_at() and compact() have to work as usual after replace()"


class _BrokenSourceError(OSError):
    """The iterable of batches has failed, for example because it cannot read a file."""


class _Rows(list[RevisionRow]):
    """A list that supports weak references."""


class ReplaceContract(BackendCase):
    """Tests that a replacement is atomic, and that the backend works normally afterwards."""

    def old_state(self) -> list[RevisionRow]:
        """Write some rows, only partly indexed, and records in every bucket. Returns the rows."""
        rows = [put(main, b"key%d" % (main % 7), b"%d" % main) for main in range(100, 400)]
        rows += [tombstone(400, b"key1"), put(401, b"only old")]
        records: dict[tuple[Bucket, bytes], bytes | None] = {(bucket, b"old"): b"old" for bucket in Bucket}
        self.backend.write(Batch(rows[:200], {**records, _MARK: b"old"}))
        self.backend.range_at(b"", FROM_KEY, EVERYTHING)
        self.write(*rows[200:])
        return rows

    def assert_old_state(self, rows: list[RevisionRow]) -> None:
        """Assert that exactly the :meth:`old_state` is there, and that more can be written."""
        self.assert_result(self.backend.scan(0, EVERYTHING, 10_000), rows, _UNCHANGED)
        self.assert_ranges(rows, _UNCHANGED)
        for bucket in Bucket:
            mark = {b"mark": b"old"} if bucket is Bucket.META else {}
            self.assert_result(self.backend.records(bucket), {b"old": b"old", **mark}, _UNCHANGED)
        more = [put(402, b"key1", b"more"), put(403, b"key1", b"and more")]
        self.write(*more)
        self.assert_ranges(rows + more, _USABLE)
        self.assert_result(self.compact_all(403, 50), len(rows) + 2 - len(survivors(rows + more, 403)), _USABLE)
        self.assert_result(self.backend.scan(0, EVERYTHING, 10_000), survivors(rows + more, 403), _USABLE)

    def assert_ranges(self, rows: Sequence[RevisionRow], promise: str) -> None:
        """Assert that ranges return the same as ``rows``, at the current and some old revisions."""
        last = rows[-1].revision if rows else 0
        for bound in (EVERYTHING, last // 2, last // 3):
            by_key = {row.key: row for row in rows if row.revision <= bound}
            live = sorted((row for row in by_key.values() if not row.tombstone), key=lambda row: row.key)
            self.assert_result(self.backend.range_at(b"", FROM_KEY, bound), live, promise)
            for row in live[:3]:
                self.assert_result(self.backend.range_at(row.key, None, bound), [row], promise)

    def test_replacing_removes_the_old_data(self) -> None:
        """Afterwards only the new data exists. Its revisions may be lower than the old ones."""
        self.old_state()
        rows = [put(3, b"key1"), put(4, b"new"), tombstone(6, b"new"), put(7, b"newer", sub=2)]
        records: dict[tuple[Bucket, bytes], bytes | None] = {(bucket, b"new"): b"" for bucket in Bucket}
        later: dict[tuple[Bucket, bytes], bytes | None] = {_MARK: b"new", (Bucket.AUTH, b"new"): None}
        self.backend.replace([Batch(rows[:1], records), Batch(rows[1:2]), Batch(), Batch(rows[2:], later)])
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), rows, _REPLACED)
        self.assert_ranges(rows, _REPLACED)
        for bucket in Bucket:
            found = {b"new": b""} if bucket is not Bucket.AUTH else {}
            mark = {b"mark": b"new"} if bucket is Bucket.META else {}
            self.assert_result(self.backend.records(bucket), {**found, **mark}, _REPLACED)
        self.assert_result(self.backend.range_at(b"only old", None, EVERYTHING), [], _REPLACED)

    def test_replacing_by_nothing(self) -> None:
        """A state can be replaced with nothing, and new data can be written afterwards."""
        self.old_state()
        self.backend.replace([])
        promise = "replace([]) has to delete all rows and records"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [], promise)
        self.assert_result(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [], promise)
        for bucket in Bucket:
            self.assert_result(self.backend.records(bucket), {}, promise)
        self.write(put(1, b"key"))
        self.assert_ranges([put(1, b"key")], _USABLE)

    def test_failure_of_the_source_leaves_the_old_state(self) -> None:
        """An error from the iterable of batches is passed on unchanged, at any point, and the old state is intact."""
        for after in (0, 1, 3):
            rows = self.old_state()

            def batches(after: int = after) -> Iterator[Batch]:
                for number in range(after):
                    new = [put(main, b"new%d" % main) for main in range(1 + 500 * number, 501 + 500 * number)]
                    yield Batch(new, {_MARK: b"new", (Bucket.LEASES, b"old"): None})
                raise _BrokenSourceError

            self.assert_error(
                _BrokenSourceError,
                "replace() has to pass on an error of the iterable unchanged",
                self.backend.replace,
                batches(),
            )
            self.assert_old_state(rows)
            self.backend.replace([])

    def test_refused_replacement_leaves_the_old_state(self) -> None:
        """If the database rejects the new data, here because of a duplicate revision, nothing changes."""
        rows = self.old_state()
        batches = [Batch([put(1, b"a"), put(2, b"b")], {_MARK: b"new"}), Batch([put(2, b"c")]), Batch([put(3, b"d")])]
        promise = "replace() has to raise BackendError if two of the new rows have the same revision"
        self.assert_error(BackendError, promise, self.backend.replace, batches)
        self.assert_old_state(rows)

    def test_batches_are_released_one_by_one(self) -> None:
        """Batches are released one by one, so that together they may be larger than memory."""
        self.old_state()
        watched: list[ref[_Rows]] = []
        held: list[int] = []

        def batches() -> Iterator[Batch]:
            for main in range(1, 20):
                rows = _Rows([put(main, b"key", bytes(1_000))])
                watched.append(ref(rows))
                batch = Batch(rows)
                del rows
                held.append(sum(reference() is not None for reference in watched))
                yield batch

        self.backend.replace(batches())
        self.assert_promise(
            max(held) <= 3,  # The backend may hold the previous batch, and this generator refers to two more.
            "replace() has to release each batch when it requests the next one",
            f"it held {max(held) - 2} batches",
        )

    def test_normal_use_after_a_large_replacement(self) -> None:
        """After replacing thousands of rows, writes, queries and compaction work."""
        self.old_state()
        dice = Random(1)
        rows = []
        for main in range(1, 9_000):
            key = b"%d" % dice.randrange(1_000)
            rows.append(tombstone(main, key) if dice.random() < 0.2 else put(main, key, b"%d" % main))
        self.backend.replace(Batch(rows[start : start + 700]) for start in range(0, len(rows), 700))
        self.assert_result(self.backend.scan(0, EVERYTHING, 100_000), rows, _REPLACED)
        self.assert_ranges(rows, _REPLACED)
        more = [put(main, b"%d" % dice.randrange(1_000), b"more") for main in range(9_000, 9_100)]
        self.write(*more)
        rows += more
        self.assert_ranges(rows, _USABLE)
        wanted = survivors(rows, 8_990)
        self.assert_result(self.compact_all(8_990, 1_000), len(rows) - len(wanted), _USABLE)
        self.assert_result(self.backend.scan(0, EVERYTHING, 100_000), wanted, _USABLE)
        self.assert_result(self.backend.surviving(pack(8_991), EVERYTHING, 8_990, 1_000), wanted[-109:], _USABLE)

    def test_replacement_survives_reopening(self) -> None:
        """After a sync, the new state survives reopening without any of the old one, and more can be written."""
        self.needs_durability()
        self.old_state()
        rows = [put(main, b"key%d" % (main % 5)) for main in range(1, 400)]
        self.backend.replace([Batch(rows[:300], {_MARK: b"new"}), Batch(rows[300:])])
        self.backend.sync()
        self.reopen()
        promise = "only the data written by replace() has to be there after sync(), close() and open()"
        self.assert_result(self.backend.scan(0, EVERYTHING, 1_000), rows, promise)
        self.assert_result(self.backend.records(Bucket.META), {b"mark": b"new"}, promise)
        self.write(put(400, b"key0"))
        self.reopen()
        self.assert_ranges([*rows, put(400, b"key0")], _USABLE)
