"""Installing a snapshot: its steps, errors between them, and completing it after a crash."""

import shutil
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.station import SEGMENT_BYTES, FaultyDisk, RecordedResult, RefusingMemory, Station
from tests.support.members.wires import founder
from twistedkv.errors import InvariantError, StoppedError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import CompactionRequest, Compare, PutRequest, RequestOp, TxnRequest
from twistedkv.raft.messages import ConfState, Entry, HardState, Message, MessageType, Snapshot
from twistedkv.raft.messages import SnapshotMeta as Meta
from twistedkv.server.core.installer import RETRY_S, finish_installation
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy, copy_state
from twistedkv.server.ids import META_MEMBER
from twistedkv.state.apply import META_APPLIED_INDEX, META_INSTALLED
from twistedkv.storage.backend import Bucket
from twistedkv.storage.wal.files import WAL, RecoveredLog

ME, LEADER = 1, 2


class SnapshotInstallerTests(SynchronousTestCase):
    """Member 1 of three, and a snapshot as from member 2."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.founders = [founder(each) for each in (1, 2, 3)]
        self.copy = self.snapshot()
        self.station = Station(ME, Path(self.mktemp()), self.founders)
        self.backend = self.station.backend = RefusingMemory()
        self.start()

    def tearDown(self) -> None:
        if not self.member.stopped:
            self.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def snapshot(self) -> StateCopy:
        """Another member's state with 30 revisions, the first ten of them compacted."""
        clock, other = Clock(), Station(LEADER, Path(self.mktemp()), self.founders)
        member = other.open(clock, NoPeers)
        member.start()
        clock.advance(0)
        other.elect(clock, (1, 3))
        for number in range(29):
            other.put(b"%d" % (number % 4), b"theirs")
        other.propose(InternalRaftRequest(compaction=CompactionRequest(revision=10)))
        clock.advance(0)
        other.acknowledge(clock, 3)
        self.assertEqual(member.state.applier.store.revision, 30)
        copy = self.successResultOf(
            Deferred.fromCoroutine(copy_state(member.state, Path(), lambda: True, kind=CopyKind.MEMBER))
        )
        assert copy is not None
        self.addCleanup(copy.close)
        self.successResultOf(Deferred.fromCoroutine(member.stop()))
        return copy

    def start(self) -> None:
        self.member = self.station.open(self.clock, NoPeers)
        self.member.start()
        self.clock.advance(0)
        self.peers = self.member.cluster.peers

    def stop(self) -> None:
        self.successResultOf(self.station.stop())

    def write(self, *requests: InternalRaftRequest) -> None:
        """Commit and apply entries from a leader."""
        log = self.member.wal.node.log
        entries = [
            Entry(2, index, request.SerializeToString()) for index, request in enumerate(requests, log.last_index + 1)
        ]
        message = Message(MessageType.APPEND, ME, sender=LEADER, term=2, entries=entries)
        message.index, message.log_term, message.commit = log.last_index, log.last_term, entries[-1].index
        self.member.cluster.replication.received(message)
        self.clock.advance(0)

    def put(self, key: bytes) -> InternalRaftRequest:
        return InternalRaftRequest(put=PutRequest(key=key, value=b"ours"))

    def receive(self) -> None:
        """Receive the snapshot and pass it to Raft; it is installed in the next turn."""
        copy = self.copy
        copy._file.seek(0)
        snapshot = Snapshot(copy.meta, copy.v2_store)
        message = Message(MessageType.SNAPSHOT, ME, sender=LEADER, term=5, snapshot=snapshot)
        receiving = self.member.cluster.replication.snapshot_begin(message, copy.crc32c)
        self.successResultOf(receiving.write(copy.read(copy.size_bytes)))
        self.successResultOf(receiving.finish())

    def log(self) -> RecoveredLog:
        """Read the log on disk after the member has stopped."""
        wal, recovered = WAL.open(self.station.directory, keyring=None)
        wal.close()
        return recovered

    def assert_installed(self) -> None:
        """Check that state, database and log are the snapshot's, and that the leader was notified."""
        member, index = self.member, self.copy.meta.index
        self.assertEqual(
            (
                member.state.applier.applied_index,
                member.state.applier.store.revision,
                member.state.applier.store.compacted,
            ),
            (index, 30, 10),
        )
        responses = [each for each in self.peers.sent if each.type is MessageType.APPEND_RESPONSE]
        self.assertEqual([(each.to, each.index) for each in responses[-1:]], [(LEADER, index)])
        records = self.backend.records(Bucket.META)
        self.assertEqual(records[META_INSTALLED], b"%d" % index)
        self.assertEqual(records[META_MEMBER], b"%x" % ME)
        self.assertEqual(list((self.station.directory / "incoming").iterdir()), [])
        self.assertFalse(member.installer.busy)
        self.assertEqual(self.station.failures, [])

    def test_all_of_it(self) -> None:
        """The member continues from the snapshot's state, also after a restart, in the leader's term."""
        self.receive()
        self.clock.advance(0)
        self.assert_installed()
        self.stop()
        recovered = self.log()
        self.assertEqual((recovered.snapshot.index, recovered.hard_state.term), (self.copy.meta.index, 5))
        self.start()
        self.assertEqual(
            (
                self.member.state.applier.applied_index,
                self.member.state.applier.store.revision,
                self.member.wal.node.term,
            ),
            (self.copy.meta.index, 30, 5),
        )
        self.write(self.put(b"k"))
        self.assertEqual(self.member.wal.node.term, 5)  # what comes in an old term is not taken

    def test_what_an_earlier_life_left(self) -> None:
        """Files of incomplete snapshots are deleted at the next start."""
        self.receive()
        self.station.crash()
        self.assertEqual(len(list((self.station.directory / "incoming").iterdir())), 1)
        self.start()
        self.assertEqual(list((self.station.directory / "incoming").iterdir()), [])

    def test_entries_behind_it_in_the_same_turn(self) -> None:
        """Entries that arrive together with the snapshot are logged after it and applied."""
        self.receive()
        index = self.copy.meta.index
        entry = Entry(5, index + 1, self.put(b"k").SerializeToString())
        message = Message(MessageType.APPEND, ME, sender=LEADER, term=5, index=index, log_term=2, commit=index + 1)
        message.entries = [entry]
        self.member.cluster.replication.received(message)
        self.clock.advance(0)
        self.assertEqual(
            (self.member.state.applier.applied_index, self.member.state.applier.store.revision), (index + 1, 31)
        )
        self.stop()
        self.assertEqual([each.index for each in self.log().entries], [index + 1])

    def test_a_crash_after_each_record_of_the_log(self) -> None:
        """The log never counts an entry as committed that it lacks, or that the snapshot replaces."""
        self.receive()
        index = self.copy.meta.index
        message = Message(MessageType.APPEND, ME, sender=LEADER, term=5, index=index, log_term=2, commit=index + 1)
        message.entries = [Entry(5, index + 1, self.put(b"k").SerializeToString())]
        self.member.cluster.replication.received(message)
        wal, copies = self.member.wal.writer.wal, []
        write = wal._write

        def write_and_copy(*arguments: object) -> None:
            write(*arguments)
            copies.append(shutil.copytree(self.station.directory, self.mktemp()))

        self.patch(wal, "_write", write_and_copy)
        self.clock.advance(0)
        self.assertGreater(len(copies), 2)
        for directory in copies:
            crashed, recovered = WAL.open(Path(directory), keyring=None)
            crashed.close()
            self.assertLessEqual(recovered.hard_state.commit, recovered.last_index)
        self.assertEqual(recovered.hard_state.commit, index + 1)

    def test_nobody_hears_of_it_before_it_is_durable(self) -> None:
        """The leader is notified once database and log are durable; heartbeats are answered meanwhile."""
        self.receive()
        worker, log = self.station.slow_database(), self.station.slow_disk()
        self.clock.advance(0)
        self.member.cluster.replication.received(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=5))
        self.clock.advance(0)
        self.assertEqual([each.type for each in self.peers.sent[-1:]], [MessageType.HEARTBEAT_RESPONSE])
        self.assertEqual(self.member.state.applier.store.revision, 1)
        self.peers.sent.clear()
        worker.release()
        self.assertEqual((self.member.state.applier.store.revision, self.peers.sent), (30, []))
        log.release()
        self.assert_installed()

    def test_a_database_that_refuses(self) -> None:
        """If the database fails, installing is retried, and the old state remains until then."""
        self.write(self.put(b"k"))
        self.clock.advance(1)
        self.backend.refuses = True
        self.receive()
        self.clock.advance(0)
        for _ in range(3):
            self.clock.advance(RETRY_S)
            self.assertEqual((self.member.state.applier.store.revision, self.station.failures), (2, []))
        self.backend.refuses = False
        self.clock.advance(RETRY_S)
        self.assert_installed()

    def test_a_file_that_is_gone(self) -> None:
        """If the file was deleted, an error is logged every few seconds."""
        self.receive()
        for path in (self.station.directory / "incoming").iterdir():
            path.unlink()
        self.clock.advance(0)
        self.clock.advance(RETRY_S)
        self.assertTrue(self.member.installer.busy)
        self.stop()

    def test_a_file_that_changed(self) -> None:
        """If the file was damaged after its check, the member stops with its old state."""
        self.receive()
        (path,) = (self.station.directory / "incoming").iterdir()
        path.write_bytes(path.read_bytes()[:5000])
        self.clock.advance(0)
        self.assertEqual([type(each) for each in self.station.failures], [SnapshotCorruptError])
        self.flushLoggedErrors(SnapshotCorruptError)
        self.assertEqual(self.member.state.applier.store.revision, 1)

    def test_a_stop_in_a_pause(self) -> None:
        """A member stopped between retries does not try again."""
        self.clock.advance(1)  # written behind
        self.backend.refuses = True
        self.receive()
        self.clock.advance(0)
        self.backend.refuses = False
        self.stop()
        self.assertNotIn(META_INSTALLED, self.backend.records(Bucket.META))
        self.start()
        self.assertEqual(self.member.state.applier.store.revision, 1)

    def test_a_stop_before_the_database_is_asked(self) -> None:
        """A member stopped while it writes pending changes does not install the snapshot."""
        worker = self.station.slow_database()
        self.write(self.put(b"k"))
        worker.held = False
        self.receive()
        worker.held = True
        self.clock.advance(0)
        self.stop()
        records = self.backend.records(Bucket.META)
        self.assertNotIn(META_INSTALLED, records)
        self.assertEqual(records[META_APPLIED_INDEX], b"4")
        self.start()
        self.assertEqual(self.member.state.applier.store.revision, 2)

    def test_a_stop_while_the_database_takes_it(self) -> None:
        """A member stopped during the replacement starts from the snapshot.

        Nothing of the old state is written over it.
        """
        worker = self.station.slow_database()
        self.write(self.put(b"k"))
        worker.release()
        self.receive()
        worker.held = True
        self.clock.advance(0)
        while worker.queue[0].args[:1] != (self.backend,):
            worker.step()
        self.stop()
        self.assertEqual(self.backend.records(Bucket.META)[META_APPLIED_INDEX], b"%d" % self.copy.meta.index)
        self.start()
        self.assertEqual(
            (self.member.state.applier.applied_index, self.member.state.applier.store.revision),
            (self.copy.meta.index, 30),
        )

    def test_a_database_that_refuses_after_the_end(self) -> None:
        """Database errors after the stop are ignored."""
        self.receive()
        worker = self.station.slow_database()
        self.clock.advance(0)
        while worker.queue[0].args[:1] != (self.backend,):
            worker.step()
        self.backend.refuses = True
        self.stop()
        self.assertEqual(self.station.failures, [])

    def test_a_member_that_fails_meanwhile(self) -> None:
        """A member that fails during the installation can start again."""
        self.receive()
        worker = self.station.slow_database()
        self.clock.advance(0)
        self.member.cluster.replication.removed()
        worker.release()
        self.assertEqual(self.member.state.applier.store.revision, 1)
        self.station.crash()
        self.start()
        self.assertIn(self.member.state.applier.store.revision, (1, 30))

    def test_a_full_log(self) -> None:
        """If the log's disk is full, it is retried; the new state is in use, but nothing is acknowledged."""
        self.receive()
        self.station.disk.full = True
        self.clock.advance(0)
        self.clock.advance(RETRY_S)
        self.assertEqual((self.member.state.applier.store.revision, self.station.failures), (30, []))
        self.assertNotIn(MessageType.APPEND_RESPONSE, {each.type for each in self.peers.sent})
        self.station.disk.full = False
        self.clock.advance(RETRY_S)
        self.assert_installed()

    def test_a_full_log_and_a_stop(self) -> None:
        """A member stopped while its log's disk is full starts from the snapshot in its database."""
        self.receive()
        self.station.disk.full = True
        self.clock.advance(0)
        self.station.disk.full = False
        self.stop()
        self.assertEqual(self.log().snapshot.index, 0)
        self.start()
        self.assertEqual(
            (self.member.state.applier.applied_index, self.member.state.applier.store.revision),
            (self.copy.meta.index, 30),
        )

    def test_a_log_that_fails(self) -> None:
        """If the log cannot be written, the member stops."""
        self.receive()
        self.station.disk.broken = True
        self.clock.advance(0)
        self.assertEqual(len(self.station.failures), 1)
        self.assertEqual(len(self.flushLoggedErrors()), 1)
        self.station.disk.broken = False

    def test_what_waits_to_be_applied(self) -> None:
        """An entry that waits to be applied is dropped, because the snapshot includes it."""
        comparing = TxnRequest(
            compare=[Compare(key=b"k", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"other")],
            success=[RequestOp(request_put=PutRequest(key=b"new"))],
        )
        self.member.state.applier.store.index.limit_bytes = 0
        self.write(self.put(b"k"), self.put(b"k"))
        worker = self.station.slow_database()
        self.write(InternalRaftRequest(txn=comparing), self.put(b"k"))
        self.assertEqual(self.member.state.applier.applied_index, 5)
        worker.held = False
        self.receive()
        worker.held = True
        self.clock.advance(0)
        worker.release()
        self.assert_installed()
        self.assertEqual(self.station.get(b"new"), None)

    def test_whoever_waits_to_read(self) -> None:
        """A read that waits for an index included in the snapshot uses the new state."""
        self.member.cluster.replication.received(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=5))
        self.clock.advance(0)
        read = self.station.read()
        self.clock.advance(0)
        (question,) = [each for each in self.peers.sent if each.type is MessageType.READ_INDEX]
        answer = Message(MessageType.READ_INDEX_RESPONSE, ME, sender=LEADER, term=5, index=self.copy.meta.index)
        answer.entries = question.entries
        self.member.cluster.replication.received(answer)
        waits: list[int] = []
        self.member.requests.apply_wait.when_applied(
            self.copy.meta.index, lambda: waits.append(self.member.state.applier.store.revision), self.fail
        )
        self.clock.advance(0)
        self.assertFalse(read.done or waits)
        self.receive()
        self.clock.advance(0)
        self.assertTrue(read.done)
        self.assertIsNone(read.error)
        self.assertEqual(waits, [30])

    def test_whoever_waits_for_a_put(self) -> None:
        """A put included in the snapshot cannot be answered; it fails once, after its timeout."""
        put: RecordedResult = self.station.put(b"k")
        self.receive()
        self.clock.advance(0)
        self.assert_installed()
        self.assertFalse(put.done)
        self.stop()
        self.assertIsInstance(put.error, StoppedError)

    def test_compactions_go_on(self) -> None:
        """A compaction that is unfinished in the snapshot is completed, and waiting callers are notified."""
        worker = self.station.slow_database()
        self.write(*[self.put(b"k") for _ in range(4)], InternalRaftRequest(compaction=CompactionRequest(revision=4)))
        swept = self.member.state.sweeper.swept(10)
        worker.release()
        self.clock.advance(0.05)
        self.assertNoResult(swept)
        self.receive()
        self.clock.advance(0)
        self.clock.pump([0.01] * 5)
        self.assert_installed()
        self.successResultOf(swept)
        self.assertEqual(self.member.state.sweeper.done, 10)
        self.assertEqual(self.backend.scan(0, 1 << 62, 1)[0].revision >> 20 > 4, True)


