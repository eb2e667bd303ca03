"""A member keeps a database that is sound, and replaces one that is not only when it has the data."""

import errno
import shutil
from dataclasses import replace
from pathlib import Path

from twisted.internet.defer import Deferred

from tests.support.members.repair import SHORT_LOG, Machine, RepairCase
from tests.support.members.station import HeldWorker
from tests.support.members.workers import InlineWorker
from tests.support.security.encryption import OLD, write_keys
from tests.support.selection import slow
from tests.support.storage.flips import flip_text
from twistedkv.app.repair import repairer, state
from twistedkv.app.repair.marker import MARKER_NAME
from twistedkv.raft import learnersnapshot
from twistedkv.raft.messages import Message, MessageType, Snapshot, SnapshotMeta
from twistedkv.server.snapshot.sender import SNAPSHOT_RETRY_S, OutgoingSnapshots
from twistedkv.storage.backend import BackendError, DamagedError, DatabaseUnavailableError, UnreadableError
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.wal.files import WAL

MALFORMED = DamagedError("the database is malformed")


class PassingErrorTests(RepairCase):
    def outlast(self, machines: list[Machine], error: BackendError, seconds: float) -> None:
        """Let the reads of these members fail for a while. Afterwards, all members must be whole."""
        for machine in machines:
            machine.fail_reads(MALFORMED, is_passing=True)
        self.until(lambda: not any(machine.is_running for machine in machines))
        for machine in machines:
            machine.read_error = error
        self.run_for(seconds, step_s=min(seconds, 0.5))
        for machine in machines:
            machine.read_error = None
        self.assert_whole()

    def test_all_members_at_once(self) -> None:
        """Nothing is replaced, however long the error lasts, and meanwhile the log says what to do."""
        machines = self.cluster(3, SHORT_LOG)
        for seconds in (0.1, 5, 120):
            self.outlast(machines, MALFORMED, seconds)
        self.assertEqual([machine.replacements for machine in machines], [0, 0, 0])
        self.assertTrue(self.has_logged("tkv snapshot restore"))
        self.assertFalse((machines[0].config.data_dir / MARKER_NAME).exists())

    def test_logs_the_whole_cause_without_the_advice(self) -> None:
        """The advice is meant for a database that nothing repairs."""
        self.outlast(self.cluster(1, SHORT_LOG), DamagedError("page 7; cell 3", advice="copy the file"), 60)
        self.assertTrue(self.has_logged("page 7; cell 3"))
        self.assertFalse(self.has_logged("copy the file"))

    @slow
    def test_single_member_outlasts_temporary_errors(self) -> None:
        """A single member outlasts wrong bytes, an unreadable disk, and an outage that begins during the check."""
        machines = self.cluster(1, SHORT_LOG)
        self.outlast(machines, MALFORMED, 300)
        self.outlast(machines, UnreadableError("EIO"), 2 * repairer.TIMEOUT_S)
        self.outlast(machines, DatabaseUnavailableError("refused"), 2 * repairer.TIMEOUT_S)
        self.assertEqual(machines[0].replacements, 0)

    def test_at_the_start(self) -> None:
        """A start waits for a disk that does not read the database, or the log."""
        (machine,) = self.cluster(1, {})
        self.stop(machine)
        directory = machine.wal_directory

        def failing(*_: object) -> None:
            raise OSError(errno.EIO, "Input/output error")

        machine.wal_directory, machine.read_error = failing, UnreadableError("EIO")
        machine.service.startService()
        self.run_for(5)
        machine.wal_directory = directory
        self.run_for(300, step_s=1)
        machine.read_error = None
        self.assert_whole()
        self.assertEqual(machine.replacements, 0)

    def test_keys_that_are_away(self) -> None:
        """A member that has stopped for an examination waits for its encryption keys. A first start does not."""
        option, path = write_keys(Path(self.mktemp()), OLD).removeprefix("--").split("=")
        (machine,) = self.cluster(1, {**SHORT_LOG, option: path})
        away = Path(path).rename(self.mktemp())
        machine.fail_reads(MALFORMED, is_passing=True)
        self.run_for(5)
        machine.read_error = None
        away.rename(path)
        self.assert_whole()
        self.stop(machine)
        Path(path).unlink()
        machine.service.startService()
        self.assertIsInstance(self.successResultOf(machine.service.when_failed()), BackendError)

    def test_replacement_is_undone(self) -> None:
        """If the new file fails just like the old one, the old one gets its place back."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        inode = machine.file.stat().st_ino
        self.outlast([machine], MALFORMED, 3)
        self.assertTrue(self.has_logged("cannot replace"))
        self.assertEqual((machine.file.stat().st_ino, machine.kept), (inode, []))

    def test_allowance(self) -> None:
        """Only real damage counts, and the fourth within ten minutes stops the member."""
        (machine,) = self.cluster(1, {})
        for _ in range(state.MAX_REPAIRS + 1):
            self.outlast([machine], MALFORMED, 3)
        for _ in range(state.MAX_REPAIRS):
            machine.fail_reads(DamagedError("a checksum is wrong"), is_passing=False)
            self.until(lambda: machine.read_error is None)
            self.assert_whole()
        failed = machine.service.when_failed()
        machine.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: failed.called)
        self.assertIsInstance(self.successResultOf(failed), BackendError)

    def test_recurring_error(self) -> None:
        """Damage that no examination finds is healed in the end. But members that all have it go on serving."""
        machines = self.cluster(3, SHORT_LOG)
        for _ in range(state.MAX_FALSE_ALARMS + 1):
            self.outlast(machines, MALFORMED, 0.1)
        machine = machines[0]
        before = machine.replacements
        for _ in range(state.MAX_FALSE_ALARMS + 1):
            self.outlast([machine], MALFORMED, 0.1)
        self.assertEqual(machine.replacements, before + 1)


class DamageTests(RepairCase):
    def test_each_source(self) -> None:
        """The data comes from the member's log, a snapshot, or the leader's entries, and outlasts a restart."""
        sources = {"this member's log": {}, "a snapshot": SHORT_LOG, "the beginning": {"snapshot-count": "5"}}
        for source, options in sources.items():
            with self.subTest(source=source):
                self.cluster(3, options)
                machine = self.leader()
                machine.fail_reads(MALFORMED, is_passing=False)
                self.until(lambda machine=machine: machine.replacements)
                self.stop(machine)
                machine.service.startService()
                self.put(1)
                self.assert_whole()
                self.assertEqual(machine.replacements, 1)
                self.assertTrue(self.has_logged(f"from {source}"))

    def test_majority_with_the_longer_logs(self) -> None:
        """The only sound member lacks a committed write. It gets the write, leads, and heals the other two."""
        machines = self.cluster(3, {**SHORT_LOG, "snapshot-count": "12"})
        behind = next(machine for machine in machines if not machine.leads)
        self.stop(behind)
        self.put(1)
        for machine in machines:
            if machine is not behind:
                machine.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: not any(machine.is_running for machine in machines))
        behind.service.startService()
        self.assert_whole()

    def test_single_member_stops(self) -> None:
        """Nobody has the data, so the member names the backup, and in the end stops without any change."""
        (machine,) = self.cluster(1, SHORT_LOG)
        failed = machine.service.when_failed()
        machine.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: self.has_logged("tkv snapshot restore"), limit_s=5)
        self.run_for(repairer.TIMEOUT_S + 10, step_s=2)
        self.assertIn("tkv snapshot restore", str(self.successResultOf(failed)))
        self.assertEqual(machine.replacements, 0)

    def test_backups_that_hang(self) -> None:
        """The advice names the newest backup, but a place that does not answer keeps nobody from serving again."""
        (machine,) = self.cluster(1, {**SHORT_LOG, "backup-dir": self.mktemp()})
        hanging = HeldWorker()
        hanging.held = True
        self.patch(machine, "new_worker", lambda name: hanging if name == "backup" else InlineWorker())
        machine.fail_reads(MALFORMED, is_passing=True)
        self.until(lambda: hanging.queue)
        machine.read_error = None
        self.assert_whole()

    def test_stop_while_waiting(self) -> None:
        """Members that wait for a leader stop at once, and leave nothing running."""
        machines = self.cluster(2, SHORT_LOG)
        for machine in machines:
            machine.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: self.has_logged("there is no leader"))
        for machine in machines:
            self.successResultOf(machine.service.stopService())
            self.assertNoResult(machine.service.when_failed())
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_empty_database(self) -> None:
        """An empty database is filled from the leader, but not if ``--storage`` is another one than before."""
        machine, *_ = self.cluster(3, SHORT_LOG)
        self.stop(machine)
        machine.memory = MemoryBackend()
        record = machine.config.data_dir / "twistedkv.db.url"
        recorded = record.read_text()
        record.write_text("sqlite:////elsewhere.db")
        machine.service.startService()
        self.assertIn("--storage", str(self.successResultOf(machine.service.when_failed())))
        self.stop(machine)
        record.write_text(recorded)
        machine.service.startService()
        self.assert_whole()

    def test_damaged_database_of_another_member_is_refused(self) -> None:
        """A corrupt database that belongs to another member is refused, and not replaced."""
        machine, other, _ = self.cluster(3, SHORT_LOG)
        self.stop(machine)
        self.stop(other)
        machine.memory, machine.read_error = other.memory, MALFORMED
        machine.service.startService()
        self.assertIn("belongs to member", str(self.successResultOf(machine.service.when_failed())))


class LearnerTests(RepairCase):
    def damage_voters(self, count: int) -> tuple[Machine, Machine]:
        """Returns one of the voters, and the learner."""
        voters = list(self.cluster(count, SHORT_LOG))
        learner = self.add_learner()
        self.put(12)
        self.assert_whole()
        for voter in voters:
            voter.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: not any(voter.is_running for voter in voters))
        return voters[0], learner

    def test_all_voters(self) -> None:
        for count in (1, 3):
            with self.subTest(voters=count):
                self.damage_voters(count)
                self.assert_whole()
                self.put(1)
                self.assert_whole()

    def test_last_entry_changes_nothing(self) -> None:
        """The learner has not written its index for such an entry, but the voter's log begins after it."""
        (voter,) = self.cluster(1, SHORT_LOG)
        self.add_learner()
        self.run_for(5)
        voter.member.wal.node.propose([b""])
        self.run_for(5)
        Deferred.fromCoroutine(voter.member.wal.compactor.truncate(voter.member.state.applier.describe()))
        self.run_for(1)
        voter.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: voter.replacements)
        self.assert_whole()

    def test_learner_that_ignores_the_request(self) -> None:
        self.patch(learnersnapshot, "is_request", lambda message: False)
        voter, learner = self.damage_voters(1)
        failed = voter.service.when_failed()
        self.run_for(repairer.TIMEOUT_S + 10, step_s=2)
        self.assertIn("tkv snapshot restore", str(self.successResultOf(failed)))
        self.assertEqual((voter.replacements, learner.is_running), (0, True))

    def test_slow_learner(self) -> None:
        """A voter that has just been started waits for a promised state, and the learner limits its attempts."""
        voter, _ = self.damage_voters(1)
        self.stop(voter)
        attempts: list[object] = []
        patch = self.patch(OutgoingSnapshots, "send", lambda _, message: attempts.append(message))
        voter.service.startService()
        self.run_for(3 * SNAPSHOT_RETRY_S)
        self.assertEqual(len(attempts), 3)
        patch.restore()
        self.assert_whole()

    def test_late_state(self) -> None:
        """A member that runs again does not take the sender for its leader."""
        self.cluster(1, SHORT_LOG)
        learner, voter = self.add_learner(), self.leader()
        node = voter.member.wal.node
        state = Snapshot(SnapshotMeta(node.commit, node.term, node.configuration.state))
        message = Message(MessageType.SNAPSHOT, node.config.id, learner.member.cluster.member_id, node.term + 1)
        voter.member.cluster.replication.received(replace(message, snapshot=state, context=learnersnapshot.STATE))
        self.assertTrue(voter.leads)


