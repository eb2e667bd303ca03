"""Damage that reads and the scan must find in every SQL database."""

from __future__ import annotations

from tests.support.storage.databases import OnDatabase
from twistedkv.storage.backend import FROM_KEY, Batch, Bucket, DamagedError, pack
from twistedkv.storage.contract import EVERYTHING
from twistedkv.storage.contract.case import put, tombstone
from twistedkv.storage.mvcc.encoding import encoded_page
from twistedkv.storage.mvcc.store import META_LIVE
from twistedkv.storage.sql.backend import SQLBackend

ROWS = [put(2, b"a"), put(3, b"b"), put(4, b"a", version=2), tombstone(5, b"b"), put(6, b"c")]
RECORDS = {(Bucket.META, META_LIVE): b"0", (Bucket.ALARMS, b"x"): b"1", (Bucket.ALARMS, b"y"): b"2"}
READS = {
    "scan": lambda backend: backend.scan(0, EVERYTHING, 10),
    "page": lambda backend: encoded_page(backend, 0, EVERYTHING, 10, 1000),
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
