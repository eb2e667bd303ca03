"""A snapshot from one member to another, after which the log continues."""

from pathlib import Path
from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.members.replayed import CONFIG, FIRST, SECOND, Member, random_log
from tests.support.v2.trees import content, told
from tests.unit.storage.soundbackends import UntimedBackend
from twistedkv.errors import InvariantError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, PutRequest
from twistedkv.scheduling.slices import at_once
from twistedkv.server.backup.replay import cluster_of
from twistedkv.server.etcdfiles import database
from twistedkv.server.etcdfiles.database import TIMES, EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy
from twistedkv.server.snapshot.load import TAKEOVER_CHECK_ROWS, check_snapshot_file, load_state
from twistedkv.state.apply import CLUSTER_VERSION, Applier
from twistedkv.state.cluster.members import bootstrap_changes
from twistedkv.state.v2.clusternodes import read_cluster
from twistedkv.state.v2.records import META_DIRECTORY_INDEX
from twistedkv.state.v2.text import decode
from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, Bucket, RevisionTime, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION
from twistedkv.storage.mvcc.undated import UndatedRange, undated_in, undated_records


class RoundTripTests(SynchronousTestCase):
    """Sending and installing."""

    def setUp(self) -> None:
        self.path = Path(self.mktemp())

    @examples(20)
    @given(st.integers(0, 1 << 32), st.integers(0, 60), st.integers(0, 60), st.sampled_from((0, 1 << 20)))
    def test_a_snapshot_is_as_good_as_the_log(self, seed: int, length: int, rest: int, limit_bytes: int) -> None:
        """A member that followed the log for a while and jumped to a snapshot is equal to the one that made it, and
        stays so when both go on: answers, keys, leases, alarms, members, rows, records, hash and v2 store."""
        dice = Random(seed)
        leader, follower = Member(1 << 20), Member(limit_bytes)
        log: list[bytes | ConfChange | Request] = [*map(ConfChange.FromString, bootstrap_changes([FIRST, SECOND]))]
        for entry in log:
            leader.feed(entry)
        log += random_log(dice, length, leader)
        for entry in log[: dice.randint(0, len(log))]:
            follower.feed(entry)
        applier, executor = follower.applier, follower.applier.executor
        parts = (
            applier.store,
            applier.lessor,
            applier.alarms,
            applier.membership,
            applier.v2,
            applier.v2.hub,
        )
        snapshot, crc32c = leader.snapshot(self.path)
        at_once(check_snapshot_file(snapshot, self.path, crc32c))
        follower.install(self.path, snapshot)
        self.assertEqual(follower.state(), leader.state())
        done = len(leader.answers), len(follower.answers)
        for entry in random_log(dice, rest, leader):
            follower.feed(entry)
        self.assertEqual(follower.answers[done[1] :], leader.answers[done[0] :])
        leader.sweep()
        follower.sweep()
        self.assertEqual(follower.state(), leader.state())
        self.assertIs(applier.executor, executor)
        self.assertEqual([executor.store is applier.store, executor.lessor is applier.lessor], [True, True])
        now = (applier.store, applier.lessor, applier.alarms, applier.membership, applier.v2, applier.v2.hub)
        self.assertTrue(all(one is other for one, other in zip(now, parts, strict=True)))

    def test_an_earlier_state_is_refused(self) -> None:
        """Restoring an older state is refused and changes nothing."""
        leader, follower = Member(0), Member(0)
        for member in (leader, follower):
            for entry in map(ConfChange.FromString, bootstrap_changes([FIRST])):
                member.feed(entry)
        snapshot, _ = leader.snapshot(self.path)
        put = InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString()
        grant = InternalRaftRequest(lease_grant=LeaseGrantRequest(ID=7, TTL=60)).SerializeToString()
        follower.feed(put)
        follower.feed(grant)
        self.assertRaises(InvariantError, follower.install, self.path, snapshot)
        self.assertEqual((follower.applier.store.revision, len(follower.applier.lessor)), (2, 1))


