"""A busy leader among members in memory: it holds messages back, but no client waits much longer for that."""

from collections.abc import Callable

from tests.support.members.station import RecordedResult, Station
from tests.support.members.wires import DELAY_S, WiredCase, founder
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.core.raftdriver import DEFER_MS

DEFER_S = DEFER_MS / 1000
ROUND_TRIP_S = 2 * DELAY_S
ROUNDING_S = 1e-6


class BusyLeaderTests(WiredCase):
    def setUp(self) -> None:
        super().setUp()
        founders = [founder(each) for each in (1, 2, 3)]
        for each in founders:
            station = self.station(each.id, founders)
            station.busy_rounds = 1
            self.start(station)
        self.leading = self.leader()
        self.run_for(2.0)  # the followers report that they have no clients

    def took_s(self, request: Callable[[], RecordedResult]) -> float:
        """Make a request, and return how long it took."""
        began_s = self.clock.seconds()
        answer = request()
        self.done(answer)
        self.assertIsNone(answer.error)
        return self.clock.seconds() - began_s - ROUNDING_S

    def put(self) -> RecordedResult:
        return self.leading.put(b"k")

    def applied(self, station: Station) -> int:
        return station.member.state.applier.applied_index

    def counts_as_served(self, follower: Station) -> bool:
        """Whether the leader believes that a follower has clients."""
        return self.leading.member.wal.node.progress[follower.member_id].has_clients

    def test_followers_without_clients_catch_up_soon(self) -> None:
        """Followers without clients catch up without waiting for a heartbeat."""
        for _ in range(5):
            self.assertLess(self.took_s(self.put), ROUND_TRIP_S)
        self.assertTrue(self.leading.member.wal.node.has_deferred)
        self.run_for(DEFER_S + DELAY_S + ROUNDING_S)
        self.assertEqual({self.applied(each) for each in self.running()}, {self.applied(self.leading)})

    def test_requests_survive_the_loss_of_either_follower(self) -> None:
        """At most one read and one write are late, and only by milliseconds."""
        for follower in self.followers():
            for request in (self.put, self.leading.read):
                self.took_s(request)
                self.took_s(request)
                self.wires.isolate(follower.member_id)
                times_s = [self.took_s(request) for _ in range(3)]
                self.assertLess(times_s[0], 2 * DEFER_S + ROUND_TRIP_S)
                self.assertLess(max(times_s[1:]), ROUND_TRIP_S)
                self.wires.heal()
                self.run_for(0.3)

    def test_writes_survive_a_hanging_disk_of_either_follower(self) -> None:
        """Writes stay fast if the disk of either follower hangs.

        That follower still confirms reads, which must not make the leader count on it for writes.
        """
        for follower in self.followers():
            self.took_s(self.put)
            disk = follower.slow_disk()
            self.assertLess(self.took_s(self.put), DEFER_S + ROUND_TRIP_S)
            self.took_s(self.leading.read)
            self.assertLess(self.took_s(self.put), ROUND_TRIP_S)
            disk.release()
            self.run_for(0.3)

    def test_cut_off_leader_serves_no_read(self) -> None:
        """Having had a quorum a moment ago proves nothing."""
        self.took_s(self.leading.read)
        self.wires.isolate(self.leading.member_id)
        answer = self.leading.read()
        self.done(answer)
        self.assertIsNotNone(answer.error)

    def test_first_requests_to_a_follower_are_not_late(self) -> None:
        """A read or a write takes two round trips, although the follower had no clients and lacked entries."""
        for follower in self.followers():
            for request in (follower.read, lambda follower=follower: follower.put(b"f")):
                self.run_for(2.0)
                self.took_s(self.put)
                self.took_s(self.put)
                self.assertFalse(self.counts_as_served(follower))
                self.assertLess(self.took_s(request), 2 * ROUND_TRIP_S)

    def test_watches_on_followers_are_not_late(self) -> None:
        """An event arrives one message after the leader's answer, for as long as the watch is open."""
        revisions: list[int] = []
        for follower in self.followers():
            follower.member.requests.hub.observe(b"k", b"", 0, lambda revision, _: revisions.append(revision))
        self.run_for(5.0)
        for count in range(1, 6):
            self.took_s(self.put)
            self.run_for(DELAY_S + ROUNDING_S)
            self.assertEqual(len(revisions), 2 * count)

    def test_local_reads_count_as_clients_for_a_while(self) -> None:
        """Serializable reads and v2 reads never reach the leader, but would see older data."""
        follower = self.followers()[0]
        applier = follower.member.state.applier
        for read in (lambda: applier.executor.get(RangeRequest(key=b"k")), lambda: applier.v2.find("/", False)):
            read()
            self.run_for(0.5)
            self.assertTrue(self.counts_as_served(follower))
            self.run_for(1.0)
            self.assertFalse(self.counts_as_served(follower))

    def test_messages_of_a_stream_are_answered_in_the_same_turn(self) -> None:
        """The answer is on its way before the reactor has run any timer."""
        follower = self.followers()[0]
        node = follower.member.wal.node
        heartbeat = Message(MessageType.HEARTBEAT, follower.member_id, self.leading.member_id, node.term)
        self.clock.advance(0)
        follower.member.cluster.replication.received_all([heartbeat])
        self.assertFalse(node.has_ready())
        follower.member.cluster.replication.received(heartbeat)
        self.assertTrue(node.has_ready())


class ShortLogTests(WiredCase):
    def test_spared_follower_needs_no_snapshot(self) -> None:
        """The leader holds back no more entries than its log keeps for followers."""
        founders = [founder(each) for each in (1, 2, 3)]
        for each in founders:
            station = self.station(each.id, founders, snapshot_catchup_entries="5")
            station.busy_rounds = 1
            self.start(station)
        leading = self.leader()
        self.run_for(2.0)  # the followers report that they have no clients
        for count in (4, 20):
            for _ in range(20):
                self.done(*(leading.put(b"k") for _ in range(count)))
        self.assert_equal_states()
        self.assertEqual(self.wires.snapshots, [])
