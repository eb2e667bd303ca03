"""Damage that reads and the scan must find in every SQL database."""

from contextlib import closing, suppress

from tests.support.storage.databases import OnDatabase
from twistedkv.storage.backend import FROM_KEY, Batch, Bucket, DamagedError, pack
from twistedkv.storage.changes import FoundRevisions
from twistedkv.storage.contract import EVERYTHING
from twistedkv.storage.contract.case import put, tombstone
from twistedkv.storage.mvcc.fetching import META_COMPACTED, chunks_of, pairs_of
from twistedkv.storage.mvcc.store import META_LIVE
from twistedkv.storage.paging import scan_columns
from twistedkv.storage.sql.backend import SQLBackend

ROWS = [put(2, b"a"), put(3, b"b"), put(4, b"a", version=2), tombstone(5, b"b"), put(6, b"c")]
RECORDS = {(Bucket.META, META_LIVE): b"0", (Bucket.ALARMS, b"x"): b"1", (Bucket.ALARMS, b"y"): b"2"}
READS = {
    "scan": lambda backend: backend.scan(0, EVERYTHING, 10),
    "page": lambda backend: scan_columns(backend, 0, EVERYTHING, 10, 1000),
    "rows": lambda backend: backend.rows([pack(4)]),
    "key": lambda backend: backend.range_at(b"a", None, EVERYTHING),
    "keys": lambda backend: backend.keys_at(b"a", FROM_KEY, EVERYTHING, 0),
    "records": lambda backend: backend.records(Bucket.ALARMS),
    "scrub": lambda backend: list(backend.scrub()),
}
AT_4 = f"WHERE revision = {pack(4)}"