class TimesTests(SynchronousTestCase):
    """When revisions were reached, which only files of twistedkv say."""

    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.member = Member(0)
        self.member.feed(ConfChange.FromString(bootstrap_changes([FIRST])[0]))
        for _ in range(3_000):
            self.member.feed(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString())
        self.member.flush()
        self.times = [RevisionTime(revision, 1_000 + revision) for revision in range(2, 3_002)]
        self.member.backend.write(Batch(times=list(self.times)))

    def test_a_snapshot_has_the_times(self) -> None:
        """A member that installs a snapshot has the times of the one that made it, and continues after them."""
        snapshot, _ = self.member.snapshot(self.path)
        follower = Member(0)
        follower.install(self.path, snapshot)
        self.assertEqual(follower.backend.scan_times(0, MAX_MAIN, 10_000), self.times)
        self.assertEqual(load_state(follower.backend, CONFIG).last_second, 4_001)

    def test_a_snapshot_has_the_undated_revisions(self) -> None:
        """If the last revision is among them, so is the one to which a restore raises it."""
        undated = [UndatedRange(5, 7, 1_010), UndatedRange(3_000, 3_001, 0)]
        records = {(Bucket.META, key): value for key, value in undated_records(undated).items()}
        self.member.backend.write(Batch(records=records))
        snapshot, _ = self.member.snapshot(self.path)
        follower = Member(0)
        follower.install(self.path, snapshot)
        self.assertEqual(undated_in(follower.backend.records(Bucket.META)), undated)
        file, restored = EtcdFile(self.path.read_bytes()), MemoryBackend()
        restored.replace(file.batches(cluster_of(file), {}, bump_revision=1_000))
        self.assertEqual(undated_in(restored.records(Bucket.META)), [undated[0], (3_000, 4_001, 0)])

    def test_times_of_an_earlier_state(self) -> None:
        """Times are ignored if the last revision is a later one: an etcd that was restored from our file has changed
        its data, and kept our times."""
        self.member.snapshot(self.path)
        file = EtcdFile(self.path.read_bytes())
        self.assertEqual(list(file.times(3_001)), self.times)
        self.assertEqual(list(file.times(3_002)), [])

    def test_no_times(self) -> None:
        """Without times, or with a backend that does not store them, a file has exactly etcd's buckets."""
        for backend, times in ((MemoryBackend(), []), (UntimedBackend(), self.times)):
            member = Member(0)
            member.backend = backend
            member.feed(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString())
            backend.write(Batch(times=times))
            member.snapshot(self.path)
            self.assertNotIn(TIMES, EtcdFile(self.path.read_bytes()).buckets)
            self.assertEqual(load_state(backend, CONFIG).last_second, 0)


class DatabaseTests(SynchronousTestCase):
    """Loading the v2 store at startup."""

    def setUp(self) -> None:
        self.member = Member(0)
        self.member.feed(ConfChange.FromString(bootstrap_changes([FIRST])[0]))
        self.member.feed(Request(ID=1, Method="PUT", Path=b"/1/k", Val=b"v"))

    def test_it_is_loaded(self) -> None:
        """Tree, history and index are loaded, and nothing is marked as changed."""
        self.member.flush()
        loaded = load_state(self.member.backend, CONFIG)
        self.assertEqual(content(loaded.v2), content(self.member.applier.v2))
        self.assertEqual(told(loaded.v2.hub.history), told(self.member.applier.v2.hub.history))
        self.assertEqual((loaded.v2.index, loaded.v2.changed), (2, set()))

    def test_a_database_of_before(self) -> None:
        """A database without v2 store gets one from its members, which is written and copied."""
        self.member.flush()
        dropped = {(Bucket.META, META_DIRECTORY_INDEX): None}
        for bucket in (Bucket.DIRECTORY, Bucket.DIRECTORY_EVENTS):
            dropped |= {(bucket, key): None for key in self.member.backend.records(bucket)}
        self.member.backend.write(Batch(records={**dropped, (Bucket.CLUSTER, CLUSTER_VERSION): b"3.5.0"}))
        copy = StateCopy(Path(), kind=CopyKind.MEMBER, is_encrypted=False)
        copy.begin(self.member.backend, 0)
        copy.close()
        loaded = load_state(self.member.backend, CONFIG)
        self.assertEqual(content(decode(copy.v2_store).store), content(loaded.v2))
        membership, version = read_cluster(loaded.v2)
        self.assertEqual((membership.members, version), ({FIRST.id: FIRST}, "3.5.0"))
        self.assertEqual(loaded.v2.index, 3)
        self.member.applier = Applier.of(loaded)
        self.member.flush()
        again = load_state(self.member.backend, CONFIG)
        self.assertEqual(content(again.v2), content(loaded.v2))
        self.assertEqual(again.v2.changed, set())

    def test_damage(self) -> None:
        """Damage gives a one-line error, both at startup and when copying."""
        self.member.flush()
        self.member.backend.write(Batch(records={(Bucket.DIRECTORY, b"/1/k"): b"\xff"}))
        text = "the database is damaged: the record b'/1/k' of the v2 store is too short"
        self.assertEqual(str(self.assertRaises(BackendError, load_state, self.member.backend, CONFIG)), text)
        copy = StateCopy(Path(), is_encrypted=False)
        self.addCleanup(copy.close)
        self.assertEqual(str(self.assertRaises(BackendError, copy.begin, self.member.backend, 0)), text)