class RemoteLogTests(RepairCase):
    """The member's log is on a server, which gives it to a standby if the member is silent."""

    def test_long_examination(self) -> None:
        """The member keeps its log. Otherwise two processes would take it from each other, and neither would heal."""
        (machine,) = self.cluster(1, {})
        confirmed_s: list[float] = []
        self.patch(WAL, "is_remote", True)
        self.patch(WAL, "confirm_owner", lambda _: confirmed_s.append(self.reactor.seconds()))
        database = HeldWorker()
        self.patch(machine, "new_worker", lambda name: database if name == "database" else InlineWorker())
        machine.fail_reads(MALFORMED, is_passing=True)
        self.until(lambda: self.has_logged("examining the whole database"))
        database.held = True
        self.run_for(10)
        silent_s = self.reactor.seconds() - confirmed_s[-1]
        machine.read_error = None
        database.release()
        self.assert_whole()
        self.assertLess(silent_s, 1)

    def test_no_answers_without_the_log(self) -> None:
        """A member that waits for the data answers no leader while another process may have its log, and its vote."""
        self.cluster(2, SHORT_LOG)
        leader = self.leader()
        machine = next(each for each in self.machines if each is not leader)
        machine.fail_reads(MALFORMED, is_passing=False)
        self.until(lambda: not machine.is_running)
        term = leader.member.wal.node.term
        self.patch(WAL, "is_owned", False)
        self.run_for(20)
        self.assertEqual((leader.member.wal.node.term, machine.replacements), (term, 0))
        self.patch(WAL, "is_owned", True)
        self.assert_whole()


