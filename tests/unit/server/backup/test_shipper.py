"""Members with a simulated clock ship their changes, and ``snapshot restore`` returns to any moment."""

import gzip
import os
import re
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

from twisted.logger import LogLevel, capturedLogs

from tests.support.members.wires import WiredCase, founder
from tests.support.selection import slow
from tests.support.storage.databases import sqlite_at
from tests.support.storage.replay import restore_to
from tests.unit.server.backup.shippingcase import (
    ALL_SHIPPED_S,
    APPLIED_S,
    LEADER_SHIPPED_S,
    OPTIONS,
    ShippingCase,
    state_in,
)
from tests.unit.server.backup.support import MemoryBackupStore, tasks_of
from twistedkv.cli.admin import restorepoints
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeRemoveNode
from twistedkv.server.backup import backlog, shipper
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import LogSegment, PendingSnapshot, folder_of
from twistedkv.server.backup.restoreplan import choose
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget, recovery_windows
from twistedkv.server.ids import META_CLUSTER
from twistedkv.state.apply import META_PARENT
from twistedkv.state.cluster.levels import level_entry
from twistedkv.storage.backend import Bucket
from twistedkv.storage.memory import MemoryBackend

FIRST_SNAPSHOT_S = 2.0  # A member that has just started has taken a snapshot after this time, if one is due.
PAUSE_S = 5.0  # A pause between two events, so that their times differ by more than the clocks of members may.