class ChecksumCases(OnDatabase):
    """A mixin for the tests of a backend."""

    def changed(self, *statements: str) -> SQLBackend:
        """Fill the database, change it with SQL, and open it."""
        backend = self.open_backend()
        backend.replace([Batch(ROWS, dict(RECORDS))])
        backend.close()
        for statement in statements:
            self.execute(statement)
        return self.open_backend()

    def test_damage_is_not_returned(self) -> None:
        """Each read that would return changed data, or leave out lost data, raises an error, and so does the scan."""
        for statement, reads in (
            (f"UPDATE revisions SET value = revisions.key {AT_4}", "scan page rows key"),
            (f"UPDATE revisions SET lease = 1 {AT_4}", "scan page rows key"),
            (f"UPDATE revisions SET tombstone = true {AT_4}", "scan page rows key"),
            (f"UPDATE revisions SET revision = revision + 1 {AT_4}", "scan page"),
            (f"DELETE FROM revisions {AT_4}", "scan page"),
            (f"UPDATE key_revisions SET version = 9 {AT_4}", "keys"),
            (f"DELETE FROM key_revisions {AT_4}", ""),
            ("UPDATE bucket_alarms SET value = bucket_alarms.key", "records"),
            ("DELETE FROM bucket_alarms", "records"),
        ):
            backend = self.changed(statement)
            for read in (*reads.split(), "scrub"):
                with self.subTest(statement=statement, read=read):
                    self.assertRaises(DamagedError, READS[read], backend)
            backend.close()

    def test_previous_rows(self) -> None:
        """An entry that leads to the row of another key, to no row, or is not found, gives no wrong previous row."""
        for change in (f"revision = {pack(3)}", "revision = revision + 1", f"revision = {pack(9)}"):
            backend = self.changed(f"UPDATE key_revisions SET {change} WHERE revision = {pack(2)}")
            with self.subTest(change=change):
                self.assertRaises(DamagedError, backend.previous_rows, [pack(4)])
            backend.close()
        backend = self.changed(f"DELETE FROM key_revisions {AT_4}")
        backend.write(Batch([put(7, b"a", version=3)]))
        self.assertRaises(DamagedError, backend.previous_rows, [pack(7)])

    def test_next_changes(self) -> None:
        """A search is declined if either table has lost a change of the range."""
        self.assertEqual(self.search_after(), ([pack(2), pack(4)], pack(6)))
        self.assertIsNone(self.search_after(f"DELETE FROM revisions {AT_4}", f"DELETE FROM key_revisions {AT_4}"))
        for table in ("revisions", "key_revisions"):
            for statement in (f"DELETE FROM {table} {AT_4}", f"UPDATE {table} SET revision = {pack(1)} {AT_4}"):
                with self.subTest(statement=statement):
                    self.assertIsNone(self.search_after(statement))

    def test_next_changes_within_a_transaction(self) -> None:
        """A search is also declined if both tables have lost a row in the middle of a transaction."""
        backend = self.open_backend()
        backend.replace([Batch([put(2, key, sub=sub) for sub, key in enumerate((b"x", b"a", b"y"))])])
        self.assertEqual(backend.next_changes(b"a", b"b", pack(2), pack(2, 9), 10), ([pack(2, 1)], pack(2, 9)))
        backend.close()
        for table in ("revisions", "key_revisions"):
            self.execute(f"DELETE FROM {table} WHERE revision = {pack(2, 1)}")
        self.assertIsNone(self.open_backend().next_changes(b"a", b"b", pack(2), pack(2, 9), 10))

    def search_after(self, *statements: str) -> FoundRevisions | None:
        with closing(self.changed(*statements)) as backend:
            return backend.next_changes(b"a", b"b", pack(2), pack(6), 10)

    def test_compaction(self) -> None:
        """Damage makes a compaction neither delete a live row, nor keep a deleted key, without an error."""
        for statement in (
            f"UPDATE key_revisions SET revision = revision + 1 {AT_4}",
            f"UPDATE key_revisions SET revision = {pack(5)} WHERE revision = {pack(2)}",
            f"UPDATE key_revisions SET value_bytes = -1 {AT_4}",
            f"DELETE FROM key_revisions WHERE revision = {pack(5)}",
            f"UPDATE revisions SET tombstone = true {AT_4}",
        ):
            backend, after = self.changed(statement), 0
            with self.subTest(statement=statement), suppress(DamagedError):
                while after := backend.compact(6, after, 1)[1]:
                    pass
                live = {row.key: row for row in backend.rows([row.revision for row in ROWS])}
                self.assertEqual([row for row in live.values() if not row.tombstone], [ROWS[2], ROWS[4]])
            backend.close()

    def test_vanished_row(self) -> None:
        """The lack of an evicted pair's row is damage, unless a compaction has deleted it."""
        for compacted, statements in ((b"1", [f"DELETE FROM key_revisions {AT_4}"]), (b"6", [])):
            backend = self.changed()
            old, live = (next(chunks_of(backend.columns_at(b"a", None, pack(main), 0), 1)) for main in (2, 4))
            backend.close()
            backend = self.changed(f"DELETE FROM revisions {AT_4}", *statements)
            backend.write(Batch(records={(Bucket.META, META_COMPACTED): compacted}))
            self.assertRaises(DamagedError, next(pairs_of(live)).run, backend)
            backend.close()
        backend = self.changed()
        backend.write(Batch(records={(Bucket.META, META_COMPACTED): b"6"}))
        backend.compact(5, 0, 10)
        self.assertEqual(next(pairs_of(old)).run(backend), {})

    def test_earlier_release(self) -> None:
        """Data without checksums is read as it is, and the scan gives it the checksums that a write would have."""
        tables = ("revisions", "key_revisions", "bucket_alarms")
        backend = self.changed()
        answers = {name: read(backend) for name, read in READS.items() if name != "scrub"}
        checksums = [self.select(f"SELECT checksum FROM {table} ORDER BY 1") for table in tables]
        backend.close()
        self.execute(
            "DELETE FROM bucket_meta",
            "UPDATE schema_version SET version = 5",
            *(f"ALTER TABLE {table} DROP COLUMN checksum" for table in (*tables, "bucket_meta")),
        )
        backend = self.open_backend()
        self.assertEqual({name: READS[name](backend) for name in answers}, answers)
        list(backend.scrub())
        self.assertEqual([self.select(f"SELECT checksum FROM {table} ORDER BY 1") for table in tables], checksums)
        self.assertEqual({name: READS[name](backend) for name in answers}, answers)
