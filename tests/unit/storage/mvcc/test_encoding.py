"""Rows that are encoded in bulk have the same bytes as protobuf's."""

import sqlite3
from contextlib import closing
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.storage.backend import MAX_MAIN, SUB_MASK, Batch, DamagedError, RevisionRow, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.encoding import encode_rows, revision_keys
from twistedkv.storage.paging import RowColumns, scan_columns
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.sqlite import SQLite

NUMBERS = (1, 127, 128, 129, 255, 256, 16_383, 16_384, 1 << 21, MAX_MAIN)


class EncodingTests(SynchronousTestCase):
    def check(self, pairs: list[KeyValue]) -> None:
        rows = [
            RevisionRow(pack(kv.mod_revision, 5), kv.key, kv.create_revision, kv.version, kv.lease, kv.value, False)
            for kv in pairs
        ]
        self.assertEqual(encode_rows(rows), [kv.SerializeToString() for kv in pairs])

    def test_numbers(self) -> None:
        """Revisions and versions are right at each length of a varint."""
        self.check(
            [
                KeyValue(key=b"k", create_revision=created, mod_revision=modified, version=version)
                for created, modified, version in product((0, *NUMBERS), NUMBERS, (0, 1, 128))
            ]
        )

    def test_lengths_and_leases(self) -> None:
        """Keys and values may have any length, and leases any sign."""
        self.check(
            [
                KeyValue(key=bytes(key), create_revision=2, mod_revision=2, version=1, value=bytes(value), lease=lease)
                for key, value, lease in product((1, 128), (0, 127, 128, 200_000), (0, 1, -1, 2**63 - 1, -(2**63)))
            ]
        )

    def test_rows_without_a_value(self) -> None:
        """A tombstone has only its key and a longer revision, and a row that only raises the revision is empty."""
        rows = [
            RevisionRow(pack(3, SUB_MASK), b"k", 0, 0, 0, b"", True),
            RevisionRow(pack(4), b"", 0, 0, 0, b"", False),
        ]
        self.assertEqual(encode_rows(rows), [b"\n\x01k", b""])
        self.assertEqual(
            revision_keys(RowColumns.of(rows)),
            [bytes(7) + b"\x03_" + bytes(5) + b"\x3f\xff\xfft", bytes(7) + b"\x04_" + bytes(8)],
        )


class PageTests(SynchronousTestCase):
    def test_pages(self) -> None:
        """SQLite, which collects the columns itself, gives the same pages as another backend, within both limits."""
        rows = [RevisionRow(pack(main, 1), b"k", 2, main, 7, bytes(main * 10), False) for main in range(2, 12)]
        rows.append(RevisionRow(pack(12), b"k", 0, 0, 0, b"", True))
        for backend in (MemoryBackend(), SQLBackend(SQLite(parse_url(f"sqlite:///{self.mktemp()}")))):
            backend.open()
            self.addCleanup(backend.close)
            backend.write(Batch(rows))
            for first, last, limit, limit_bytes, expected, more in (
                (0, pack(99), 99, 9_999, rows, False),
                (pack(3, 1), pack(5, 1), 99, 9_999, rows[1:4], False),
                (pack(13), pack(99), 99, 9_999, [], False),
                (0, pack(99), 2, 9_999, rows[:2], True),
                (0, pack(99), 99, 53, rows[:3], True),
            ):
                page = scan_columns(backend, first, last, limit, limit_bytes)
                self.assertEqual((list(zip(*page.columns, strict=True)), page.more), (expected, more))


class DamageTests(SynchronousTestCase):
    @slow
    def test_each_field_and_type(self) -> None:
        """Reading by columns finds any changed field, also if its type has changed, or other rows have no checksum."""
        rows = [RevisionRow(pack(main), b"k", 2, main, 7, b"v", False) for main in range(2, 5)]
        rows.append(RevisionRow(pack(5), b"k", 0, 0, 0, b"", True))
        path = self.mktemp()
        backend = SQLBackend(SQLite(parse_url(f"sqlite:///{path}")))
        self.addCleanup(backend.close)
        columns = (*RevisionRow._fields[1:], "checksum")
        for column, value, main in product(columns, ("99", "'text'", "x'00'", "1.5"), (3, 5)):
            backend.open()
            backend.replace([Batch(rows)])
            backend.close()
            with closing(sqlite3.connect(path)) as other, other:
                other.execute(f"UPDATE revisions SET {column} = {value} WHERE revision = {pack(main)}")
                if column == "version":
                    other.execute(f"UPDATE revisions SET checksum = NULL WHERE revision = {pack(2)}")
            backend.open()
            with self.subTest(column=column, value=value, main=main):
                self.assertRaises(DamagedError, scan_columns, backend, 0, pack(99), 99)
            backend.close()
