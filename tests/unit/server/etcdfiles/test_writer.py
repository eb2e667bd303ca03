"""Copies of the state are consistent, even with concurrent writes."""

import os
from pathlib import Path
from random import Random
from typing import Any

import google_crc32c
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.members.workers import SteppedWorker
from tests.support.storage.etcdfiles import encode_row
from twistedkv.raft.messages import ConfState, SnapshotMeta
from twistedkv.scheduling.slices import at_once
from twistedkv.server.etcdfiles import writer as snapshot
from twistedkv.server.etcdfiles.bbolt import BoltReader
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy, copy_state, crc32c_of
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.writebehind import WriteBehind
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.clusternodes import create_nodes, set_version
from twistedkv.state.v2.records import record_changes
from twistedkv.state.v2.text import decode
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, Bucket, RevisionRow, RevisionTime, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.encoding import revision_keys
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.paging import RowColumns

ME = MemberInfo(0x1C, ("http://192.0.2.1:2380",), "m1")


class Source:
    """A store with write-behind and compaction; its storage thread runs on request. Stands in for a MemberState."""

    def __init__(self) -> None:
        self.clock, self.database, self.keyring = Clock(), self, None
        self.wall_s = self.clock.seconds
        self.worker = SteppedWorker()
        self.backend = MemoryBackend()
        self.store = Store(KeyIndex(1 << 20))
        self.v2 = V2Store(V2Hub())
        self.applied = 0
        self.open_copies = set()
        self.failures: list[Any] = []
        self.write_behind = WriteBehind(
            self.backend, self.worker, self._take, self.clock, self.failures.append, lambda _: None
        )
        self.sweeper = CompactionSweeper(self.store, self.run_after_flush, self.clock, -1, Metrics())
        self.store.record(Bucket.MEMBERS, b"%x" % ME.id, ME.to_json())

    def run_after_flush(self, function: Any, *arguments: Any) -> Deferred[Any]:
        return self.write_behind.run_after_flush(function, self.backend, *arguments)

    def run(self, function: Any, *arguments: Any) -> Deferred[Any]:
        return self.worker.run(function, self.backend, *arguments)

    def change(self, dice: Random) -> None:
        """Apply a put, a delete, a lease or a compaction."""
        store, key = self.store, b"key%d" % dice.randrange(6)
        store.begin()
        kind = dice.randrange(10)
        if kind < 6:
            store.put(key, b"v" * dice.choice((0, 3, 5_000)), 0)
        elif kind < 8:
            store.delete(key)
        elif kind < 9:
            store.record(Bucket.LEASES, bytes([dice.randrange(3)]), b"" if dice.random() < 0.5 else b"lease")
        elif store.revision > max(store.compacted, 0):
            store.compact(dice.randint(max(store.compacted, 0) + 1, store.revision))
            self.sweeper.sweep()
        store.end()
        self.applied += 1
        self.v2.set("/1/applied", False, str(self.applied), dice.choice((0, 10**18)))
        self.write_behind.dirty(0, 0)

    def _take(self) -> Batch:
        record_changes(self.v2, self.store.record)
        self.store.record(Bucket.META, META_APPLIED_INDEX, b"%d" % self.applied)
        self.store.record(Bucket.META, META_APPLIED_TERM, b"3")
        return self.store.take_batch()


def keys_of(backend: MemoryBackend) -> dict[bytes, bytes]:
    """The ``key`` bucket expected for the rows of a backend."""
    rows = backend.scan(0, pack(MAX_MAIN), 1_000_000)
    return dict(zip(revision_keys(RowColumns.of(rows)), map(encode_row, rows), strict=True))


def read(copy: StateCopy) -> dict[bytes, dict[bytes, bytes]]:
    """The buckets of a complete copy."""
    reader = BoltReader(copy.read(copy.size_bytes + 1))
    return {name: dict(reader.items(name)) for name in reader.buckets}