class FileTests(SynchronousTestCase):
    """Checking a received file."""

    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.member = member = Member(0)
        member.feed(ConfChange.FromString(bootstrap_changes([FIRST])[0]))
        for number in range(50):
            put = PutRequest(key=b"k%d" % number, value=bytes(1_000))
            member.feed(InternalRaftRequest(put=put).SerializeToString())
        self.message, self.crc32c = member.snapshot(self.path)

    def refusal(self, crc32c: int | None = None) -> str:
        """The error message for a file."""
        return str(
            self.assertRaises(SnapshotCorruptError, at_once, check_snapshot_file(self.message, self.path, crc32c))
        )

    def test_a_good_one(self) -> None:
        """A valid file is accepted with and without a checksum."""
        at_once(check_snapshot_file(self.message, self.path, self.crc32c))
        at_once(check_snapshot_file(self.message, self.path, None))

    def test_a_changed_value(self) -> None:
        """The checksum detects changed values, which the other checks cannot."""
        data = bytearray(self.path.read_bytes())
        data[data.index(bytes(900)) + 100] = 1
        self.path.write_bytes(data)
        at_once(check_snapshot_file(self.message, self.path, None))
        self.assertIn(f"was sent with {self.crc32c:08x}", self.refusal(self.crc32c))

    def test_rows_are_parsed_unless_the_sender_has_checked_them(self) -> None:
        """With a checksum, the rows of a sound sender are skipped. Those of a damaged database are refused."""
        self.patch(database, "BATCH_ROWS", 10)
        with_checksum, without = (
            len([*check_snapshot_file(self.message, self.path, crc)]) for crc in (self.crc32c, None)
        )
        self.assertLess(with_checksum, without - 3)
        store = self.member.applier.store
        sound = self.member.backend.scan(0, pack(store.revision), 100)
        records = {(each, key): value for each in Bucket for key, value in self.member.backend.records(each).items()}
        for damage in (
            {"version": 0},
            {"create_revision": 0},
            {"create_revision": store.revision + 1},
            {"key": b"", "tombstone": True},
        ):
            self.member.backend.replace([Batch([*sound[:-1], sound[-1]._replace(**damage)], records)])
            self.message, crc32c = self.member.snapshot(self.path)
            self.assertIn("bucket key", self.refusal(crc32c))

    def test_a_short_one(self) -> None:
        """Empty and truncated files are refused."""
        data = self.path.read_bytes()
        for size in (0, 10, len(data) // 2, len(data) - 1):
            self.path.write_bytes(data[:size])
            self.assertIn("the database is damaged", self.refusal())

    def test_a_file_that_is_gone(self) -> None:
        """A missing file is an OSError, not damage."""
        self.path.unlink()
        self.assertRaises(FileNotFoundError, at_once, check_snapshot_file(self.message, self.path, None))


class _CheckedBackend(MemoryBackend):
    checks = 0

    def quick_check(self) -> None:
        self.checks += 1


class TakeoverTests(SynchronousTestCase):
    def test_unfinished_compaction(self) -> None:
        """A takeover does not wait for a check of the many rows that a compaction has yet to delete."""
        backend, revision = _CheckedBackend(), b"%d" % (2 * TAKEOVER_CHECK_ROWS)
        backend.write(Batch(records={(Bucket.META, name): revision for name in (META_REVISION, META_COMPACTED)}))
        keys = load(backend, limit_bytes=0)
        load_state(backend, CONFIG, keys)
        self.assertEqual(backend.checks, 0)
        backend.write(Batch(records={(Bucket.META, META_COMPACTION_DONE): revision}))
        load_state(backend, CONFIG, keys)
        self.assertEqual(backend.checks, 1)
