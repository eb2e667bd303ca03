"""The drive loop of a member without real peers: what waits for the disk, and what does not."""

from twisted.internet.defer import Deferred

from tests.support.members.nopeers import NoPeers
from tests.unit.server.core.raftdrivercase import LEADER, ME, RaftDriverCase
from twistedkv.errors import InvariantError, LostEntriesError, StoppedError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest
from twistedkv.raft.messages import Message, MessageType, Snapshot, SnapshotMeta
from twistedkv.raft.state import StuckReason


class FollowerTests(RaftDriverCase):
    """A follower and the messages of its leader."""

    def test_messages_of_one_iteration_are_one_batch(self) -> None:
        """Messages that arrive in one reactor iteration are written and answered together."""
        for data in (b"", b"a", b"b"):
            self.append(data)
        before = self.station.disk.syncs
        self.assertEqual(self.turn(), [MessageType.APPEND_RESPONSE] * 3)
        self.assertEqual(self.station.disk.syncs, before + 1)

    def test_nothing_is_acknowledged_before_it_is_durable(self) -> None:
        """While the disk is busy, heartbeats are answered, but appends and vote requests are not."""
        self.turn()
        worker = self.station.slow_disk()
        self.append(b"")
        self.assertEqual(self.turn(), [])
        self.hear(MessageType.HEARTBEAT, commit=3)
        self.append(b"")
        self.member.cluster.replication.received(
            Message(MessageType.PRE_VOTE, ME, sender=3, term=1, index=1, log_term=1)
        )
        self.assertEqual(self.turn(), [MessageType.HEARTBEAT_RESPONSE])
        self.peers.sent.clear()
        worker.step()
        self.assertEqual([message.type for message in self.peers.sent], [MessageType.APPEND_RESPONSE])
        self.peers.sent.clear()
        worker.step()
        kinds = {message.type for message in self.peers.sent}
        self.assertEqual(kinds, {MessageType.APPEND_RESPONSE, MessageType.PRE_VOTE_RESPONSE})

    def test_a_commit_index_alone_costs_no_sync(self) -> None:
        """A new commit index is applied immediately, without a sync of its own."""
        self.append(b"")
        self.turn()
        before = self.station.disk.syncs
        self.hear(MessageType.HEARTBEAT, commit=4)
        self.turn()
        self.assertEqual((self.member.state.applier.applied_index, self.station.disk.syncs), (4, before))

    def test_committed_durable_entries_are_applied_at_once(self) -> None:
        """Entries that are already on disk are applied while later ones are being written."""
        self.append(b"")
        self.turn()
        worker = self.station.slow_disk()
        self.append(b"", commit=4)
        self.turn()
        self.assertEqual(self.member.state.applier.applied_index, 4)
        self.assertTrue(worker.queue)
        worker.release()
        self.assertEqual(self.member.state.applier.applied_index, 4)
        self.hear(MessageType.HEARTBEAT, commit=5)
        self.turn()
        self.assertEqual(self.member.state.applier.applied_index, 5)

    def test_committed_entries_wait_until_they_are_durable(self) -> None:
        """Entries that arrive together with their commit index are applied when they are on disk."""
        worker = self.station.slow_disk()
        self.append(b"", b"", commit=5)
        self.turn()
        self.assertEqual(self.member.state.applier.applied_index, 3)
        worker.release()
        self.assertEqual(self.member.state.applier.applied_index, 5)

    def test_a_commit_during_a_disk_write(self) -> None:
        """Entries that are on disk are applied at once, and the others after the write."""
        self.append(b"", b"")
        self.turn()
        worker = self.station.slow_disk()
        self.append(b"", commit=4)
        self.turn()
        self.hear(MessageType.HEARTBEAT, commit=6)
        self.turn()
        self.assertEqual(self.member.state.applier.applied_index, 5)
        worker.release()
        self.assertEqual(self.member.state.applier.applied_index, 6)

    def test_a_restart_with_a_wal_that_is_truncated_beyond_its_commit_index(self) -> None:
        """The WAL learns of a commit during a write only with the next batch, which a crash may prevent."""
        self.append(b"", b"")
        self.turn()
        worker = self.station.slow_disk()
        self.append(b"")
        self.turn()
        self.hear(MessageType.HEARTBEAT, commit=5)
        self.turn()
        truncated = Deferred.fromCoroutine(self.member.wal.compactor.truncate(self.member.state.applier.describe()))
        worker.step()
        worker.step()
        self.successResultOf(truncated)
        self.station.crash()
        self.member = self.station.open(self.clock, NoPeers)
        self.member.start()
        log = self.member.wal.node.log
        self.assertEqual((log.compacted, log.committed, log.last_index), (5, 5, 6))

    def test_a_put_is_forwarded_during_a_disk_write(self) -> None:
        """That ends when the member is stuck, because it could not answer."""
        worker = self.station.slow_disk()
        self.append(b"")
        self.turn()
        self.station.put(b"k")
        self.assertEqual(self.turn(), [MessageType.PROPOSE])
        for _ in range(65):
            self.hear(MessageType.HEARTBEAT)
            self.clock.advance(0.1)
        self.assertIs(self.member.wal.node.stuck, StuckReason.WRITING)
        self.station.put(b"k")
        self.assertNotIn(MessageType.PROPOSE, self.turn())
        worker.release()
        self.assertIn(MessageType.PROPOSE, [message.type for message in self.peers.sent])

    def test_an_impossible_commit_index(self) -> None:
        """A commit index above the entries that this member has acknowledged stops the member."""
        self.hear(MessageType.HEARTBEAT, commit=99)
        self.assertEqual([type(each) for each in self.station.failures], [LostEntriesError])
        self.assertTrue(self.member.stopped)

    def test_an_error_in_the_loop(self) -> None:
        """An entry that cannot be applied stops the whole member."""
        put = self.station.put(b"k")
        self.append(b"\xff")
        self.turn()
        self.hear(MessageType.HEARTBEAT, commit=4)
        self.turn()
        self.assertEqual([type(each) for each in self.station.failures], [InvariantError])
        self.flushLoggedErrors(InvariantError)
        self.assertIsInstance(put.error, StoppedError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_events_after_the_stop(self) -> None:
        """Messages, wakeups and completed writes have no effect after the member has stopped."""
        worker = self.station.slow_disk()
        self.append(b"", b"", commit=5)
        self.turn()
        self.append(b"")
        self.member.cluster.replication.removed()
        self.peers.sent.clear()
        self.append(b"")
        self.member.lifecycle.wake()
        worker.release()
        self.clock.advance(1)
        self.assertEqual((self.peers.sent, self.member.state.applier.applied_index), ([], 3))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_stop_during_a_disk_write(self) -> None:
        """After a stop during a disk write, the loop processes no more batches."""
        worker = self.station.slow_disk()
        self.append(b"", b"", commit=5)
        self.turn()
        stopped = Deferred.fromCoroutine(self.member.stop())
        worker.release()
        self.successResultOf(stopped)
        self.assertEqual(self.member.state.applier.applied_index, 3)

    def test_an_outdated_snapshot(self) -> None:
        """A snapshot that is older than the member's state is not installed, and its file is deleted."""
        self.append(b"", b"", commit=5)
        self.turn()
        directory = self.station.directory / "incoming"
        self.member.cluster.incoming.examine = lambda *_: iter(())
        meta = SnapshotMeta(4, 2, self.member.cluster.membership.conf_state())
        message = Message(MessageType.SNAPSHOT, ME, sender=LEADER, term=2, snapshot=Snapshot(meta))
        receiving = self.member.cluster.replication.snapshot_begin(message, None)
        self.successResultOf(receiving.write(b"state"))
        self.successResultOf(receiving.finish())
        self.assertEqual(len(list(directory.iterdir())), 1)
        self.assertEqual(self.turn(), [MessageType.APPEND_RESPONSE])
        self.assertEqual(list(directory.iterdir()), [])
        self.assertFalse(self.member.installer.busy)

    def test_a_snapshot_without_its_file(self) -> None:
        """A snapshot message without a database file stops the member."""
        conf_state = self.member.cluster.membership.conf_state()
        self.hear(MessageType.SNAPSHOT, snapshot=Snapshot(SnapshotMeta(50, 2, conf_state)))
        self.turn()
        self.assertEqual([type(each) for each in self.station.failures], [InvariantError])
        self.flushLoggedErrors(InvariantError)

    def test_reads_wait_for_a_leader(self) -> None:
        """A read requested without a leader is confirmed when there is one."""
        read = self.station.read()
        self.assertNotIn(MessageType.READ_INDEX, self.turn())
        self.clock.advance(0.1)
        self.assertNotIn(MessageType.READ_INDEX, self.turn())
        self.hear(MessageType.HEARTBEAT)
        self.turn()
        questions = [message for message in self.peers.sent if message.type is MessageType.READ_INDEX]
        self.assertEqual({message.to for message in questions}, {LEADER})
        self.hear(MessageType.READ_INDEX_RESPONSE, index=3, entries=questions[-1].entries)
        self.turn()
        self.assertTrue(read.done)
        self.assertIsNone(read.error)

    def test_a_read_during_a_disk_write(self) -> None:
        """A read is confirmed and answered during a disk write, if the state already has all that it needs."""
        self.hear(MessageType.HEARTBEAT)
        self.turn()
        worker = self.station.slow_disk()
        self.append(b"")
        self.turn()
        self.assertTrue(worker.queue)
        read = self.station.read()
        self.assertEqual(self.turn(), [MessageType.READ_INDEX])
        (question,) = self.peers.sent
        self.hear(MessageType.READ_INDEX_RESPONSE, index=3, entries=question.entries)
        self.turn()
        self.assertIsNone(read.error)
        self.assertTrue(read.done)
        worker.release()

    def test_a_read_confirmed_together_with_an_append(self) -> None:
        """A read does not wait for the disk write of entries that arrived with its confirmation."""
        self.hear(MessageType.HEARTBEAT)
        self.turn()
        read = self.station.read()
        self.turn()
        (question,) = [message for message in self.peers.sent if message.type is MessageType.READ_INDEX]
        worker = self.station.slow_disk()
        self.append(b"")
        self.hear(MessageType.READ_INDEX_RESPONSE, index=3, entries=question.entries)
        self.turn()
        self.assertTrue(worker.queue)
        self.assertTrue(read.done)
        self.assertIsNone(read.error)
        worker.release()


class LeaderTests(RaftDriverCase):
    """A leader."""

    def setUp(self) -> None:
        super().setUp()
        self.station.elect(self.clock)
        self.station.acknowledge(self.clock)

    def test_a_leader_sends_entries_before_its_own_write(self) -> None:
        """Thesis §10.2.1: a leader sends entries while it writes them, and counts its own copy afterwards."""
        worker = self.station.slow_disk()
        put = self.station.put(b"k")
        self.assertEqual(self.turn(), [MessageType.APPEND])
        self.station.acknowledge(self.clock, 2)
        self.assertFalse(put.done)
        worker.release()
        self.turn()
        self.assertEqual(put.revision, 2)

    def test_a_put_is_answered_during_the_next_write(self) -> None:
        """A put that is committed and on disk is answered while the next one is being written."""
        first = self.station.put(b"k")
        self.turn()
        worker = self.station.slow_disk()
        second = self.station.put(b"k")
        self.station.acknowledge(self.clock, 2)
        self.assertEqual(first.revision, 2)
        self.assertTrue(worker.queue)
        self.assertFalse(second.done)
        worker.release()
        self.station.acknowledge(self.clock, 2)
        self.assertEqual(second.revision, 3)

    def test_puts_do_not_wait_for_the_writes_of_others(self) -> None:
        """The second put is sent while the first is written, and the first is answered while the second is."""
        worker = self.station.slow_disk()
        first = self.station.put(b"k")
        self.turn()
        second = self.station.put(b"k")
        self.assertEqual(self.turn(), [MessageType.APPEND])
        worker.step()
        self.station.acknowledge(self.clock, 2)
        self.assertEqual((first.revision, second.done), (2, False))
        worker.release()
        self.assertEqual(second.revision, 3)

    def test_heartbeats_during_a_disk_write(self) -> None:
        """A disk write that takes longer than an election timeout does not cause an election."""
        worker = self.station.slow_disk()
        self.station.put(b"k")
        self.turn()
        self.peers.sent.clear()
        for _ in range(5):
            self.clock.advance(0.1)
            self.clock.advance(0)
        beats = [message for message in self.peers.sent if message.type is MessageType.HEARTBEAT]
        self.assertEqual(len(beats), 10)
        worker.release()

    def test_a_lease_that_other_members_know_already(self) -> None:
        """A lease can be renewed as soon as a majority has it, even if the leader has not written it yet."""
        lessor = self.member.leases.primary
        certain = Deferred.fromCoroutine(lessor.up_to_date())
        self.turn()
        context = self.peers.sent[-1].context
        self.member.cluster.replication.received(
            Message(MessageType.HEARTBEAT_RESPONSE, ME, sender=2, term=self.member.wal.node.term, context=context)
        )
        self.turn()
        self.successResultOf(certain)
        worker = self.station.slow_disk()
        self.station.propose(InternalRaftRequest(lease_grant=LeaseGrantRequest(ID=9, TTL=60)))
        self.turn()
        for voter in (2, 3):
            self.station.acknowledge(self.clock, voter)
        renewal = Deferred.fromCoroutine(lessor.renew(9))
        self.assertNoResult(renewal)
        worker.release()
        self.turn()
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_other_log_jobs_run_under_load(self) -> None:
        """On a slow disk under constant load, other jobs of the log run between two batches."""
        worker = self.station.slow_disk()
        done: list[str] = []
        self.station.put(b"k")
        self.turn()
        self.member.wal.writer.run(lambda wal: done.append("cut short"))
        for _ in range(3):
            self.station.put(b"k")
            self.turn()
            worker.step()
        self.assertEqual(done, ["cut short"])
        worker.release()

    def test_a_tick_retries_dropped_proposals(self) -> None:
        """Proposals that Raft did not accept are proposed again at the next tick."""
        self.member.wal.node.transfer_leader(2)
        self.member.lifecycle.wake()
        put = self.station.put(b"k")
        self.turn()
        self.assertTrue(self.member.requests.proposals.has_pending)
        for _ in range(9):
            self.clock.advance(0.1)
            self.member.cluster.replication.received(
                Message(MessageType.HEARTBEAT_RESPONSE, ME, sender=2, term=self.member.wal.node.term)
            )
            self.clock.advance(0)
        self.assertTrue(self.member.requests.proposals.has_pending)
        self.clock.advance(0.1)  # the hand-over came to nothing
        self.clock.advance(0)
        self.assertFalse(self.member.requests.proposals.has_pending)
        self.station.acknowledge(self.clock)
        self.assertEqual(put.revision, 2)


class AloneTests(RaftDriverCase):
    """A member that is the only one."""

    size = 1

    def test_reads_need_no_quorum(self) -> None:
        """A sole member answers reads immediately."""
        read = self.station.read()
        self.assertTrue(read.done)
        self.assertIsNone(read.error)

    def test_a_failing_log(self) -> None:
        """A log that can no longer be written stops the member."""
        self.station.disk.broken = True
        put = self.station.put(b"k")
        self.turn()
        self.assertIsInstance(put.error, StoppedError)
        self.assertEqual(len(self.flushLoggedErrors()), 1)
        self.assertEqual(len(self.station.failures), 1)

    def test_a_failing_log_on_its_thread_stops_the_member(self) -> None:
        """A log that can no longer be written also stops the member if the log's own thread writes it."""
        worker = self.station.slow_disk()
        self.station.disk.broken = True
        put = self.station.put(b"k")
        self.turn()
        worker.release()
        self.assertIsInstance(put.error, StoppedError)
        self.assertEqual(len(self.flushLoggedErrors()), 1)
        self.assertEqual(len(self.station.failures), 1)
