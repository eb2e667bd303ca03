"""The part of the contract about rows: writing them, and reading them by revision."""

from twistedkv.storage.backend import FROM_KEY, MAX_MAIN, SUB_MASK, BackendError, Bucket, RevisionRow, pack
from twistedkv.storage.contract.case import EVERYTHING, MIB, BackendCase, put, tombstone


class RowContract(BackendCase):
    """Tests that rows are complete and in order."""

    def test_new_database_is_empty(self) -> None:
        """A new database has no rows and no records."""
        promise = "a new database has to be empty"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [], promise)
        self.assert_result(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [], promise)
        for bucket in Bucket:
            self.assert_result(self.backend.records(bucket), {}, promise)

    def test_rows_are_returned_unchanged(self) -> None:
        """Every field of a row keeps its value and type."""
        rows = [
            put(1, b"key", b"value", version=7, lease=0x1234),
            put(2, b"\x00\xff", b"\x00" * 3, sub=5),
            put(3, b"lowest lease", lease=-(2**63)),
            put(4, b"highest lease", b"", lease=2**63 - 1),
            put(5, b"large", b"\xff" * 2 * MIB),
            tombstone(6, b"key"),
            RevisionRow(pack(7), b"", 0, 0, 0, b"", False),  # This row only raises the revision.
            RevisionRow(pack(MAX_MAIN, SUB_MASK), b"last", MAX_MAIN, 2**63 - 1, 0, b"", False),
        ]
        self.write(*rows)
        found = self.backend.scan(0, EVERYTHING, 100)
        self.assert_result(found, rows, "scan() has to return every field of a row as it was written")
        for row, wanted in zip(found, rows, strict=True):
            self.assert_result(type(row), RevisionRow, "scan() has to return rows of the class RevisionRow")
            self.assert_result(
                [type(field) for field in row[:-1]],
                [type(field) for field in wanted[:-1]],
                "scan() has to return every field of a row with the type that was written",
            )

    def test_scan_ascends_between_both_bounds(self) -> None:
        """A scan includes both bounds, and sorts by main and sub revision."""
        rows = [put(main, b"key", sub=sub) for main in (1, 2, 3) for sub in (0, 1, 2)]
        self.write(*rows[:5])
        self.write(*rows[5:])
        for first, last, wanted in (
            (pack(1, 1), pack(3, 1), rows[1:8]),
            (pack(2), pack(3) - 1, rows[3:6]),
            (pack(3), pack(2), []),
            (pack(4), EVERYTHING, []),
        ):
            self.assert_result(
                self.backend.scan(first, last, 100),
                wanted,
                "scan(first, last, …) has to return the rows from first to last, including both, in ascending order",
                f"{first} and {last}",
            )

    def test_scan_stops_at_its_limit(self) -> None:
        """A scan returns the first rows up to its limit, and can be continued after the last one."""
        rows = [put(main, b"key") for main in range(1, 301)]
        self.write(*rows)
        for first, limit, wanted in (
            (0, 1, rows[:1]),
            (rows[9].revision + 1, 150, rows[10:160]),
            (0, 301, rows),
        ):
            self.assert_result(
                self.backend.scan(first, EVERYTHING, limit),
                wanted,
                "scan(first, last, limit) has to return the first rows up to its limit, or all if there are fewer",
                f"limit={limit}",
            )

    def test_batches_of_every_size_are_complete(self) -> None:
        """No row is lost or duplicated, whatever the size of the batch."""
        rows = [put(main, b"%d" % (main % 7), b"%d" % main) for main in range(1, 1_500)]
        written = 0
        for size in (1, 2, 7, 8, 9, 31, 33, 127, 128, 129, 300, 0, 700):
            self.write(*rows[written : written + size])
            written += size
            self.assert_result(
                self.backend.scan(0, EVERYTHING, 10_000),
                rows[:written],
                "write() has to store each row of a batch exactly once",
                f"{size} rows",
            )

    def test_large_batch(self) -> None:
        """A batch can be larger than a database's limit for one statement, by its values or by its keys."""
        rows = [put(main, b"key", bytes([main]) * MIB) for main in range(1, 41)]
        rows += [put(main, bytes([main]) * MIB) for main in range(41, 81)]
        for batch in (rows[:40], rows[40:]):
            try:
                self.write(*batch)
            except BackendError as error:
                self.fail(f"write() has to store a batch of 40 MiB: it raised {error!r}")
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), rows, "write() has to store a batch of 40 MiB")

    def test_rows_by_revision(self) -> None:
        """Rows are found by exact revision, in order and without duplicates; unknown revisions are ignored."""
        rows = [put(main, b"key", b"%d" % main) for main in range(1, 1_201)]
        self.write(*rows)
        mixed = [rows[8].revision, pack(2, 1), rows[3].revision, rows[8].revision, pack(9_999)]
        for revisions, wanted in (
            ([], []),
            ([rows[6].revision], rows[6:7]),
            (mixed, [rows[3], rows[8]]),
            ([row.revision for row in reversed(rows)], rows),
        ):
            self.assert_result(
                self.backend.rows(revisions),
                wanted,
                "rows(revisions) has to return the rows with exactly these revisions, each once, in ascending order, "
                "and to ignore unknown revisions",
            )
