"""Clusters whose members run, but cannot write or apply: who leads, what clients get, and what the members keep."""

from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from tests.support.members.station import HeldWorker, RefusingMemory, Station
from tests.support.members.wires import WiredCase, founder
from twistedkv.api.http.endpoints import ClientEndpoints
from twistedkv.api.http.health import MemberHealth
from twistedkv.errors import BadLeaderTransfereeError, NoDatabaseError, RequestTimeoutError, TooManyRequestsError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, PutRequest
from twistedkv.raft import state
from twistedkv.raft.messages import Role
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.core import proposals, reads
from twistedkv.server.membership.transfer import hand_over, transfer
from twistedkv.server.persistence import database, walcompaction, walwriter, writebehind
from twistedkv.storage.backend import DatabaseUnavailableError
from twistedkv.storage.mvcc.fetching import StorageQuery

HANDOVER_S = 4.0  # A handover may take four election timeouts.
VALUE = bytes(2000)
BACKLOG_BYTES = 20_000


class StuckCase(WiredCase):
    """Members with small limits. Their faults end before they are stopped."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(database, "BACKLOG_BYTES", BACKLOG_BYTES)
        self.patch(state, "MAX_BACKLOG_BYTES", BACKLOG_BYTES)
        self.patch(proposals, "MAX_BATCH_BYTES", len(VALUE))
        self.patch(walcompaction, "CATCH_UP_BYTES", BACKLOG_BYTES)

    def started(self, count: int = 3, **slicing: Any) -> list[Station]:
        """Start a cluster. Returns the leader, and then the followers."""
        founders = [founder(each) for each in range(1, count + 1)]
        for each in founders:
            station = self.station(each.id, founders)
            station.backend = RefusingMemory()
            station.slicing = slicing
            self.start(station)
        self.done(self.leader().put(b"first"))
        self.run_for(1.5)
        return [self.leader(), *self.followers()]

    def hang_disk(self, station: Station) -> HeldWorker:
        """The disk has needed 5 ms for a sync, and now does not answer."""
        worker = station.slow_disk()
        station.member.wal.writer.average_sync_s = 0.005
        return worker

    def refuse(self, station: Station, refuses: bool = True) -> None:
        assert isinstance(station.backend, RefusingMemory)
        station.backend.refuses = refuses

    def write(self, station: Station, count: int) -> list[Any]:
        """Put values, a hundred a second."""
        answers = []
        for _ in range(count):
            answers.append(station.put(b"k", VALUE))
            self.run_for(0.01)
        return answers

    def grant(self, station: Station, lease_id: int, ttl_s: int) -> None:
        self.done(station.propose(InternalRaftRequest(lease_grant=LeaseGrantRequest(ID=lease_id, TTL=ttl_s))))

    def terms(self) -> list[int]:
        return [each.member.wal.node.term for each in self.running()]

    def status(self, station: Station, path: str) -> int:
        """The HTTP status of a health check."""
        endpoints = ClientEndpoints(MemberHealth(station.member), bytes, station.member.metrics)
        answers: list[Any] = []
        Deferred.fromCoroutine(endpoints.answer("GET", path, {})).addBoth(answers.append)
        self.until(lambda: answers, limit_s=3.0)
        return int(answers[0].status)

    def assert_replaced(self, old: Station, limit_s: float = HANDOVER_S) -> Station:
        """Check that another member takes over in time, and that it keeps the leadership."""
        self.until(lambda: old.member.leader not in (0, old.member_id), limit_s)
        new, terms = self.leader(), self.terms()
        answer = new.put(b"after")
        self.run_for(15)
        self.assertEqual((answer.error, answer.done, self.terms()), (None, True, terms))
        return new

    def assert_recovers(self) -> None:
        """End all faults, and check that all members catch up and accept writes."""
        for station in self.running():
            self.refuse(station, False)
            station.disk.full = False
            for worker in (station.worker, station.wal_worker):
                assert isinstance(worker, HeldWorker)
                worker.release()
        self.run_for(10)
        answers = [each.put(b"last") for each in self.running()]
        self.done(*answers)
        self.assertEqual([each.error for each in answers if each.error], [])
        self.assert_equal_states()
        self.assertEqual({self.status(each, "/health") for each in self.running()}, {200})
        self.assertEqual({each.member.requests.waiters.size_bytes for each in self.running()}, {0})
        self.assertEqual({each.member.requests.reads.count for each in self.running()}, {0})


class LeaderTests(StuckCase):
    """Only the leader is stuck."""

    def test_its_disk_hangs_and_a_lease_is_due(self) -> None:
        """Nothing else is written. The lease expires, and the former leader renews no others."""
        old, other, _ = self.started()
        self.grant(old, 1, 3)
        self.grant(old, 2, 600)
        primary = old.member.leases.primary
        self.hang_disk(old)
        self.assert_replaced(old, 3 + HANDOVER_S)
        self.assertNotIn(1, other.member.state.applier.lessor)
        for _ in range(2):  # the first attempt would ask for a confirmation
            self.assertIsNone(primary.renew_at_once(2))
            self.run_for(0.1)
        self.assert_recovers()

    def test_its_disk_is_full(self) -> None:
        old, *_ = self.started()
        old.disk.full = True
        old.put(b"k")
        self.assert_replaced(old, 1.0)
        self.assert_recovers()

    def test_hands_over_when_its_hanging_database_fills_memory(self) -> None:
        """A leader whose database hangs leads while it can keep the changes in memory, and then hands over."""
        old, other, _ = self.started()
        old.slow_database()
        self.write(other, 3)
        self.run_for(10)
        self.assertTrue(old.member.is_leader)
        self.write(other, 15)
        self.assert_replaced(old)
        self.assert_recovers()

    def test_its_database_refuses(self) -> None:
        old, other, _ = self.started()
        self.refuse(old)
        self.write(other, 15)
        self.assert_replaced(old)
        self.assert_recovers()

    def put_that_reads(self, read: Callable[[StorageQuery], Deferred[Any]]) -> Station:
        """Make the leader read the previous value of a put with this function."""
        old, *_ = self.started()
        self.done(old.put(b"large", bytes(15_000)))
        self.run_for(2)
        index = old.member.state.applier.store.index
        index.limit_bytes = 0
        index.evict()
        self.patch(old.member.state.database, "ask", read)
        old.put(b"large", prev_kv=True)
        return old

    def test_a_read_for_an_entry_hangs(self) -> None:
        self.assert_replaced(self.put_that_reads(lambda _: Deferred()))

    def test_a_read_for_an_entry_keeps_failing(self) -> None:
        """Attempts that fail are no progress."""

        def refuse(_: StorageQuery) -> Deferred[Any]:
            raise DatabaseUnavailableError("connection refused")

        self.assert_replaced(self.put_that_reads(refuse))
        self.assert_recovers()


class SlowTests(StuckCase):
    """Members that are slow keep their leader."""

    def delay(self, worker: Any, seconds: float) -> None:
        """Make each call on a thread take this long."""
        self.patch(worker, "run", lambda call, *args: deferLater(self.clock, seconds, call, *args))

    def assert_undisturbed(self, seconds: int, each_tick: Callable[[], object]) -> None:
        terms = self.terms()
        for _ in range(10 * seconds):
            each_tick()
            self.run_for(0.1)
            self.assertEqual([each.member.watchdog.reason for each in self.running()], ["", "", ""])
        self.assertEqual(self.terms(), terms)

    def test_slow_disks(self) -> None:
        """The WAL is busy all the time, first on the leader and then on all members."""
        stations = self.started()
        self.patch(walwriter, "INLINE_BYTES", 0)
        for station in stations:
            self.delay(station.wal_worker, 0.9)
            self.assert_undisturbed(8, lambda: stations[0].put(b"k"))

    def test_a_large_entry_causes_no_election(self) -> None:
        """The leader stays although the slices of a large entry take many election timeouts."""
        leader, *_ = self.started(size=SliceSize(1, 100), budget_s=0, pause_s=0.05)
        self.grant(leader, 1, 600)
        self.done(*[leader.put(b"%d" % number, lease=1) for number in range(100)])
        request = InternalRaftRequest()
        request.delete_range.key = request.delete_range.range_end = b"\0"
        request.delete_range.prev_kv = True
        answer = leader.propose(request)
        self.assert_undisturbed(4, lambda: self.assertFalse(answer.done))

    def test_a_large_transaction_gets_time_for_its_size(self) -> None:
        """A large transaction of the database may take as long as its size explains before the leader is replaced."""
        leader, *_ = self.started()
        self.patch(writebehind, "SLOWEST_BYTES_PER_S", 4000)
        leader.slow_database()
        self.write(leader, 11)
        self.assertTrue(leader.member.raft_driver.apply_queue.is_paused)
        self.assert_undisturbed(6, lambda: None)
        self.assert_replaced(leader)


class SeveralTests(StuckCase):
    """Nobody could do better than the leader, or the leader is lost."""

    def assert_keeps_leading(self, leader: Station) -> None:
        terms = self.terms()
        self.run_for(30)
        self.assertEqual((self.terms(), leader.member.is_leader), (terms, True))
        self.assertTrue(leader.member.has_usable_leader)
        primary = leader.member.leases.primary
        renewal = Deferred.fromCoroutine(primary.renew(1))
        self.run_for(0.1)
        self.assertEqual(self.successResultOf(renewal), 600)
        self.assertEqual([self.status(leader, path) for path in ("/health", "/livez")], [503, 200])

    def test_all_disks_hang(self) -> None:
        stations = self.started()
        self.grant(stations[0], 1, 600)
        for station in stations:
            self.hang_disk(station)
        stations[0].put(b"k")
        self.assert_keeps_leading(stations[0])
        self.assert_recovers()

    def test_all_databases_refuse(self) -> None:
        stations = self.started()
        self.grant(stations[0], 1, 600)
        for station in stations:
            self.refuse(station)
        self.write(stations[0], 50)
        self.assert_keeps_leading(stations[0])
        self.assert_recovers()

    def test_the_only_member_limits_its_backlog(self) -> None:
        """A stuck single member keeps a limited number of bytes, and refuses or times out the other writes."""
        self.patch(proposals, "MAX_WAITING_BYTES", 3 * BACKLOG_BYTES)
        (only,) = self.started(1)
        self.grant(only, 1, 600)
        self.refuse(only)
        answers = self.write(only, 100)
        self.assertLess(only.member.wal.node.backlog_bytes, BACKLOG_BYTES + 2 * len(VALUE))
        self.assertLess(only.member.requests.waiters.size_bytes, 3 * BACKLOG_BYTES + 2 * len(VALUE))
        self.assert_keeps_leading(only)
        self.assertEqual(
            {type(each.error) for each in answers}, {type(None), RequestTimeoutError, TooManyRequestsError}
        )
        self.assertTrue(only.read().done)
        self.assert_recovers()

    def test_the_quorum_needs_stuck_followers(self) -> None:
        """The leader works, but commits nothing. It does not grow either, and its health check says so."""
        leader, *followers = self.started()
        self.grant(leader, 1, 600)
        for station in followers:
            self.refuse(station)
        self.write(leader, 100)
        for station in self.running():
            self.assertLess(station.member.wal.node.backlog_bytes, BACKLOG_BYTES + 2 * len(VALUE))
        self.assert_keeps_leading(leader)
        self.assert_recovers()

    def stuck_follower(self) -> Sequence[Station]:
        """Returns the leader, a follower that has the whole log but cannot apply it, and the other follower."""
        leader, stuck, working = self.started()
        self.refuse(stuck)
        self.write(leader, 12)
        self.until(lambda: stuck.member.watchdog.is_stuck)
        self.run_for(0.2)
        return leader, stuck, working

    def test_the_working_follower_wins_the_election(self) -> None:
        """The stuck one does not campaign, even if it misses the leader first."""
        leader, stuck, working = self.stuck_follower()
        self.crash(leader)
        for _ in range(20):
            stuck.member.wal.node.tick()
        self.assertIs(stuck.member.wal.node.role, Role.FOLLOWER)
        self.assertIs(self.leader(), working)

    def test_a_leader_that_stops_chooses_the_working_follower(self) -> None:
        """An operator cannot choose the other one either."""
        leader, stuck, working = self.stuck_follower()
        self.failureResultOf(transfer(leader.member, stuck.member_id, 1.0), BadLeaderTransfereeError)
        Deferred.fromCoroutine(hand_over(leader.member, 1.0))
        self.run_for(0.1)
        self.assertTrue(working.member.is_leader)


class FollowerTests(StuckCase):
    """The cluster goes on without one follower."""

    def check_left_behind(self, leader: Station, stuck: Station) -> None:
        terms, written_bytes = self.terms(), stuck.member.wal.writer.bytes_written
        answers = self.write(leader, 300)
        self.assertEqual({(each.done, each.error) for each in answers}, {(True, None)})
        self.assertLess(stuck.member.wal.writer.bytes_written - written_bytes, 3 * BACKLOG_BYTES)
        for station in self.running():
            self.assertLess(station.member.wal.node.log.size_bytes, 3 * BACKLOG_BYTES)
        self.assertEqual([self.status(stuck, path) for path in ("/health", "/readyz", "/livez")], [503, 503, 200])
        self.assertEqual((stuck.member.has_usable_leader, stuck.member.can_renew_leases), (False, True))
        self.assertEqual(self.status(leader, "/health"), 200)
        requests = [stuck.put(b"k"), stuck.read()]
        self.run_for(7.2)
        self.assertEqual([type(each.error) for each in requests], [RequestTimeoutError] * 2)
        self.assertFalse(stuck.member.requests.reads.waiting)
        self.assertEqual(self.wires.snapshots, [])
        self.assert_recovers()
        self.assertEqual((self.terms(), self.wires.snapshots), (terms, [(stuck.member_id, True)]))

    def test_its_database_refuses(self) -> None:
        leader, stuck, _ = self.started()
        self.refuse(stuck)
        self.check_left_behind(leader, stuck)

    def test_its_disk_hangs(self) -> None:
        leader, stuck, _ = self.started()
        self.hang_disk(stuck)
        self.check_left_behind(leader, stuck)

    def test_entries_that_change_nothing_do_not_fill_its_disk(self) -> None:
        """Entries that change nothing do not fill the disk of a stuck follower.

        They leave the backlog of the database empty, but the WAL cannot be truncated without the database.
        """
        self.patch(walcompaction, "MAX_WAL_BYTES", 2 * BACKLOG_BYTES)
        leader, stuck, _ = self.started()
        self.refuse(stuck)
        for _ in range(100):
            self.done(leader.propose(InternalRaftRequest(put=PutRequest(key=b"k", value=VALUE, lease=404))))
        self.assertLess(stuck.member.wal.compactor.untruncated_bytes, 4 * BACKLOG_BYTES)
        self.until(lambda: stuck.member.watchdog.is_stuck, HANDOVER_S)
        self.assert_recovers()

    def test_waiting_reads_are_limited(self) -> None:
        self.patch(reads, "MAX_READS", 3)
        leader, stuck, _ = self.started()
        self.hang_disk(stuck)
        self.done(leader.put(b"k"))
        answers = [stuck.read() for _ in range(4)]
        self.assertEqual([type(each.error) for each in answers], [type(None)] * 3 + [TooManyRequestsError])
        self.assert_recovers()


class IdleTests(StuckCase):
    """Nothing is written."""

    def test_a_health_check_finds_a_disk_that_hangs(self) -> None:
        (only,) = self.started(1)
        self.run_for(3)
        self.assertEqual(self.status(only, "/readyz"), 200)
        self.hang_disk(only)
        self.run_for(3)
        self.assertEqual(self.status(only, "/readyz"), 503)
        self.assert_recovers()

    def test_a_client_stops_waiting_for_a_database_that_hangs(self) -> None:
        """Later reads fail at once, and are not queued."""
        (only,) = self.started(1)
        worker, member_database = only.slow_database(), only.member.state.database
        query = StorageQuery(lambda _: "answer", 1)
        asking = member_database.ask_for_client(query)
        self.run_for(database.SILENT_S - 0.1)
        self.assertNoResult(asking)
        self.run_for(1.2)
        self.failureResultOf(asking, NoDatabaseError)
        queued = len(worker.queue)
        self.failureResultOf(member_database.ask_for_client(query), NoDatabaseError)
        self.assertEqual(len(worker.queue), queued)
        worker.release()
        self.assertEqual(self.successResultOf(member_database.ask_for_client(query)), "answer")
