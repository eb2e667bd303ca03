"""Automatic backups by members with a simulated clock."""

import os
import shutil
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.logger import globalLogPublisher

from tests.support.members.station import HeldWorker, Station
from tests.support.members.wires import WiredCase, founder
from tests.unit.server.backup.support import tasks_of
from twistedkv.server.backup import automatic
from twistedkv.server.backup.automatic import AutoBackup
from twistedkv.server.etcdfiles.saved import snapshot_status, verify_checksum
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.server.tasks.clusterversion import propose_level

EVERY_S = 60.0
# With these options, the clock needs few steps.
OPTIONS = {"backup_every": "1m", "heartbeat_interval": "1000", "election_timeout": "10000"}


class AutoBackupTests(WiredCase):
    """Three members; by default with a common directory."""

    def setUp(self) -> None:
        super().setUp()
        self.shared = Path(self.mktemp()).absolute()
        self.shared.mkdir()
        self.tasks: dict[int, AutoBackup] = {}
        self.threads: dict[int, HeldWorker] = {}
        self.errors: list[str] = []
        globalLogPublisher.addObserver(self.observe)
        self.addCleanup(globalLogPublisher.removeObserver, self.observe)

    def observe(self, event: object) -> None:
        """Keep the errors of the module under test."""
        if event["log_namespace"] == automatic.__name__ and event["log_level"].name == "error":  # type: ignore[index]
            self.errors.append(event["log_format"].format(**event))  # type: ignore[index]

    def back_up(self, station: Station) -> AutoBackup:
        """Start the backups of a running member."""
        task = self.tasks[station.member_id] = tasks_of(station).backup
        self.threads[station.member_id] = task.worker
        task.startService()
        return task

    def stop(self, station: Station) -> None:
        if station.member_id in self.tasks:
            self.tasks.pop(station.member_id).stopService()
        super().stop(station)

    def crash(self, station: Station) -> None:
        self.tasks.pop(station.member_id)
        super().crash(station)

    def started(self, size: int = 3) -> list[Station]:
        """Start a cluster with backups, the leader last."""
        self.cluster(size, backup_dir=str(self.shared), **OPTIONS)
        stations = [*self.followers(), self.leader()]
        for station in stations:
            self.back_up(station)
        return stations

    def set_series(self, level: int = 1) -> None:
        """Give the cluster its series, as a leader does at the start."""
        member = self.leader().member
        proposed = Deferred.fromCoroutine(
            propose_level(member.state.applier, member.requests.proposer, level, random=member.host.random)
        )
        self.until(lambda: proposed.called)
        self.successResultOf(proposed)

    def files(self, directory: Path | None = None) -> list[str]:
        return sorted(set(os.listdir(directory or self.shared)) - {"changes"})

    def writers(self) -> list[int]:
        """The members that have written the backups in the common directory."""
        return [int(name.split("-")[3], 16) for name in self.files()]

    def value(self, task: AutoBackup, name: str) -> float:
        """One of the metrics."""
        (value,) = [metric.samples[0].value for metric in task.collect() if metric.name == f"twistedkv_backup_{name}"]
        return float(value)

    def test_one_member_writes_each_backup(self) -> None:
        """A follower writes a backup with all acknowledged data at the start, and one in each interval."""
        self.cluster(backup_dir=str(self.shared), **OPTIONS, backup_keep="3")
        self.done(self.leader().put(b"k", b"x" * 100_000))
        first = self.followers()[0].member_id
        for station in self.running():
            self.back_up(station)
        self.run_for(1.0)
        self.assertEqual(self.writers(), [first])
        path = self.shared / self.files()[0]
        verify_checksum(path, lambda done, total: None)
        with open_etcd_file(path) as file:
            status = snapshot_status(file, lambda done, total: None)
        self.assertEqual((status.revision, status.keys), (2, 1))
        self.run_for(0.9 * EVERY_S)
        self.assertEqual(self.writers(), [first])
        self.run_for(5 * EVERY_S)
        self.assertEqual(self.writers(), [first] * 3)
        for task in self.tasks.values():  # whoever wrote it
            newest_s = self.value(task, "last_success_timestamp_seconds")
            self.assertLess(self.clock.seconds() - newest_s, 1.1 * EVERY_S)
            self.assertEqual(self.value(task, "last_size_bytes"), (self.shared / self.files()[-1]).stat().st_size)
        self.assertEqual(self.errors, [])

    def test_another_member_takes_over(self) -> None:
        """If the member that writes the backups is down or cannot, the next one does in the same interval."""
        first, second, leader = self.started()
        self.run_for(1.0)
        self.crash(first)
        self.run_for(1.5 * EVERY_S)
        self.assertEqual(self.writers(), [first.member_id, second.member_id])
        self.patch(automatic, "HANGS_S", EVERY_S / 10)
        self.threads[second.member_id].held = True  # its file system does not respond
        self.run_for(EVERY_S)
        self.assertEqual(self.writers(), [first.member_id, second.member_id, leader.member_id])
        self.assertIn("has not finished after ", self.errors[0])
        self.assertEqual(len(self.errors), 1)

    def test_restarts(self) -> None:
        """A restart causes no additional backup, and removes an incomplete one."""
        (alone,) = self.started(1)
        self.run_for(1.0)
        before = self.files()
        self.assertEqual(len(before), 1)
        self.crash(alone)
        (self.shared / f"{before[0]}.part").touch()
        self.start(alone)
        self.leader()
        self.back_up(alone)
        self.run_for(EVERY_S / 2)
        self.assertEqual(self.files(), before)

    def test_backups_from_the_future(self) -> None:
        """When their time has come, they do not stand in for new ones, not even after a restart."""
        (alone,) = self.started(1)
        task = self.tasks[alone.member_id]
        task.wall_s = lambda: self.clock.seconds() + 5 * EVERY_S
        self.run_for(2.5 * EVERY_S)
        task.wall_s = self.clock.seconds
        for number in range(5):
            self.done(alone.put(b"k"))
            self.run_for(EVERY_S)
            self.assertIn(f"-r{number + 2}-", "".join(self.files()))
            if number == 3:
                task.stopService()
                self.back_up(alone)

    def test_a_wrong_clock_adds_only_one_backup_per_interval(self) -> None:
        """A member with a wrong clock writes one more backup in each interval.

        The other members do not respond to each of these backups with another one.
        """
        first, *_ = self.started()
        self.tasks[first.member_id].wall_s = lambda: self.clock.seconds() + 1000 * EVERY_S
        for _ in range(17):
            self.done(self.leader().put(b"k"))
            self.run_for(EVERY_S / 6)
        self.assertLessEqual(len(self.files()), 7)
        self.assertEqual(len([each for each in self.writers() if each != first.member_id]), 3)

    def test_unrelated_servers_with_equal_ids(self) -> None:
        """A server neither skips its backup because of another one's, nor deletes that."""
        for name in ("one", "two"):
            self.directory = Path(self.mktemp()) / name
            before = self.files()
            (alone,) = self.cluster(1, backup_dir=str(self.shared), **OPTIONS, backup_keep="1")
            self.back_up(self.leader())
            self.run_for(1.0)
            self.assertEqual(len(self.files()), len(before) + 1)
            self.run_for(1.1 * EVERY_S)
            self.assertEqual(self.files()[:-1], before)
            self.stop(alone)

    def test_the_series_is_in_snapshots(self) -> None:
        """A member that has missed the entry with the series gets it with the leader's snapshot, at any level."""
        self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5")
        absent = self.followers()[0]
        super().crash(absent)
        self.set_series(1)
        for _ in range(50):
            self.done(self.leader().put(b"k"))
        self.run_for(5.0)
        self.start(absent)
        self.assert_equal_states()
        self.assertEqual(self.wires.snapshots, [(absent.member_id, True)])
        self.assertEqual([len(each) for each in {each.member.state.applier.series for each in self.running()}], [16])

    def test_an_error_after_the_backup(self) -> None:
        """An old backup that cannot be deleted is reported. The new ones count, and replace each other."""
        self.cluster(1, backup_dir=str(self.shared), **OPTIONS, backup_keep="1")
        task = self.back_up(self.leader())
        self.run_for(1.0)
        stuck = self.shared / self.files()[0]
        stuck.unlink()
        stuck.mkdir()
        self.run_for(3.1 * EVERY_S)
        self.assertEqual(len(self.files()), 2)
        self.assertGreaterEqual(self.value(task, "last_success_timestamp_seconds"), 3 * EVERY_S)
        self.assertIn("was written, but", self.errors[0])

    def test_separate_directories(self) -> None:
        """Members that do not share a directory write a whole series each."""
        founders = [founder(each) for each in (1, 2, 3)]
        directories = [self.shared / str(each.id) for each in founders]
        for each, directory in zip(founders, directories, strict=True):
            directory.mkdir()
            self.start(self.station(each.id, founders, backup_dir=str(directory), **OPTIONS))
        self.leader()
        for station in self.running():
            self.back_up(station)
        self.run_for(3 * EVERY_S + EVERY_S / 2)
        self.assertEqual([len(self.files(each)) for each in directories], [4, 4, 4])

    def test_failures(self) -> None:
        """Each kind of failure is logged once, with advice, and counted. Afterwards the backup is made up for."""
        shutil.rmtree(self.shared)
        (alone,) = self.started(1)
        task = self.tasks[alone.member_id]
        self.run_for(EVERY_S / 2)
        self.assertEqual(
            self.errors,
            [
                f"the automatic backup failed: {self.shared}: No such file or directory; "
                "check its name, create the directory, or mount its file system"
            ],
        )
        self.assertGreater(self.value(task, "failures_total"), 1)
        self.assertEqual(self.value(task, "last_success_timestamp_seconds"), 0)
        self.shared.mkdir()
        self.run_for(EVERY_S / 4)
        self.assertEqual(len(self.files()), 1)
        self.assertGreater(self.value(task, "last_success_timestamp_seconds"), EVERY_S / 2)
        self.run_for(EVERY_S / 10)
        shutil.rmtree(self.shared)
        self.run_for(EVERY_S)
        self.assertEqual(self.errors, [self.errors[0]] * 2)  # logged again, because there was a backup in between

    def test_full_disks(self) -> None:
        """The temporary copy never takes the space that the member needs for its log."""
        usage = shutil.disk_usage(self.shared)
        self.patch(shutil, "disk_usage", lambda path: usage._replace(free=2 << 20))
        self.cluster(1, backup_dir=str(self.shared), **OPTIONS)
        alone = self.leader()
        self.set_series()
        quota = alone.member.requests.quota
        quota.stop()
        for size, needed_mib in ((1 << 20, 3), (5 << 20, 5)):  # the data directory is on the same volume
            quota.size = quota.size._replace(total=1 << 40, in_use=size)
            self.back_up(alone).stopService()
            self.assertIn(f"{needed_mib} MiB must be free, and 2 MiB are", self.errors[-1])
            self.assertIn("free some space there", self.errors[-1])
        self.assertEqual(self.files(), [])

    def test_without_a_quorum(self) -> None:
        """A member that may be behind writes no backup."""
        stations = self.started()
        self.run_for(1.0)
        self.crash(stations[1])
        self.crash(stations[2])
        self.run_for(1.5 * EVERY_S)
        self.assertEqual(len(self.files()), 1)
        self.assertIn("the members do not confirm that this one is up to date", self.errors[0])

    def test_stop_while_writing(self) -> None:
        """A stop does not wait for a file system that hangs, and the temporary copy is deleted."""
        self.cluster(1, backup_dir=str(self.shared), **OPTIONS)
        alone = self.leader()
        self.set_series()
        task = tasks_of(alone).backup
        thread = task.worker
        thread.held = True
        task.startService()
        thread.step()  # looks at the directory
        thread.step()  # and at its changes
        thread.step()  # checks the space
        self.until(lambda: thread.queue)
        self.assertEqual(len(thread.queue), 1)  # the copy is complete
        copy = thread.queue[0].args[0]
        task.stopService()
        self.assertRaises(ValueError, copy.read, 1)
        self.stop(alone)
        self.assertEqual(self.files(), [])