class FinishTests(SynchronousTestCase):
    """Completing an installation after a crash between database and log."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.wal = WAL.create(self.directory, b"", segment_bytes=SEGMENT_BYTES, disk=FaultyDisk(), keyring=None)
        self.wal.append(HardState(3, 2, 2), [Entry(1, 1, b""), Entry(3, 2, b"")])

    def tearDown(self) -> None:
        self.wal.close()

    def open(self) -> RecoveredLog:
        self.wal.close()
        self.wal, recovered = WAL.open(self.directory, segment_bytes=SEGMENT_BYTES, disk=FaultyDisk(), keyring=None)
        return recovered

    def finish(self, installed: int, meta: Meta) -> bool:
        """Start with the log on disk. Returns whether that changes it; then the next start must find the same."""
        recovered = self.open()
        finished = finish_installation(self.wal, recovered, installed, meta)
        self.assertEqual(finished, self.open())
        return finished != recovered

    def test_nothing_was_installed(self) -> None:
        """The log is not changed if no snapshot was installed, or it already has it."""
        self.assertFalse(self.finish(0, Meta(2, 3)))
        self.wal.save_snapshot(Meta(9, 3, ConfState((1,))))
        self.assertFalse(self.finish(9, Meta(12, 3)))

    def test_the_log_begins_behind_it(self) -> None:
        """The log is changed to start after the snapshot, in its term and without a vote."""
        meta = Meta(9, 5, ConfState((1, 2, 3)))
        self.assertTrue(self.finish(9, meta))
        recovered = self.open()
        self.assertEqual((recovered.snapshot, recovered.entries), (meta, []))
        self.assertEqual(recovered.hard_state, HardState(5, 0, 9))
        self.assertFalse(self.finish(9, meta))

    def test_a_vote_is_kept(self) -> None:
        """A vote in the log's term is kept, because a second one could elect two leaders."""
        self.assertTrue(self.finish(9, Meta(9, 3, ConfState((1, 2, 3)))))
        self.assertEqual(self.open().hard_state[:2], (3, 2))

    def test_a_database_that_went_on(self) -> None:
        """A database that has applied entries missing in the log is refused."""
        with self.assertRaises(InvariantError):
            self.finish(9, Meta(11, 3))
