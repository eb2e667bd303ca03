"""A backend with encryption keeps the contract, hides its values, and changes its key."""

import sqlite3
from contextlib import closing
from inspect import signature
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.encryption import MARKER, NEW, OLD, beginning, files_with, keyring
from tests.support.selection import slow
from tests.support.storage.contract import CountsLines, without_sql
from tests.unit.storage.soundbackends import BasicBackend, LastingBackend
from twistedkv.app.data.urls import open_backend
from twistedkv.config.load import load_config
from twistedkv.server.integrity.check import check_database
from twistedkv.server.integrity.faults import FaultCollector
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import FEATURE_LEVEL
from twistedkv.state.cluster.levels import OWN_LEVEL
from twistedkv.storage.backend import Batch, Bucket, DamagedError, OriginRecord, RevisionTime, pack
from twistedkv.storage.capabilities import OPTIONAL, Capabilities
from twistedkv.storage.columns import NODE
from twistedkv.storage.contract import EVERYTHING, BackendContract, put
from twistedkv.storage.copying import hash_database
from twistedkv.storage.encryption import database
from twistedkv.storage.encryption.database import EncryptedBackend, encrypted
from twistedkv.storage.keyring import MissingKeyError
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.loading import load

ROWS = [put(number, b"key%d" % number)._replace(value=MARKER * number**3) for number in range(2, 9)]
RECORDS = {
    (Bucket.AUTH_USERS, b"root"): MARKER,
    (Bucket.AUTH_USERS, b"guest"): b"",
    (Bucket.DIRECTORY, b"/1/a"): NODE.pack(0, 1, 1, 0, 0) + MARKER,
    (Bucket.DIRECTORY_EVENTS, b"1"): MARKER,
    (Bucket.CLUSTER, FEATURE_LEVEL): b"2",
    (Bucket.META, b"revision"): b"8",
}


def content(backend) -> bytes:
    return hash_database(backend, lambda done, total: None)


def change_key(backend) -> None:
    while not backend.rewrite_some():
        pass
    while not backend.erase_some():
        pass
    backend.forget_former_keys()


@without_sql
class ContractTests(CountsLines, BackendContract, SynchronousTestCase):
    def setUp(self) -> None:
        self.disk: dict[str, object] = {}
        super().setUp()

    def make_backend(self):
        return encrypted(LastingBackend(self.disk), keyring(OLD))


class EncryptedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(database, "STEP_ROWS", 2)
        self.directory = Path(self.mktemp()).resolve()
        self.directory.mkdir()
        self.url = f"sqlite:///{self.directory}/db"
        self.backend = open_backend(self.url)

    def open(self, *keys: bytes):
        self.backend.close()
        self.backend = encrypted(open_backend(self.url), keyring(*keys) if keys else None)
        self.addCleanup(self.backend.close)
        self.backend.open()
        return self.backend

    def fill(self, *keys: bytes) -> bytes:
        backend = self.open(*keys)
        backend.write(Batch(ROWS, dict(RECORDS)))
        backend.count_at(b"a", b"z", EVERYTHING)  # fills key_revisions
        if keys:
            change_key(backend)
        return content(backend)

    @slow
    def test_switching_on_and_a_new_key(self) -> None:
        """With a restart after each step, the content stays equal, and nothing remains of the former form."""
        expected = self.fill()
        for keys, former in (((OLD,), MARKER), ((NEW, OLD), beginning(OLD))):
            self.assertTrue(files_with(self.directory, former))
            while not self.open(*keys).rewrite_some():
                self.assertEqual(content(self.open(*keys)), expected)
            change_key(self.backend)
            self.assertEqual(files_with(self.directory, former), [])
            self.assertEqual(content(self.open(keys[0])), expected)
        list(self.backend.scrub())  # raises if the index does not fit the rows
        sizes = self.backend.columns_at(b"a", b"z", EVERYTHING, 0).value_bytes
        self.assertEqual(sizes, [len(row.value) for row in ROWS])

    def test_lengths_while_switching_on(self) -> None:
        """A start finds the exact size of the keys, which quotas use, although only some values are encrypted."""
        self.fill()
        self.assertFalse(self.open(OLD).rewrite_some())
        size_bytes = sum(len(row.key) + len(row.value) for row in ROWS)
        self.assertEqual(load(self.open(OLD), 0).index.size(b"a", b"z"), (len(ROWS), size_bytes))

    def test_lengths_that_a_backend_does_not_tell(self) -> None:
        """The same for a backend that pages keys, but knows no sizes, with and without encryption."""

        class UnsizedBackend(MemoryBackend):
            columns_at = None

        size_bytes = sum(len(row.key) + len(row.value) for row in ROWS)
        for backend in (UnsizedBackend(), EncryptedBackend(UnsizedBackend(), keyring(OLD))):
            backend.write(Batch(ROWS))
            self.assertEqual(load(backend, 0).index.size(b"a", b"z"), (len(ROWS), size_bytes))

    def test_writes_do_not_delay_a_change(self) -> None:
        """A key change ends although more rows are written than it rewrites in a step."""
        self.fill()
        backend, steps = self.open(OLD), 0
        while not backend.rewrite_some():
            backend.write(Batch([put(9 + 3 * steps + each, b"new") for each in range(3)]))
            steps += 1
            self.assertLess(steps, len(ROWS))

    def test_a_backend_without_sql_is_encrypted(self) -> None:
        """A backend without SQL is encrypted, too, although it cannot overwrite a row."""
        inner = BasicBackend()
        inner.write(Batch(ROWS, dict(RECORDS)))
        expected, backend = content(inner), EncryptedBackend(inner, keyring(OLD))
        change_key(backend)
        self.assertEqual(content(backend), expected)
        self.assertNotIn(MARKER, b"".join(row.value for row in inner.scan(0, EVERYTHING, 100)))

    def test_optional_methods(self) -> None:
        """The wrapper has the optional methods of its backend, except those that would pass on ciphertext."""
        backend = self.open(OLD)
        offered = [name for name in OPTIONAL if getattr(backend.inner, name, None) is not None]
        hidden = [name for name in offered if getattr(backend, name, None) is None]
        self.assertEqual(hidden, ["scan_columns", "takes_lazy_batches"])

    def test_optional_methods_return_what_was_written(self) -> None:
        """Each optional read has the same result as without encryption, so none of them is declared wrongly."""
        rows = [*ROWS, put(9, b"key2", b"again")]
        plain, backend = open_backend(f"{self.url}-plain"), self.open(OLD)
        plain.open()
        self.addCleanup(plain.close)
        for each in (plain, backend):
            each.write(Batch(rows, times=[RevisionTime(2, 100)], origins=[OriginRecord(9, 2, b"origins")]))
        arguments = {"first": 0, "last": EVERYTHING, "end": b"z", "limit": 100, "limit_bytes": 1 << 20, "compacted": 3}
        arguments |= {"key": b"a", "range_end": b"z", "revisions": [pack(2), pack(9)], "seconds": [99]}
        arguments |= {"wanted": [(b"key2", pack(8)), (b"key2", pack(9)), (b"none", pack(9))], "max_value_bytes": 1000}
        for name in OPTIONAL.keys() - Capabilities._fields:
            if getattr(backend, name, None) is not None:
                taken = [arguments[each] for each in signature(getattr(plain, name)).parameters]
                self.assertEqual(getattr(backend, name)(*taken), getattr(plain, name)(*taken), name)

    def test_undeclared_methods_are_hidden(self) -> None:
        """A method that only the backend knows cannot be called around the encryption."""

        class Faster(MemoryBackend):
            def scan_faster(self): ...

        self.assertFalse(hasattr(EncryptedBackend(Faster(), keyring(OLD)), "scan_faster"))

    def test_missing_keys(self) -> None:
        """A start and a check name the key that they lack, also the former one during a change."""
        self.fill(OLD)
        self.open(NEW, OLD).rewrite_some()
        self.assertIn(keyring(OLD).current, str(self.assertRaises(MissingKeyError, self.open, NEW)))
        self.assertIn(keyring(NEW).current, str(self.assertRaises(MissingKeyError, self.open, OLD)))
        self.assertRaises(MissingKeyError, load_state, self.open(), load_config({}, {}))
        self.assertRaises(
            MissingKeyError, check_database, "db", open_backend(self.url), FaultCollector(), print, keyring=None
        )

    def test_earlier_releases_refuse_the_database(self) -> None:
        """An encrypted database has a feature level that earlier releases refuse."""
        self.fill(OLD)
        self.assertGreater(int(self.open().records(Bucket.CLUSTER)[FEATURE_LEVEL]), OWN_LEVEL)

    def test_moved_values(self) -> None:
        """A value under another key or revision, another user's record, and a plain value are refused."""
        self.fill(OLD)
        (row,), root = self.open().rows([pack(2)]), self.backend.records(Bucket.AUTH_USERS)[b"root"]
        backend = self.open(OLD)
        for forged in (row._replace(key=b"other"), row._replace(revision=pack(3)), row._replace(lease=1), ROWS[0]):
            backend.inner.overwrite(Batch([forged], {(Bucket.AUTH_USERS, b"guest"): root}))
            self.assertRaises(DamagedError, backend.rows, [forged.revision])
        self.assertRaises(DamagedError, backend.records, Bucket.AUTH_USERS)

    def test_views_show_keys_but_no_values(self) -> None:
        """The views show the names of keys, and the word "encrypted" in place of the values."""
        self.fill(OLD)
        with closing(sqlite3.connect(self.directory / "db")) as connection:
            for view, key in (("keys", "key2"), ("history", "key2"), ("directory", "/a")):
                self.assertIn((key, "encrypted"), connection.execute(f"SELECT key, value FROM {view}").fetchall())
