"""Members that need a snapshot, with interrupted, damaged and delayed transfers and crashes."""

from typing import Any

from tests.support.members.station import HeldWorker, RefusingMemory, Station
from tests.support.members.wires import WiredCase, added
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import (
    ConfChange,
    ConfChangeUpdateNode,
)
from twistedkv.pb.rpc_pb2 import CompactionRequest, Compare, PutRequest, RequestOp, TxnRequest
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.persistence.writebehind import DELAY_S
from twistedkv.state.apply import META_INSTALLED
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.storage.backend import Bucket
from twistedkv.storage.memory import MemoryBackend


class SnapshotTests(WiredCase):
    """Members that need log entries which are already compacted."""

    def behind(self, backend: MemoryBackend | None = None) -> tuple[Station, Station]:
        """A cluster whose leader's log has gone beyond what a stopped follower has: the leader, and the follower.

        Args:
            backend: of the follower.
        """
        self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5")
        leader, (absent, _) = self.leader(), self.followers()
        self.done(leader.put(b"before"))
        self.run_for(2 * DELAY_S)
        self.crash(absent)
        if backend is not None:
            backend.__dict__.update(absent.backend.__dict__)
            absent.backend = backend
        self.write(leader, 25)
        self.assertGreater(leader.member.wal.node.log.compacted, absent.member.wal.node.log.last_index)
        return leader, absent

    def installing(self) -> tuple[Station, Station, HeldWorker]:
        """Like :meth:`behind`, with the follower running and about to install a snapshot on a slow database."""
        leader, absent = self.behind()
        self.start(absent)
        worker = absent.slow_database()
        self.step(worker, lambda: absent.member.installer.busy)
        return leader, absent, worker

    def refuse(self, station: Station, refuses: bool) -> None:
        """Make a database fail writes, or work again."""
        assert isinstance(station.backend, RefusingMemory)
        station.backend.refuses = refuses

    def write(self, station: Station, count: int) -> None:
        """Make this many puts, one entry each."""
        for number in range(count):
            self.done(station.put(b"%d" % number, b"v" * 100))

    def test_a_follower_far_behind_gets_a_snapshot(self) -> None:
        """Compacted entries come as a snapshot, and later ones from the log."""
        leader, absent = self.behind()
        self.start(absent)
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.write(leader, 10)
        self.assertEqual(self.wires.snapshots, [(absent.member_id, True)])
        self.assertEqual(absent.member.installer.count, 1)
        self.assert_equal_states()
        self.assertEqual(absent.member.cluster.membership.members, leader.member.cluster.membership.members)
        self.assertEqual(list((absent.directory / "incoming").iterdir()), [])
        self.crash(absent)
        self.start(absent)
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.assertEqual(len(self.wires.snapshots), 1)
        self.assert_equal_states()

    def test_watchers_get_every_event_once(self) -> None:
        """Watchers on a member that installs a snapshot receive every event once."""
        self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5")
        leader, (cut, _) = self.leader(), self.followers()
        told: list[int] = []
        cut.member.requests.hub.observe(b"k", b"", 0, lambda revision, _: told.append(revision))
        self.done(*[leader.put(b"k") for _ in range(3)])
        self.until(lambda: told == [2, 3, 4])
        self.wires.isolate(cut.member_id)
        for _ in range(50):
            self.done(leader.put(b"k"))
        self.wires.heal()
        self.until(lambda: cut.member.installer.count == 1)
        self.done(*[leader.put(b"k") for _ in range(3)])
        self.until(lambda: len(told) >= 56)
        self.run_for(0.5)
        self.assertEqual(told, list(range(2, 58)))

    def test_a_member_that_joins_late_gets_a_snapshot(self) -> None:
        """A new member starts with a snapshot, including the members, if the log was compacted."""
        self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5")
        leader = self.leader()
        self.write(leader, 50)
        changed = leader.member.requests.proposer.change_members(added(4))
        self.until(lambda: changed.called)
        joining = self.station(4)
        self.start(joining)
        self.until(lambda: joining.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.assertEqual(joining.member.installer.count, 1)
        self.assertEqual(joining.member.cluster.membership.members, leader.member.cluster.membership.members)
        self.assert_equal_states()
        answer = joining.put(b"k")
        self.done(answer)
        self.assertEqual(answer.revision, 52)

    def test_a_damaged_snapshot_is_refused(self) -> None:
        """A modified snapshot is not installed, and another one is requested."""
        leader, absent = self.behind()

        def flip(piece: bytes) -> bytes:
            self.wires.spoil = lambda piece: piece
            return piece[:-1] + bytes([piece[-1] ^ 1])

        self.wires.spoil = flip
        self.start(absent)
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.run_for(0.1)
        self.assertEqual(self.wires.snapshots, [(absent.member_id, False), (absent.member_id, True)])
        self.assert_equal_states()
        self.assertEqual(absent.failures, [])

    def test_a_snapshot_that_is_cut_off_is_sent_again(self) -> None:
        """If the connection is lost, the snapshot is sent again."""
        leader, absent = self.behind()

        def cut(piece: bytes) -> bytes:
            self.wires.spoil = lambda piece: piece
            raise ConnectionError

        self.wires.spoil = cut
        self.start(absent)
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.run_for(0.1)
        self.assertEqual([ok for _, ok in self.wires.snapshots], [False, True])
        self.assertEqual(list((absent.directory / "incoming").iterdir()), [])

    def test_a_crash_between_the_database_and_the_log(self) -> None:
        """After a crash between database and log, the member continues from the snapshot."""
        leader, absent, worker = self.installing()
        absent.slow_disk()
        worker.release()
        self.assertEqual(absent.member.state.applier.store.revision, leader.member.state.applier.store.revision)
        self.assertGreater(absent.member.state.applier.applied_index, absent.member.wal.writer.wal.last_index)
        self.crash(absent)
        absent.wal_worker = HeldWorker()
        self.start(absent)
        self.assertEqual(absent.member.state.applier.store.revision, leader.member.state.applier.store.revision)
        self.until(lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index)
        self.assertEqual(absent.member.installer.count, 0)
        self.write(leader, 3)
        self.assert_equal_states()
        self.assertEqual(absent.failures, [])

    def test_a_stop_while_a_snapshot_goes_into_the_database(self) -> None:
        """A member stopped while it replaces its database starts again."""
        leader, absent, worker = self.installing()
        while worker.queue and not any(call.args[:1] == (absent.backend,) for call in worker.queue):
            worker.step()
        self.assertTrue(worker.queue)  # the database is at it
        self.stop(absent)
        self.assertIn(META_INSTALLED, absent.backend.records(Bucket.META))
        self.start(absent)
        self.until(lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index)
        self.assertEqual(absent.failures, [])
        self.assert_equal_states()

    def test_a_stop_while_the_database_refuses_a_snapshot(self) -> None:
        """A member stopped before its database was replaced starts with its old state."""
        leader, absent = self.behind(RefusingMemory())
        self.start(absent)
        self.refuse(absent, True)
        self.until(lambda: absent.member.installer.busy)
        self.run_for(6.0)
        self.refuse(absent, False)
        self.stop(absent)
        self.assertNotIn(META_INSTALLED, absent.backend.records(Bucket.META))
        self.start(absent)
        self.assertEqual(absent.member.state.applier.store.revision, 2)
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.assert_equal_states()

    def test_a_database_that_refuses_a_snapshot_is_asked_again(self) -> None:
        """If the database fails, installing is retried."""
        leader, absent = self.behind(RefusingMemory())
        self.start(absent)
        self.refuse(absent, True)
        self.until(lambda: absent.member.installer.busy)
        self.run_for(20.0)
        self.assertEqual((absent.failures, absent.member.state.applier.store.revision), ([], 2))
        self.assertEqual(absent.member.leader, leader.member_id)
        self.refuse(absent, False)
        self.until(
            lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision,
            limit_s=6.0,
        )
        self.assert_equal_states()

    def test_a_full_disk_delays_a_snapshot(self) -> None:
        """If the log's disk is full, installing is delayed and the member keeps running."""
        leader, absent, worker = self.installing()
        absent.disk.full = True
        worker.release()
        self.run_for(12.0)
        self.assertEqual(absent.failures, [])
        self.assertTrue(absent.member.installer.busy)
        absent.disk.full = False
        self.until(
            lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index, limit_s=6.0
        )
        self.assert_equal_states()

    def test_a_stop_while_the_log_has_no_room_for_a_snapshot(self) -> None:
        """A member stopped while its log's disk is full starts from the snapshot in its database."""
        leader, absent, worker = self.installing()
        absent.disk.full = True
        worker.release()
        self.run_for(1.0)
        absent.disk.full = False
        self.stop(absent)
        self.start(absent)
        self.assertEqual(absent.member.state.applier.store.revision, leader.member.state.applier.store.revision)
        self.until(lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index)
        self.assert_equal_states()

    def test_a_connection_that_ends_while_a_snapshot_is_examined(self) -> None:
        """A snapshot whose sender disconnects during the check is not installed, but the next one is."""
        leader, absent = self.behind()
        self.start(absent)
        worker = absent.slow_database()

        def examining() -> set[Any]:
            return {job.__self__ for job, _ in worker.queue if getattr(job, "__name__", "") == "_examine_some"}

        self.step(worker, lambda: bool(examining()))
        (receiving,) = examining()
        receiving.abort()
        worker.release()
        self.until(lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision)
        self.run_for(0.1)
        self.assertEqual([ok for _, ok in self.wires.snapshots], [False, True])
        self.assertEqual(list((absent.directory / "incoming").iterdir()), [])

    def test_a_second_snapshot_while_one_is_installed(self) -> None:
        """If a second snapshot arrives while one is installed, the later state wins."""
        leader, absent, worker = self.installing()
        self.write(leader, 20)
        again = leader.member.wal.node.take_snapshot(absent.member_id)
        assert again is not None
        term, outgoing = leader.member.wal.node.term, leader.member.cluster.replication._outgoing
        outgoing.end(absent.member_id)
        outgoing.send(
            Message(MessageType.SNAPSHOT, absent.member_id, sender=leader.member_id, term=term, snapshot=again)
        )
        self.step(worker, lambda: (absent.member_id, True) in self.wires.snapshots and not worker.queue)
        worker.release()
        self.until(lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index)
        self.write(leader, 20)
        self.assert_equal_states()
        self.assertEqual(absent.failures, [])
        self.assertEqual(list((absent.directory / "incoming").iterdir()), [])

    def test_entries_that_change_nothing(self) -> None:
        """A snapshot includes the index of entries that changed nothing."""
        self.cluster(snapshot_count="1000", experimental_snapshot_catchup_entries="5")
        leader, (absent, _) = self.leader(), self.followers()
        self.done(leader.put(b"k"))
        self.run_for(2 * DELAY_S)
        self.crash(absent)
        compare = Compare(key=b"k", target=Compare.VERSION, version=9)
        nothing = TxnRequest(compare=[compare], success=[RequestOp(request_put=PutRequest(key=b"k"))])
        for _ in range(60):
            self.done(leader.propose(InternalRaftRequest(txn=nothing)))
        self.start(absent)
        self.until(
            lambda: absent.member.state.applier.applied_index == leader.member.state.applier.applied_index, limit_s=3.0
        )
        self.run_for(0.1)
        self.assertEqual(self.wires.snapshots, [(absent.member_id, True)])

    def test_a_member_that_moves_while_it_is_sent_a_snapshot(self) -> None:
        """If a member's URLs change during a snapshot, it gets another one."""
        leader, absent = self.behind()
        self.start(absent)
        worker = absent.slow_database()
        self.until(lambda: any(call.function.__name__ == "_write" for call in worker.queue))
        moved = MemberInfo(absent.member_id, ("http://198.51.100.1:2380",))
        change = ConfChange(type=ConfChangeUpdateNode, node_id=moved.id, context=moved.to_json())
        changed = leader.member.requests.proposer.change_members(change)
        self.until(lambda: changed.called)
        self.successResultOf(changed)
        worker.release()
        self.until(
            lambda: absent.member.state.applier.store.revision == leader.member.state.applier.store.revision,
            limit_s=5.0,
        )
        self.assertEqual(absent.member.cluster.membership.members[moved.id].peer_urls, moved.peer_urls)
        self.assert_equal_states()

    def test_a_sweep_ends_while_a_snapshot_comes(self) -> None:
        """A compaction that completes while a snapshot is installed does not affect the new state."""
        self.cluster(snapshot_count="20", experimental_snapshot_catchup_entries="5")
        leader, (cut, _) = self.leader(), self.followers()
        self.write(leader, 10)
        self.done(leader.propose(InternalRaftRequest(compaction=CompactionRequest(revision=3))))
        self.run_for(2 * DELAY_S)
        worker = cut.slow_database()
        self.done(leader.propose(InternalRaftRequest(compaction=CompactionRequest(revision=8))))
        self.run_for(0.05)
        self.assertEqual(cut.member.state.applier.store.compacted, 8)
        self.wires.isolate(cut.member_id)
        self.write(leader, 60)
        self.wires.heal()
        self.step(worker, lambda: cut.member.installer.busy)
        self.stop(cut)
        self.start(cut)
        self.until(lambda: cut.member.state.applier.applied_index == leader.member.state.applier.applied_index)
        self.assertEqual(cut.failures, [])
        self.assert_equal_states()
