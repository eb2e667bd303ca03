"""Authors and messages in records, in an SQL database, and with encryption."""

import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.encryption import MARKER, NEW, OLD, change_key, opened
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import MAX_MAIN, Batch, Bucket, OriginRecord
from twistedkv.storage.contract import put
from twistedkv.storage.encryption import database
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.origins import find_origins, packed


class PackingTests(SynchronousTestCase):
    def test_round_trip(self):
        dice = Random(1)
        origins = {
            revision: (dice.choice(["ann", "böb", ""]), dice.choice([b""] * 5 + [b"why"]), dice.choice([0, 0, 0, 7]))
            for revision in range(2, 500)
            if dice.random() < 0.9
        }
        backend = MemoryBackend()
        backend.write(Batch(origins=packed(origins.items())))
        wanted = {revision: (author, text.decode(), first) for revision, (author, text, first) in origins.items()}
        self.assertEqual(find_origins(backend, range(600)), wanted)

    def test_users_share_records(self):
        records = packed((revision, (f"user-{revision % 7}", b"", 0)) for revision in range(1, 2_501))
        self.assertEqual([record[:2] for record in records], [(1_000, 1), (2_000, 1_001), (2_500, 2_001)])

    def test_damaged_record_names_nobody(self):
        (record,) = packed([(2, ("ann", b"", 0))])
        for at in range(len(record.data)):
            backend, data = MemoryBackend(), bytearray(record.data)
            data[at] ^= 1
            backend.write(Batch(origins=[record._replace(data=bytes(data))]))
            self.assertEqual(find_origins(backend, [2]), {})


class DatabaseTests(SynchronousTestCase):
    """A database with the origins of revisions 2 to 9, which release 1.5.0 may use for a while."""

    def setUp(self):
        self.path = Path(self.enterContext(TemporaryDirectory())) / "db"
        self.records = [OriginRecord(main + 1, main, MARKER) for main in range(2, 10, 2)]
        with closing(self.open()) as backend:
            rows = [put(main, b"key") for main in range(2, 10)]
            backend.write(Batch(rows, {(Bucket.META, b"revision"): b"9"}, origins=self.records))

    def open(self, *keys):
        backend = open_backend(f"sqlite:///{self.path}")
        if keys:
            return opened(backend, *keys)
        backend.open()
        return backend

    def origins_after(self, script, *keys):
        with closing(sqlite3.connect(self.path)) as connection:
            connection.executescript(script)
        with closing(self.open(*keys)) as backend:
            return backend.scan_origins(0, MAX_MAIN, 99)

    def test_table_is_added(self):
        self.assertEqual(self.origins_after(""), self.records)
        self.assertEqual(self.origins_after("DROP TABLE revision_origins"), [])

    def test_data_was_replaced(self):
        self.assertEqual(self.origins_after("DELETE FROM bucket_meta"), [])

    def test_table_from_a_later_moment(self):
        self.assertEqual(self.origins_after("INSERT INTO revision_origins VALUES (11, 10, x'00')"), self.records)

    def test_encryption_begins_and_the_key_changes(self):
        self.patch(database, "STEP_ROWS", 3)
        for keys in [(OLD,), (NEW, OLD)]:
            with closing(self.open(*keys)) as backend:
                change_key(backend)
            self.assertEqual(self.origins_after("", keys[0]), self.records)
            self.assertNotIn(MARKER, self.path.read_bytes())

    def test_encrypted_record_cannot_be_moved(self):
        with closing(self.open(OLD)) as backend:
            change_key(backend)
        moved = self.origins_after("UPDATE revision_origins SET first_revision = 1 WHERE last_revision = 3", OLD)
        self.assertEqual(moved, [OriginRecord(3, 1, b""), *self.records[1:]])
