"""The member's interface for services, background tasks and the process."""

from typing import Any

from google.protobuf.message import DecodeError
from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.membercase import ME, MemberCase
from tests.support.members.nopeers import NoPeers
from tests.support.members.station import RecordedResult, UnreadableMemory
from twistedkv.errors import LeaseNotFoundError, RemovedError, StoppedError, TooManyRequestsError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeRemoveNode
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.server.core import proposals
from twistedkv.server.member import Member
from twistedkv.server.persistence import database as persistence
from twistedkv.storage.backend import BackendError, pack


class SeamTests(MemberCase):
    """The parts that services use."""

    def read_all(self, member: Member) -> Deferred[Any]:
        return member.state.database.run_after_flush(lambda backend: len(backend.scan(0, 1 << 62, 100)))

    def test_too_many_unapplied_entries(self) -> None:
        """If too many committed entries are not applied yet, requests are refused with etcd's error."""
        self.patch(proposals, "_MAX_UNAPPLIED", 3)
        self.patch(persistence, "BACKLOG_ROWS", 0)
        member = self.start()
        worker = self.station.slow_database()
        waiting = [self.station.put(b"k") for _ in range(2)]
        self.clock.advance(0)
        waiting += [self.station.put(b"k") for _ in range(4)]
        self.clock.advance(0)
        self.assertIsInstance(self.station.put(b"k").error, TooManyRequestsError)
        worker.release()
        self.assertEqual(waiting[-1].revision, 7)
        after = self.station.put(b"k")
        self.clock.advance(0)
        self.assertEqual((after.revision, member.state.applier.store.revision), (8, 8))

    def test_many_entries_in_one_write(self) -> None:
        """While the log writes many entries, further requests are accepted. They are the next write."""
        self.patch(proposals, "_MAX_UNAPPLIED", 3)
        self.start()
        disk = self.station.slow_disk()
        answers = [self.station.put(b"k") for _ in range(5)]
        self.clock.advance(0)
        answers.append(self.station.put(b"k"))
        disk.release()
        self.clock.advance(0)
        self.assertEqual([answer.revision for answer in answers], [2, 3, 4, 5, 6, 7])

    def test_leases_while_the_log_is_being_written(self) -> None:
        """Questions about leases do not wait for a write of the log, which can take long if the disk is full."""
        member = self.start()
        disk = self.station.slow_disk()
        self.station.put(b"k")
        self.clock.advance(0)
        asked = Deferred.fromCoroutine(member.leases.forward.time_to_live(7, catch_up=True))
        self.clock.advance(0)
        self.failureResultOf(asked, LeaseNotFoundError)
        disk.release()

    def test_deep_request(self) -> None:
        """A request whose entry could not be decoded is refused. It would stop all members."""
        member = self.start()
        request = PutRequest.FromString(b"\x9b\x06" * 100 + b"\x9c\x06" * 100)  # groups with the field number 99
        self.assertRaises(DecodeError, member.requests.proposer.propose_request, InternalRaftRequest(put=request))
        self.clock.advance(0)
        self.assertFalse(member.stopped)

    def test_a_database_read_includes_all_applied_changes(self) -> None:
        """A database read waits until everything applied before it is written."""
        member = self.start()
        self.station.put(b"k")
        self.clock.advance(0)
        self.assertEqual(self.successResultOf(self.read_all(member)), 1)
        self.assertEqual(len(self.successResultOf(member.state.database.run(lambda backend: backend.rows([])))), 0)
        self.assertEqual(list(self.successResultOf(member.state.database.fetch([pack(2)]))), [pack(2)])

    def test_watchers_wait_for_a_failing_database(self) -> None:
        """If the database cannot be read, watchers of old revisions wait, and the member continues."""
        backend = self.station.backend = UnreadableMemory()
        member = self.start()
        for _ in range(3):
            self.station.put(b"k")
        self.clock.advance(0)
        told: list[int] = []
        backend.error = BackendError("the disk is gone")
        member.requests.hub.shared.recent.drop_taken(
            member.state.applier.store.revision + 1
        )  # what is in memory would do
        member.requests.hub.observe(b"k", b"", 2, lambda revision, _: told.append(revision))
        self.clock.pump([0.1] * 20)
        self.assertEqual((told, self.failures), ([], []))
        backend.error = None
        self.clock.pump([0.1] * 20)
        self.assertEqual(told, [2, 3, 4])

    def test_an_unexpected_error_while_reading_old_events(self) -> None:
        """An unexpected error while reading old events stops the member."""
        backend = self.station.backend = UnreadableMemory()
        member = self.start()
        self.station.put(b"k")
        self.clock.advance(0)
        backend.error = RuntimeError("a mistake")
        member.requests.hub.shared.recent.drop_taken(member.state.applier.store.revision + 1)
        member.requests.hub.observe(b"k", b"", 2, lambda *_: None)
        self.clock.pump([0.1] * 5)
        self.assertEqual([type(each) for each in self.failures], [RuntimeError])
        self.flushLoggedErrors(RuntimeError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_until_leader_is_cancelled_during_a_change(self) -> None:
        """A cancelled ``until_leader`` does not fire, even if it is cancelled during the same change of leader."""
        member = self.station.open(self.clock, NoPeers)
        observers = list(member.leader_changes)
        told: list[str] = []

        def first(_: int) -> None:
            told.append("first")
            second.cancel()

        member.until_leader(bool).addCallback(first)
        second = member.until_leader(bool)
        second.addCallback(lambda _: told.append("second"))
        member.start()
        self.clock.advance(0)
        self.assertEqual(told, ["first"])
        self.failureResultOf(second, CancelledError)
        self.assertEqual(member.leader_changes, observers)

    def test_delayed_calls_end_with_the_member(self) -> None:
        """A delayed call runs once, and not after the member has stopped."""
        member = self.start()
        told: list[str] = []
        member.lifecycle.later(1.0, told.append, "one")
        member.lifecycle.later(2.0, told.append, "two")
        self.clock.advance(1.0)
        self.clock.advance(0.5)
        self.stop(member)
        self.clock.advance(1.0)
        self.assertEqual(told, ["one"])

    def test_a_mistake_while_stopping(self) -> None:
        """If a part fails to stop, the others stop, and the process learns why the member has halted."""
        member = self.start()

        class Broken(RecordedResult):
            def fail(self, error: BaseException) -> None:
                raise ZeroDivisionError

        member.requests.proposer.propose(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString(), Broken())
        member.cluster.replication.removed()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual([type(each) for each in self.failures], [RemovedError])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_slow_batch_is_counted(self) -> None:
        """Batches that are slow to apply are counted, as in etcd."""
        member, clock = self.start(), self.clock

        class Slow(RecordedResult):
            def reply(self, message: bytes) -> None:
                super().reply(message)
                clock.advance(0.2)

        answer = Slow()
        member.requests.proposer.propose(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString(), answer)
        self.clock.advance(0)
        self.assertTrue(answer.done)
        self.assertEqual(member.metrics.slow_applies, 1)

    def test_a_stopped_member_refuses_requests(self) -> None:
        """A stopped member refuses all requests, and can be stopped again."""
        member = self.start()
        self.stop(member)
        self.stop(member)
        member.cluster.replication.removed()
        self.assertEqual(self.failures, [])
        self.failureResultOf(
            member.requests.proposer.change_members(ConfChange(type=ConfChangeRemoveNode, node_id=ME)), StoppedError
        )
        self.assertIsInstance(self.station.read().error, StoppedError)
        self.assertIsNone(member.wal.node.take_snapshot(2))
        self.assertFalse(member.requests.reads.at_once)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_request_made_while_the_member_stops(self) -> None:
        """A request made by the error callback of another one, while the member stops, is refused."""
        member = self.start()
        again = RecordedResult()

        class Again(RecordedResult):
            def fail(self, error: BaseException) -> None:
                super().fail(error)
                member.requests.proposer.propose(
                    InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString(), again
                )
                member.requests.reads.when_readable(lambda: None, lambda error: None)
                member.requests.proposer.change_members(ConfChange(type=ConfChangeRemoveNode, node_id=ME)).addErrback(
                    lambda _: None
                )

        member.requests.proposer.propose(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString(), Again())
        self.stop(member)
        self.assertIsInstance(again.error, StoppedError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_full_disk_without_another_voter(self) -> None:
        """A leader with a full disk and no connected voter remains leader, and continues when there is space."""
        member = self.start()
        self.disk.full = True
        waiting = self.station.put(b"k")
        self.clock.pump([0.1] * 20)
        self.assertTrue(member.is_leader)
        self.disk.full = False
        self.clock.pump([0.1] * 6)
        self.assertEqual(waiting.revision, 2)
