"""Changes of the key while the database fails, is replaced, and loses its last transactions."""

import contextlib  # trial would take a name "suppress" for its list of warnings
from collections.abc import Iterable
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.encryption import MARKER, NEW, OLD, change_key, keyring, opened
from tests.support.selection import slow
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Backend, BackendError, Batch, Bucket, OriginRecord, RevisionTime
from twistedkv.storage.contract import EVERYTHING, put, tombstone
from twistedkv.storage.copying import batches_of, hash_database
from twistedkv.storage.memory import MemoryBackend

KEYS = (OLD, NEW, b"t" * 32)


class FaultyBackend(MemoryBackend):
    """Refuses changes on demand, and can go back to its last sync."""

    def __init__(self) -> None:
        super().__init__()
        self.is_failing = False
        self._durable: list[Batch] = []

    def write(self, batch: Batch) -> None:
        self._check()
        super().write(batch)

    def replace(self, batches: Iterable[Batch]) -> None:
        self._check()
        super().replace(batches)

    def sync(self) -> None:
        self._check()
        self._durable = list(batches_of(self))

    def lose_power(self) -> None:
        super().replace(self._durable)

    def _check(self) -> None:
        if self.is_failing:
            raise BackendError("the disk is full")


def content(backend: Backend) -> bytes:
    return hash_database(backend, lambda done, total: None)


def random_batch(dice: Random, main: int) -> Batch:
    key = dice.choice((b"a", b"b", b"c"))
    row = tombstone(main, key) if dice.random() < 0.2 else put(main, key, MARKER + key)
    records = {(Bucket.AUTH_USERS, key): MARKER, (Bucket.CLUSTER, b"twistedkvFeatureLevel"): b"%d" % main}
    return Batch(
        [row],
        dict(dice.sample(list(records.items()), 1)),
        [RevisionTime(main, main)],
        [OriginRecord(main, main, MARKER)],
    )


class KeyChangeTests(SynchronousTestCase):
    @slow
    def test_any_order_in_memory(self) -> None:
        """Whatever happens between the steps, the content stays equal, and in the end one key opens all of it."""
        for seed in range(40):
            self.run_at_random(Random(seed))

    def run_at_random(self, dice: Random) -> None:
        inner, expected = FaultyBackend(), FaultyBackend()
        first = random_batch(dice, 2)
        for each in (inner, expected):  # from before encryption was switched on
            each.write(first)
            each.sync()
        key = OLD
        backend = opened(inner, key, *KEYS)
        for main in range(3, 40):
            inner.is_failing = dice.random() < 0.2
            with contextlib.suppress(BackendError):
                match dice.choice(("write", "write", "new key", "step", "finish", "snapshot", "sync", "crash")):
                    case "write":
                        batch = random_batch(dice, main)
                        if inner.is_failing:
                            self.assertRaises(BackendError, backend.write, batch)
                            inner.is_failing = False
                        backend.write(batch)
                        expected.write(batch)
                    case "new key":
                        key = dice.choice(KEYS)
                        backend.keyring.adopt(keyring(key))
                    case "step":
                        backend.rewrite_some()
                    case "finish":
                        change_key(backend)
                        expected.sync()
                    case "snapshot":
                        backend.replace(list(batches_of(expected)))
                    case "sync":
                        backend.sync()
                        expected.sync()
                    case "crash":
                        inner.lose_power()
                        expected.lose_power()
                        backend = opened(inner, key, *KEYS)
            self.assertEqual(content(backend), content(expected))
        inner.is_failing = False
        change_key(backend)
        inner.lose_power()
        self.assertEqual(content(opened(inner, key)), content(expected))
        self.assertNotIn(MARKER.decode(), repr(list(batches_of(inner))))

    def test_snapshot_instead_of_a_failed_write(self) -> None:
        """A write that a snapshot has made obsolete is never repeated, so it must not hold up the change."""
        inner = FaultyBackend()
        backend = opened(inner, OLD)
        inner.is_failing = True
        self.assertRaises(BackendError, backend.write, Batch([put(2, b"a")]))
        inner.is_failing = False
        backend.replace([Batch([put(3, b"a")])])
        change_key(backend)
        self.assertEqual(backend.needed, [keyring(OLD).current])

    def test_back_to_the_former_key(self) -> None:
        """Rows get the former key again, although no step was taken while the other key was the current one."""
        rows = [put(2, b"a", MARKER), put(3, b"b", MARKER)]
        url = f"sqlite:///{self.mktemp()}"
        with contextlib.closing(opened(open_backend(url), OLD)) as backend:
            backend.write(Batch(rows[:1]))
            change_key(backend)
            backend.keyring.adopt(keyring(NEW))
            backend.write(Batch(rows[1:]))
            backend.keyring.adopt(keyring(OLD))
            change_key(backend)
        with contextlib.closing(opened(open_backend(url), OLD)) as backend:
            self.assertEqual(backend.scan(0, EVERYTHING, 10), rows)
