"""Clients take turns with their writes, on a real member whose disk or database the test holds up."""

from tests.support.members.membercase import MemberCase
from tests.support.members.station import RecordedResult
from tests.support.protocols.calls import RecordedCall
from twistedkv.config.memory import MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import RequestTimeoutError, StoppedError, TooManyRequestsError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.methods import PUT
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.scheduling.fairness import SHARED_FOR_S
from twistedkv.server.core import proposals, writequeues
from twistedkv.server.persistence import database, writebehind

LARGE = 500_000


class WriteQueuesTests(MemberCase):
    def setUp(self):
        super().setUp()
        self.member = self.start()
        self.addCleanup(self.station.crash)
        self.proposer = self.member.requests.proposer
        self.contention = self.member.host.slicer.contention

    def put(self, client, value_bytes=1):
        self.contention.note(client)
        result = RecordedResult()
        result.client = client
        request = InternalRaftRequest(put=PutRequest(key=client.encode(), value=bytes(value_bytes)))
        self.proposer.propose(request.SerializeToString(), result)
        return result

    def share(self):
        self.contention.note("quiet")
        self.contention.note("noisy")

    def settle(self):
        self.clock.pump([0.01] * 20)

    def assert_in_order(self, results):
        revisions = [each.revision for each in results]
        self.assertEqual(revisions, sorted(revisions))

    def test_a_quiet_client_overtakes_many_small_writes(self):
        self.share()
        noisy = [self.put("noisy") for _ in range(3000)]
        quiet = self.put("quiet")
        self.settle()
        self.assertLess(quiet.revision, 1100)
        self.assert_in_order(noisy)

    def test_a_quiet_client_overtakes_large_writes(self):
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(40)]
        quiet = self.put("quiet")
        self.settle()
        self.assertLess(quiet.revision, 15)
        self.assert_in_order(noisy)

    def test_a_client_that_is_alone_waits_in_no_line(self):
        for _ in range(40):
            self.put("noisy", LARGE)
        self.assertEqual(self.proposer.write_queues.held_bytes, 0)

    def test_two_noisy_clients_get_equal_shares(self):
        self.share()
        first = [self.put("first", LARGE) for _ in range(30)]
        second = [self.put("second", LARGE) for _ in range(30)]
        self.settle()
        self.assertLess(second[14].revision, first[-1].revision)

    def test_the_members_own_writes_wait_in_no_line(self):
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(40)]
        own = self.station.put(b"own", bytes(LARGE))
        self.settle()
        self.assertLess(own.revision, noisy[15].revision)

    def test_a_slow_database_stops_large_writes_before_it_stops_all(self):
        self.patch(database, "BACKLOG_BYTES", 16 << 20)
        self.patch(writebehind, "FULL_BYTES", 4 << 20)
        worker = self.station.slow_database()
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(60)]
        self.settle()
        quiet = self.put("quiet")
        self.settle()
        self.assertEqual([quiet.done, noisy[-1].done], [True, False])
        worker.release()
        self.settle()
        self.assert_in_order(noisy)

    def test_only_the_client_with_the_most_is_refused(self):
        self.patch(writequeues, "MAX_HELD_BYTES", 5 * LARGE)
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(30)]
        others = [self.put("other", LARGE) for _ in range(5)]
        self.settle()
        self.assertIsInstance(noisy[-1].error, TooManyRequestsError)
        self.assertEqual([each.error for each in others], [None] * 5)
        self.assertEqual(self.proposer.write_queues.held_bytes, 0)

    def limit_memory(self, limit_bytes, *, free_bytes):
        queues = self.proposer.write_queues
        queues.memory = MemoryAccount(MemoryLimit(limit_bytes))
        queues.memory.room_bytes = free_bytes
        queues.resize()

    def test_queued_and_proposed_writes_share_a_sixteenth_of_the_memory_limit(self):
        self.limit_memory(16 * 20 * LARGE, free_bytes=0)
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(30)]
        self.settle()
        self.assertEqual([result.error is None for result in noisy], [True] * 19 + [False] * 11)

    def test_writes_exceed_their_share_while_memory_is_free(self):
        self.limit_memory(16 * 10 * LARGE, free_bytes=120 * LARGE)
        alone = [self.put("noisy", LARGE) for _ in range(30)]
        self.settle()
        self.share()
        queued = [self.put("noisy", LARGE) for _ in range(30)]
        self.settle()
        self.assertEqual([result.error for result in alone + queued], [None] * 60)

    def test_small_writes_of_many_clients_wait_for_a_full_log(self):
        self.limit_memory(16 * 100_000, free_bytes=1 << 30)
        self.station.slow_disk()
        for client in range(50):
            self.put(str(client), 50_000)
        self.assertLess(self.member.requests.waiters.size_bytes, 300_000)

    def test_the_line_empties_when_the_others_have_left(self):
        self.station.slow_disk()
        self.share()
        for _ in range(40):
            self.put("noisy", LARGE)
        self.clock.advance(SHARED_FOR_S)
        self.assertEqual(self.proposer.write_queues.held_bytes, 0)

    def test_queued_v2_writes_are_refused_like_the_others(self):
        """Each refusal lets another write leave the queue. That one must not get into the log unchecked."""
        refusal = TooManyRequestsError()
        self.proposer.proposals.v2_refusal = lambda: refusal
        self.share()
        results = [RecordedResult() for _ in range(20)]
        for result in results:
            result.client = "noisy"
            self.proposer.propose_v2(Request(Method="PUT", Path=b"/1/k", Val=bytes(LARGE)).SerializeToString(), result)
        self.settle()
        self.assertEqual([each.error for each in results], [refusal] * 20)

    def test_queued_writes_time_out(self):
        self.station.slow_disk()
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(40)]
        for _ in range(75):
            self.share()
            self.clock.advance(0.1)
        self.assertIsInstance(noisy[-1].error, RequestTimeoutError)

    def test_queued_writes_fail_when_the_member_stops(self):
        self.share()
        noisy = [self.put("noisy", LARGE) for _ in range(40)]
        self.stop(self.member)
        self.assertEqual({type(each.error) for each in noisy}, {StoppedError})
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_writes_beyond_the_log_limit_wait(self):
        """The burst takes several times the timeout, but the member makes progress."""
        self.patch(proposals, "MAX_WAITING_BYTES", 3 * LARGE)
        self.proposer.write_queues._limit_bytes = LARGE
        disk = self.station.slow_disk()
        writes = [self.put("alone", LARGE) for _ in range(30)]
        while not writes[-1].done:
            self.clock.pump([0.1] * 10)
            if disk.queue:
                disk.step()
        self.assertGreater(self.clock.seconds(), 3 * self.proposer.write_queues.timeout_s)
        self.assertEqual([each.error for each in writes], [None] * 30)
        self.assert_in_order(writes)

    def test_without_progress_all_time_out_together(self):
        self.proposer.write_queues._limit_bytes = LARGE
        self.station.slow_disk()
        writes = []
        for _ in range(30):
            writes.append(self.put("alone", LARGE))
            self.clock.advance(0.01)
        self.clock.pump([0.01] * 720)
        self.assertEqual({type(each.error) for each in writes}, {RequestTimeoutError})

    def test_a_cancelled_write_is_dropped(self):
        self.proposer.write_queues._limit_bytes = LARGE
        first = self.put("alone", LARGE)
        call = RecordedCall(ServerMethod(PUT, self.fail), b"")
        self.proposer.propose(
            InternalRaftRequest(put=PutRequest(key=b"k", value=bytes(LARGE))).SerializeToString(), call
        )
        call.interrupt(StoppedError())
        last = self.put("alone", LARGE)
        self.settle()
        self.assertEqual(last.revision, first.revision + 1)

    def test_a_member_that_is_far_behind(self):
        """Writes wait for it. If it is stuck, they are refused, so that clients can use another member."""
        self.patch(proposals, "_MAX_UNAPPLIED", -1)
        write = self.put("alone")
        self.settle()
        self.assertFalse(write.done)
        self.clock.pump([writequeues.STALLED_S, 0.1])
        self.assertIsInstance(write.error, TooManyRequestsError)
        self.assertIsInstance(self.put("alone").error, TooManyRequestsError)