class FileTests(RepairCase):
    @slow
    def test_losses(self) -> None:
        """Each loss of an encrypted file is healed, and a file that had any content is kept."""
        option, keys = write_keys(Path(self.mktemp()), OLD).removeprefix("--").split("=")
        machine, *_ = self.cluster(2, {**SHORT_LOG, option: keys}, in_memory=False)
        self.stop(machine)
        old, file = machine.file.read_bytes(), machine.file
        machine.service.startService()
        self.put(12)
        losses = (
            (file.unlink, 0),
            (lambda: file.write_bytes(b""), 0),
            (lambda: file.write_bytes(old[: len(old) // 2]), 1),
            (lambda: file.write_bytes(b"garbage" * 1000), 2),
            (lambda: file.write_bytes(old), 3),
        )
        for lose, kept in losses:
            self.stop(machine)
            lose()
            machine.service.startService()
            self.assert_whole()
            self.assertEqual(len(machine.kept), kept)
        self.assertNotIn(b"value/", file.read_bytes())

    def test_deleted_while_running(self) -> None:
        """The member notices it without any request."""
        machine, *_ = self.cluster(2, SHORT_LOG, in_memory=False)
        machine.file.unlink()
        self.until(lambda: machine.replacements)
        self.assert_whole()

    @slow
    def test_full_disk(self) -> None:
        """The damaged file keeps its place until the new one could be written."""
        machine, *_ = self.cluster(2, SHORT_LOG, in_memory=False)
        self.stop(machine)
        flip_text(machine.file, b"value/7;")
        inode = machine.file.stat().st_ino
        machine.write_error = BackendError("the disk is full")
        machine.service.startService()
        self.until(lambda: self.has_logged("the disk is full"))
        self.assertEqual((machine.file.stat().st_ino, machine.kept), (inode, []))
        self.assertEqual(list(machine.config.data_dir.glob("incoming/*")), [])
        machine.write_error = None
        self.assert_whole()
        self.assertEqual([path.stat().st_ino for path in machine.kept], [inode])

    @slow
    def test_sound_files_that_were_set_aside(self) -> None:
        """An earlier release has set all files aside. Each member takes back the one that is sound and its own."""
        machines = self.cluster(2, SHORT_LOG, in_memory=False)
        for machine in machines:
            self.stop(machine)
        for machine, other in zip(machines, reversed(machines), strict=True):
            shutil.copy(machine.file, f"{machine.file}.damaged-1Z")
            shutil.copy(machine.file, f"{machine.file}.damaged-2Z")
            shutil.copy(other.file, f"{machine.file}.damaged-3Z")
        for machine in machines:
            flip_text(machine.kept[1], b"value/7;")
            machine.file.unlink()
            (machine.config.data_dir / MARKER_NAME).write_bytes(b"")
            machine.service.startService()
        self.assert_whole()
        self.assertEqual([path.name[-2:] for path in machines[0].kept], ["2Z", "3Z"])