class ShippingTests(ShippingCase):
    @slow
    def test_any_moment(self) -> None:
        """Every kind of state is as it was, across changes of leader, new snapshots and an outage of the location."""
        self.started(backup_every="1m", enable_v2="true", value_cache_bytes="0")
        states = {}
        for number in range(10):
            self.change_all(number)
            states[self.now()] = self.state()
            if number in (2, 7):
                self.crash(leader := self.leader())
                self.leader()
                self.restart(leader)
            if number == 3:
                away = self.store.rename(self.store.with_name("away"))
            if number == 6:
                away.rename(self.store)
            self.run_for(7.0)  # Rounds and segments end at different times, and the rounds span a snapshot.
        self.run_for(LEADER_SHIPPED_S - 7.0)
        self.assertEqual(len(self.spans()), 1, self.spans())
        for time, state in states.items():
            self.assertEqual(self.restored("--at", time), state, time)
        self.assertEqual(self.restored(), self.state())
        state = list(states.values())[4]
        self.assertEqual(self.restored("--rev", str(state["revisions"][0]))["keys"], state["keys"])

    def test_who_ships(self) -> None:
        """Only the leader writes pieces, and none without changes. If it dies, its changes arrive within 15 s."""
        leader = self.started()
        self.put(3)
        self.run_for(2 * ALL_SHIPPED_S)
        before = self.segments()
        self.assertEqual({each.stem.rpartition("-")[2] for each in before}, {f"{leader.member_id:x}"})
        self.run_for(2 * ALL_SHIPPED_S)
        self.assertEqual(self.segments(), before)
        self.put_and_replicate()
        state = self.state()
        for station in (leader, self.followers()[0]):  # the last member has no leader
            self.crash(station)
        self.run_for(ALL_SHIPPED_S - APPLIED_S)
        self.assertEqual(self.restored(), state)

    def test_membership_changes(self) -> None:
        """A change of members counts in the index of later v2 keys, and the restored cluster has only new members."""
        leader = self.started(enable_v2="true")
        self.stop(removed := self.followers()[0])
        change = ConfChange(type=ConfChangeRemoveNode, node_id=removed.member_id)
        leader.member.wal.node.propose_conf_change(change)
        leader.member.lifecycle.wake()
        self.until(lambda: len(leader.member.cluster.membership.members) == 2)
        self.done(leader.put_v2(b"/1/k"))
        self.run_for(LEADER_SHIPPED_S)
        self.assertEqual(self.restored(), self.state())

    @slow
    def test_missing_and_damaged_objects(self) -> None:
        """Each is named, and the moments before it can still be restored."""
        self.started(1)
        self.put_and_ship()
        self.put()
        time, state = self.now(), self.state()
        self.put_and_ship()
        self.put_and_ship()
        self.put_and_ship()
        *_, other, piece, _ = self.segments()
        content = piece.read_bytes()
        flipped = content[:-12] + bytes([content[-12] ^ 1]) + content[-11:]
        for damaged in (flipped, content[:-1], content[: content.rindex(b"\x1f\x8b\x08")], other.read_bytes(), b""):
            piece.write_bytes(damaged)
            self.assertIn(f"{piece.name} is damaged", self.refused())
        piece.unlink()
        self.assertIn("gap", self.refused())
        self.assertEqual([len(each["snapshots"]) for each in self.spans()], [1, 0])
        self.assertEqual(self.restored("--at", time), state)
        self.assertIn("begin later", self.refused("--at", "2001-01-01"))
        (snapshot,) = self.store.glob("*.db")
        snapshot.write_bytes(snapshot.read_bytes()[:-1] + b"?")
        self.assertIn(f"{snapshot.name} is damaged", self.refused("--at", time))

    @slow
    def test_restarts(self) -> None:
        """The last changes are shipped at a stop, or else after the next start."""
        alone = self.started(1)
        self.put()
        state = self.state()
        self.stop(alone)
        self.assertEqual(self.restored(), state)
        self.restart(alone)
        self.put_and_replicate()
        time, state = self.now(), self.state()
        self.put_and_replicate()
        last_time, last_state = self.now(), self.state()
        self.run_for(2.0)  # The crash comes clearly after the last moment, but before any shipping.
        self.crash(alone)
        self.restart(alone)
        self.put_and_ship()
        self.assertEqual((self.restored(), len(self.spans())), (self.state(), 1))
        self.assertEqual((self.restored("--at", time), self.restored("--at", last_time)), (state, last_state))

    @slow
    def test_a_leader_with_a_wrong_clock(self) -> None:
        """The backups have the time of the other two."""
        leader = self.started()
        leader.member.state.cluster_clock.wall_s = lambda: self.clock.seconds() + 60
        self.put_and_replicate()
        time, state = self.now(), self.state()
        self.put()
        self.run_for(ALL_SHIPPED_S)
        self.assertEqual(self.restored("--at", time), state)

    def test_a_restart_keeps_exact_times(self) -> None:
        """A log that begins before the oldest piece is not shipped again, which would hide the times of changes."""
        alone = self.started(1, backup_every="20s", backup_keep="1")
        for _ in range(4):
            self.put_and_ship()
        self.run_for(21 - self.clock.seconds() % 20)  # The next snapshot is taken, and older segments are deleted.
        self.put()
        time, state = self.now(), self.state()
        self.put()
        self.stop(alone)
        self.restart(alone)
        self.put_and_ship()
        self.assertEqual(self.restored("--at", time), state)

    @slow
    def test_separate_directories(self) -> None:
        """Members that do not share a directory each ship all changes, also with the times that they have missed."""
        founders = [founder(each) for each in (1, 2, 3)]
        stores = [self.store / str(each.id) for each in founders]
        for each, store in zip(founders, stores, strict=True):
            store.mkdir()
            self.start(self.station(each.id, founders, backup_dir=str(store), **OPTIONS))
        self.done(self.leader().propose(level_entry(2, "f" * 16)))
        for station in self.running():
            self.ship(station)
        self.put()
        self.run_for(ALL_SHIPPED_S)
        late = self.followers()[0]
        self.stop(late)
        self.put_and_replicate()
        time, state = self.now(), self.state()
        self.put()
        self.run_for(ALL_SHIPPED_S)
        self.restart(late)
        self.put()
        self.run_for(ALL_SHIPPED_S)
        for store in stores:
            self.store = store
            self.assertEqual(self.restored(), self.state())
            self.assertEqual(self.restored("--at", time), state)

    @slow
    def test_a_restore_uses_the_cluster_version(self) -> None:
        """A restore applies transactions that read a future revision according to the cluster version.

        That holds although snapshots hide the version from etcd.
        """
        for version, revision in (("3.6.0", 2), ("3.7.0", 1)):
            self.directory = Path(self.mktemp()) / version
            (alone,) = self.cluster(1, backup_dir=str(self.store), **OPTIONS)
            self.done(self.leader().propose(InternalRaftRequest(cluster_version_set={"ver": version})))
            self.ship(alone)
            self.run_for(FIRST_SNAPSHOT_S)
            operations = [{"request_put": {"key": b"k"}}, {"request_range": {"key": b"k", "revision": 99}}]
            self.done(alone.propose(InternalRaftRequest(txn={"success": operations})))
            self.run_for(LEADER_SHIPPED_S)
            series = alone.member.state.applier.series
            self.assertEqual(self.restored("--series", series)["revisions"][0], revision)
            self.stop(alone)
            self.run_for(PAUSE_S)

    @slow
    def test_another_history(self) -> None:
        """A member that has gone back in time begins a new series, and both histories can be restored."""
        self.started(1)
        self.put_and_ship(3)
        time, state = self.now(), self.state()
        (old,) = self.spans()
        self.stop(self.leader())
        self.run_for(PAUSE_S)
        for name, count in (("behind", 0), ("ahead", 4)):
            self.directory = Path(self.mktemp()) / name
            (alone,) = self.cluster(1, backup_dir=str(self.store), **OPTIONS)
            applier = self.leader().member.state.applier
            self.done(alone.propose(level_entry(1, old["series"])))
            self.put(count)
            self.ship(alone)
            self.put_and_ship()
            self.assertNotEqual(applier.series, old["series"])
            self.put_and_ship()
            # The first one has taken the place of the original, but the second one has only that as its parent, too.
            self.assertEqual(self.restored(*(("--series", applier.series) if count else ())), self.state())
            self.stop(alone)
            self.run_for(PAUSE_S)
        self.assertEqual(self.restored("--at", time), state)
        self.assertIn("--series", self.refused("--rev", "2"))
        self.assertEqual(self.refused().count("--series"), 2)
        self.assertEqual(self.restored("--series", old["series"]), state)

    def test_a_change_of_the_series(self) -> None:
        """If the log goes on under another series, the newest moment is in that one."""
        leader = self.started(1)
        self.put_and_ship()
        self.done(leader.propose(level_entry(2, "f" * 16)))
        self.put_and_ship()
        self.assertEqual((self.restored(), len(self.spans())), (self.state(), 2))

    def test_a_series_replaced_during_a_backup_can_be_restored(self) -> None:
        """If the series is replaced during a backup, the new series' snapshot does not appear without its link.

        Such a replacement is usual at the first start.
        """
        leader = self.started(1, backup_every="1m")
        _, backup, _ = self.tasks[leader.member_id]
        backup.worker.held = True
        self.run_for(61.0)  # The next backup begins, and hangs.
        self.done(leader.propose(level_entry(2, "f" * 16)), leader.put(b"k"))
        backup.worker.release()
        self.until(lambda: list(self.store.glob(f"*{'f' * 16}.db")))
        self.assertEqual(self.restored(), self.state())

    def test_an_empty_member_in_the_same_place(self) -> None:
        """Each command lists both series. On a terminal, it asks."""
        self.started(1)
        self.put_and_ship(3)
        state, (old,) = self.state(), self.spans()
        self.stop(self.leader())
        self.directory = Path(self.mktemp())
        self.cluster(1, backup_dir=str(self.store), **OPTIONS)
        self.done(self.leader().propose(level_entry(2, "f" * 16)))
        self.ship(self.leader())
        self.run_for(FIRST_SNAPSHOT_S)
        for text in (self.refused(), str(self.tkv("status").exception)):
            self.assertEqual(re.findall(r"--series (\w+)", text), [old["series"], "f" * 16])
        self.assertEqual(self.tkv("status", "--series", old["series"]).exit_code, 0)
        self.patch(restorepoints, "_can_ask", lambda: True)
        self.answers = "3\n1\n"
        self.assertEqual(self.restored(), state)

    def test_a_restored_member_knows_its_parent(self) -> None:
        """A restored member records its parent series in the location, so that the next restore need not ask."""
        self.started(1)
        self.put_and_ship(3)
        (old,) = self.spans()
        self.stop(self.leader())
        self.restored()
        with closing(sqlite_at(self.data / "twistedkv.db")) as backend:
            backend.open()
            key = META_PARENT + old["series"].encode()
            last = backend.records(Bucket.META)[key]
        self.directory = Path(self.mktemp())
        (alone,) = self.cluster(1, backup_dir=str(self.store), **OPTIONS)
        alone.member.state.applier.store.record(Bucket.META, key, last)
        self.done(self.leader().propose(level_entry(2, "f" * 16)))
        state = self.state()
        self.ship(alone)
        self.run_for(FIRST_SNAPSHOT_S)
        self.assertEqual((int(last), self.restored()), (old["to"]["index"], state))

    def test_the_distance_is_shown(self) -> None:
        """The command says how long before the requested time the backups end."""
        self.started(1)
        self.put_and_ship()
        later = datetime.fromtimestamp(self.clock.seconds() + 3 * 3600, UTC)
        self.assertIn("3h before", self.restore("--at", later.isoformat()).output)

    @slow
    def test_an_entry_is_not_restored_before_its_commit(self) -> None:
        """An entry that is committed after a restart is not restored for the time when only one member's log had it."""
        leader = self.started()
        self.put()
        self.run_for(ALL_SHIPPED_S)
        state, followers = self.state(), self.followers()
        for station in followers:
            self.crash(station)
        leader.put(b"late")
        self.run_for(0.2)  # The leader writes the entry to its log.
        self.crash(leader)
        for path in self.directory.rglob("*.wal"):
            os.utime(path, (self.clock.seconds(),) * 2)
        self.run_for(PAUSE_S)
        time = self.now()
        self.restart(leader)
        self.start(followers[0])
        self.leader()
        self.run_for(ALL_SHIPPED_S)
        self.assertNotEqual(self.restored(), state)
        earlier, _ = re.findall(r"--index (\d+)", self.refused("--at", time))
        self.assertEqual(self.restored("--index", earlier), state)

    def test_no_snapshot_in_another_history(self) -> None:
        """A member that has gone back in time writes no snapshot before it has a series of its own."""
        self.started(1)
        self.put_and_ship(5)
        state, (old,) = self.state(), self.spans()
        self.stop(self.leader())
        self.run_for(25.0)  # The next member finds that its snapshot is overdue.
        self.directory = Path(self.mktemp())
        (alone,) = self.cluster(1, backup_dir=str(self.store), backup_every="20s", **OPTIONS)
        self.done(self.leader().propose(level_entry(2, old["series"])))
        self.put(2)
        backup = tasks_of(alone).backup  # it is quicker than the shipper
        backup.startService()
        self.run_for(FIRST_SNAPSHOT_S)
        backup.stopService()
        self.assertEqual((self.spans(), self.restored()), ([old], state))

    @slow
    def test_different_moments_are_different_clusters(self) -> None:
        """Members that were restored to different moments by mistake cannot form a cluster."""
        self.started(1)
        self.put_and_ship(2)
        ids = []
        for revision in "233":
            self.restored("--rev", revision)
            with closing(sqlite_at(self.data / "twistedkv.db")) as backend:
                backend.open()
                ids.append(backend.records(Bucket.META)[META_CLUSTER])
        self.assertEqual((ids[0] == ids[1], ids[1] == ids[2]), (False, True))

    def test_tokens_are_left_out(self) -> None:
        """The token of a login is in no piece."""
        leader = self.started(1)
        self.done(leader.propose(InternalRaftRequest(authenticate={"name": "root", "simple_token": "the-token"})))
        self.done(leader.put(b"k", b"\xa2\x3f looks like a login"))
        self.run_for(LEADER_SHIPPED_S)
        content = b"".join(gzip.decompress(each.read_bytes()) for each in self.segments())
        self.assertEqual((b"the-token" in content, b"like a login" in content), (False, True))

    def test_snapshots_without_a_base_displace_no_others(self) -> None:
        """Snapshots of an earlier release do not displace those from which changes can be restored.

        The earlier release's snapshots have no base.
        """
        self.started(1, backup_every="2m")
        self.put_and_ship()
        for base in self.store.glob("changes/*/base-*"):
            base.unlink()
        self.run_for(7.0)  # The member checks its backups every 6 s, and finds no base.
        self.put_and_ship()
        self.assertEqual(self.restored(), self.state())

    def test_old_changes_are_deleted(self) -> None:
        """The changes before the oldest snapshot go with the older snapshots, and the rest is one span."""
        self.started(1, backup_every="20s", backup_keep="2")
        for _ in range(12):
            self.put_and_ship()
        self.assertLessEqual(len(list(self.store.glob("changes/*/*"))), 2 + 5)
        self.assertEqual((self.restored(), len(self.spans())), (self.state(), 1))