class ConsistencyTests(SynchronousTestCase):
    """The content of the file."""

    @given(st.integers(0, 2**32))
    @examples(20)
    def test_it_is_of_one_moment(self, seed: int) -> None:
        """With writes, leases and compactions during copying, the file has the state at exactly its index."""
        self.patch(snapshot, "ROWS_AT_A_TIME", 3)
        dice, source = Random(seed), Source()
        for _ in range(dice.randrange(60)):
            source.change(dice)
            if dice.random() < 0.2:
                source.clock.advance(0.1)
                source.worker.drain()
        states: dict[int, tuple[dict[bytes, bytes], dict[bytes, bytes]]] = {}
        copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True, kind=CopyKind.MEMBER))
        while not copying.called:
            if source.worker.queue:
                source.worker.step()
                applied = int(source.backend.records(Bucket.META).get(META_APPLIED_INDEX, b"0"))
                states.setdefault(applied, (keys_of(source.backend), source.backend.records(Bucket.LEASES)))
            if dice.random() < 0.7:
                source.change(dice)
            source.clock.advance(dice.choice((0, 0.01, 0.1)))
        copy = self.successResultOf(copying)
        assert copy is not None
        self.addCleanup(copy.close)
        found = read(copy)
        keys, leases = states[copy.meta.index]
        self.assertEqual(found[b"key"], keys)
        self.assertEqual(found[b"lease"], leases)
        self.assertEqual(found[b"meta"][b"consistent_index"], copy.meta.index.to_bytes(8, "big"))
        (_, tree) = decode(copy.v2_store)
        if copy.meta.index:  # else nothing was written, and the tree is made for the members
            self.assertEqual((tree.index, len(tree.hub.history.events)), (copy.meta.index, copy.meta.index))
            node = tree.node("/1/applied")
            assert node is not None
            self.assertEqual(node.value, str(copy.meta.index))
        self.assertEqual(source.failures, [])

    def test_compaction_follows_the_copy(self) -> None:
        """It frees space as soon as its rows and times are in the file, long before the copy ends."""
        self.patch(snapshot, "ROWS_AT_A_TIME", 1)
        source = Source()
        for _ in range(100):
            source.store.begin()
            source.store.put(b"k", b"v", 0)
            source.store.end()
        source.backend.write(source._take())
        source.backend.write(Batch(times=[RevisionTime(main, main) for main in range(2, 102)]))
        keys = keys_of(source.backend)
        copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True))
        source.worker.step()
        for revision in (10, 40):
            source.store.compact(revision)
            swept = source.sweeper.swept(revision)
            while not swept.called:
                source.worker.step()
                source.clock.advance(0.1)
            self.assertNoResult(copying)
        source.worker.drain()
        copy = self.successResultOf(copying)
        self.addCleanup(copy.close)
        found = read(copy)
        self.assertEqual((found[b"key"], len(found[b"twistedkv_times"])), (keys, 101))

    def test_etcds_buckets(self) -> None:
        """All buckets of etcd 3.5 exist, with its names and formats."""
        source = Source()
        store = source.store
        for value in (b"1", b"2"):
            store.begin()
            store.put(b"a", value, 7)
            store.put(b"b", value, 0)
            store.end()
        store.begin()
        store.delete(b"b")
        store.end()
        store.compact(2)
        source.sweeper.sweep()
        store.record(Bucket.CLUSTER, b"clusterVersion", b"3.5.0")
        source.applied = 9
        source.worker.drain()
        source.sweeper.clock.advance(0.01)
        source.worker.drain()
        copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True))
        source.worker.drain()
        copy = self.successResultOf(copying)
        assert copy is not None
        self.addCleanup(copy.close)
        found = read(copy)
        names = "alarm auth authRoles authUsers cluster key lease members members_removed meta twistedkv twistedkv_v2"
        self.assertEqual([name.decode() for name in found], names.split())
        self.assertEqual(found[b"auth"], {b"authRevision": bytes(7) + b"\x01"})
        self.assertEqual(found[b"cluster"], {b"clusterVersion": b"3.5.0"})
        self.assertEqual(found[b"members"], {b"1c": b'{"id":28,"peerURLs":["http://192.0.2.1:2380"],"name":"m1"}'})
        main = [bytes(7) + bytes([number]) for number in range(10)]
        self.assertEqual(
            found[b"meta"],
            {
                b"consistent_index": main[9],
                b"term": main[3],
                b"confState": b'{"voters":[28],"auto_leave":false}',
                b"scheduledCompactRev": main[2] + b"_" + main[0],
                b"finishedCompactRev": main[2] + b"_" + main[0],
            },
        )
        expected = [
            (main[2] + b"_" + main[0], b"\n\x01a\x10\x02\x18\x02 \x01*\x011\x30\x07"),
            (main[2] + b"_" + main[1], b"\n\x01b\x10\x02\x18\x02 \x01*\x011"),
            (main[3] + b"_" + main[0], b"\n\x01a\x10\x02\x18\x03 \x02*\x012\x30\x07"),
            (main[3] + b"_" + main[1], b"\n\x01b\x10\x02\x18\x03 \x02*\x012"),
            (main[4] + b"_" + main[0] + b"t", b"\n\x01b"),
        ]
        self.assertEqual(list(found[b"key"].items()), expected)

    def test_versions(self) -> None:
        """Members of etcd 3.6 and later get the versions of cluster and data. In a file for a user, they would prevent
        earlier releases from starting with it."""
        for version, kind, expected in (
            (b"3.5.0", CopyKind.MEMBER, (b"3.5.0", None)),
            (b"3.5.0", CopyKind.BACKUP, (b"3.5.0", None)),
            (b"3.7.0", CopyKind.MEMBER, (b"3.7.0", b"3.7.0")),
            (b"3.7.0", CopyKind.BACKUP, (None, None)),
        ):
            source = Source()
            source.store.record(Bucket.CLUSTER, b"clusterVersion", version)
            copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True, kind))
            source.worker.drain()
            copy = self.successResultOf(copying)
            assert copy is not None
            self.addCleanup(copy.close)
            found = read(copy)
            versions = found[b"cluster"].get(b"clusterVersion"), found[b"meta"].get(b"storageVersion")
            self.assertEqual(versions, expected)

    def test_what_is_said_of_it(self) -> None:
        """Index, term, members, v2 store and checksum belong to the file."""
        source = Source()
        source.store.record(Bucket.CLUSTER, b"clusterVersion", b"3.5.0")
        source.store.record(Bucket.MEMBERS_REMOVED, b"7", b"removed")
        create_nodes(source.v2, Membership({ME.id: ME}, [7]), "3.5.0")
        for _ in range(3):
            source.store.begin()
            source.store.put(b"key", bytes(100_000), 0)
            source.store.end()
            source.applied += 1
        self.patch(snapshot, "BYTES_AT_A_TIME", 10_000)
        copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True, kind=CopyKind.MEMBER))
        source.worker.step()
        source.worker.step()
        source.store.record(Bucket.MEMBERS, b"1c", MemberInfo(0x1C, ME.peer_urls, "later").to_json())
        source.store.record(Bucket.CLUSTER, b"clusterVersion", b"3.6.0")
        set_version(source.v2, "3.6.0")
        source.applied += 1
        source.write_behind.dirty(0, 0)
        for _ in range(100):
            source.clock.advance(0.1)
            source.worker.drain()
        copy = self.successResultOf(copying)
        assert copy is not None
        self.addCleanup(copy.close)
        self.assertEqual(copy.meta, SnapshotMeta(3, 3, ConfState((ME.id,))))
        membership, version = decode(copy.v2_store).cluster
        self.assertEqual((membership.members, membership.removed, version), ({ME.id: ME}, {7}, "3.5.0"))
        data = copy.read(copy.size_bytes + 1)
        self.assertEqual((len(data), copy.crc32c), (copy.size_bytes, google_crc32c.value(data)))
        self.assertGreater(copy.size_bytes, 300_000)
        path = Path(self.mktemp())
        path.write_bytes(data)
        with path.open("rb") as file:
            file.read(5)
            self.assertEqual(at_once(crc32c_of(file)), copy.crc32c)

    def test_steps_are_limited(self) -> None:
        """Large values and many leases take many calls on the storage thread, and the file has all of them."""
        self.patch(snapshot, "ROWS_AT_A_TIME", 10)
        self.patch(snapshot, "_SORTED_KEYS", 7)
        self.patch(snapshot, "BYTES_AT_A_TIME", 20_000)
        leases = {b"%d" % number: b"lease" for number in range(100)}
        backend = MemoryBackend()
        backend.write(
            Batch(
                [RevisionRow(pack(main), b"k", 2, main - 1, 0, bytes(10_000), False) for main in range(2, 22)],
                {(Bucket.META, b"revision"): b"21"} | {(Bucket.LEASES, key): leases[key] for key in leases},
            )
        )
        copy = StateCopy(Path(os.curdir), kind=CopyKind.MEMBER, is_encrypted=False)
        self.addCleanup(copy.close)
        copy.begin(backend, 0)
        steps = 0
        while not copy.copy_some():
            steps += 1
        self.assertEqual(steps, 10 + 10 + -(-copy.size_bytes // 20_000))  # leases, rows, checksum
        found = read(copy)
        self.assertEqual((found[b"lease"], found[b"key"]), (leases, keys_of(backend)))

    def test_the_file_is_deleted_on_the_storage_thread(self) -> None:
        """Deleting a large file takes long, so the reactor's thread does not do it."""
        source, copy = Source(), StateCopy(Path(os.curdir), is_encrypted=False)
        copy.discard(source)
        copy.read(1)
        source.worker.drain()
        self.assertRaises(ValueError, copy.read, 1)

    def test_an_empty_store(self) -> None:
        """A member without keys can be copied."""
        source = Source()
        copying = ensureDeferred(copy_state(source, Path(os.curdir), lambda: True))
        source.worker.drain()
        copy = self.successResultOf(copying)
        assert copy is not None
        self.addCleanup(copy.close)
        self.assertEqual(read(copy)[b"key"], {})
        self.assertEqual(copy.revision, 1)


class EndTests(SynchronousTestCase):
    """Copies that end early."""

    def setUp(self) -> None:
        self.source = Source()
        dice = Random(1)
        for _ in range(1_000):
            self.source.change(dice)
        self.directory = Path(self.mktemp())
        self.directory.mkdir()

    def test_a_copy_that_is_not_wanted_any_more(self) -> None:
        """Copying stops, compaction continues, and no file is left."""
        wanted = [True]
        copying = ensureDeferred(copy_state(self.source, self.directory, lambda: wanted[0]))
        for _ in range(3):
            self.source.worker.step()
        self.assertNoResult(copying)
        wanted[0] = False
        self.source.worker.drain()
        self.assertIsNone(self.successResultOf(copying))
        self.assertEqual(list(self.directory.iterdir()), [])
        self.assert_sweeps()

    def test_a_database_that_refuses(self) -> None:
        """A database error is raised, and compaction continues."""

        def refuse(*_: Any) -> Any:
            raise BackendError("the disk is gone")

        copying = ensureDeferred(copy_state(self.source, self.directory, lambda: True))
        self.source.worker.step()
        patch = self.patch(self.source.backend, "scan", refuse)
        self.source.worker.drain()
        patch.restore()
        self.failureResultOf(copying, BackendError)
        self.assert_sweeps()

    def test_a_state_that_is_replaced_meanwhile(self) -> None:
        """Copying fails if a snapshot replaces the state."""
        self.patch(snapshot, "ROWS_AT_A_TIME", 5)
        scans: list[int] = []
        scan = self.source.backend.scan

        def counted(first: int, last: int, limit: int) -> list[RevisionRow]:
            scans.append(first)
            return scan(first, last, limit)

        self.patch(self.source.backend, "scan", counted)
        copying = ensureDeferred(copy_state(self.source, self.directory, lambda: True))
        while len(scans) < 3:
            self.source.worker.step()
        self.assertNoResult(copying)
        self.source.backend.replace([Batch(records={(Bucket.META, META_INSTALLED): b"99"})])
        self.source.worker.drain()
        self.failureResultOf(copying, BackendError)
        self.assertEqual(list(self.directory.iterdir()), [])
        self.assert_sweeps()

    def test_a_directory_that_is_not_there(self) -> None:
        """An error of the file system is raised."""
        copying = ensureDeferred(copy_state(self.source, self.directory / "missing", lambda: True))
        self.failureResultOf(copying, FileNotFoundError)
        self.assert_sweeps()

    def assert_sweeps(self) -> None:
        """Check that compaction is not paused."""
        self.source.store.begin()
        self.source.store.put(b"one more", b"", 0)
        self.source.store.end()
        self.source.store.compact(self.source.store.revision)
        swept = self.source.sweeper.swept(self.source.store.revision)
        for _ in range(20):
            self.source.worker.drain()
            self.source.clock.advance(0.1)
        self.successResultOf(swept)