class MemoryBackupStoreTests(WiredCase):
    """A single member whose location is in memory, with small limits. Moments are restored without the command."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(backlog, "MAX_BYTES", 20_000)
        self.patch(shipper, "SEGMENT_BYTES", 4_000)
        self.store = MemoryBackupStore()
        self.archive = BackupArchive(self.store, None)
        self.cluster(1, backup_dir="unused", **OPTIONS)
        self.alone = self.leader()
        tasks = tasks_of(self.alone, self.store)
        self.shipper, self.backup = tasks.shipping, tasks.backup
        self.shipper.startService()
        self.backup.startService()
        self.until(self.archive.backups)
        self.states: dict[int, dict[str, object]] = {}  # by index

    def tearDown(self) -> None:
        self.shipper.stopService()
        self.backup.stopService()
        super().tearDown()

    def put(self, count: int) -> None:
        """Write about 1,000 bytes of backlog each time, in much less than the interval of the checks."""
        state = self.alone.member.state
        for number in range(count):
            self.done(self.alone.put(b"k", b"%600d" % number))
            self.states[state.applier.applied_index] = self.successResultOf(state.database.run_after_flush(state_in))
            self.assertLessEqual(self.shipper.backlog.size_bytes, self.shipper.backlog.limit_bytes)

    def assert_restores(self, index: int) -> None:
        backend = MemoryBackend()
        restored = restore_to(self.archive, RestoreTarget(last=index), backend, self.alone.member.config)
        self.assertEqual((restored.point.last, state_in(backend)), (index, self.states[index]))

    def test_a_series_that_ends_before_it_began(self) -> None:
        """After the clock was set back, the newest moment is still that of the last snapshot."""
        archive, series = BackupArchive(MemoryBackupStore(), None), "a" * 16
        for time_s, last in ((2000, 5), (1000, 6)):
            archive.add(
                PendingSnapshot(time_s, time_s, revision=last, last=last, member_id=1, cluster_id=1, series=series), []
            )
        piece = LogSegment(last=6, first=6, revision=6, time_ms=1000_000, checksum=0, member=1)
        archive.write(folder_of(series) + piece.name, [])
        self.assertEqual(choose(archive, RestoreTarget()).snapshot.point.last, 6)

    @slow
    def test_a_burst(self) -> None:
        """More than the limit between two checks leaves no gap, as long as the location keeps up."""
        began_s = self.clock.seconds()
        self.put(40)
        self.assertLess(self.clock.seconds() - began_s, shipper.CHECK_S)
        self.run_for(LEADER_SHIPPED_S)
        self.assertEqual(len(recovery_windows(self.archive)), 1)
        for index in list(self.states)[::13]:
            self.assert_restores(index)

    def test_a_hanging_write_leaves_a_gap_until_a_snapshot(self) -> None:
        """The entries of a write that hangs count towards the limit.

        When the write ends, they can be restored, and a snapshot ends the gap.
        """
        thread = self.shipper.worker
        thread.held = True
        self.put(5)
        written = max(self.states)
        thread.step()  # lists the pieces, and begins to write
        self.put(40)
        self.assertGreater(self.shipper.backlog.size_bytes, 0.9 * backlog.MAX_BYTES)
        thread.release()
        self.run_for(LEADER_SHIPPED_S)
        self.assertEqual(self.shipper.backlog.size_bytes, 0)
        self.assert_restores(written - 2)
        self.assert_restores(max(self.states))
        self.assertIn("gap", str(self.assertRaises(BackupError, self.assert_restores, written + 2)))

    def test_a_place_that_fails(self) -> None:
        """A large backlog causes no attempt after each batch, and the outage is logged once."""
        self.store.is_down = True
        with capturedLogs() as events:
            self.put(10)
            self.run_for(2 * (shipper.RETRY_S + shipper.CHECK_S) + shipper.CHECK_S)  # Two retries, each at a check.
        _, failures = (each.samples[0].value for each in self.shipper.collect())
        errors = [each for each in events if each["log_level"] is LogLevel.error]
        self.assertEqual((failures, len(errors)), (3, 1))
        self.store.is_down = False
        self.run_for(LEADER_SHIPPED_S)
        self.assert_restores(max(self.states))
