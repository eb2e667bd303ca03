"""A member on a simulated clock, with a real Raft node, and a real log in a temporary directory."""

from twisted.internet.defer import Deferred

from tests.support.members.membercase import ME, MemberCase
from tests.support.members.station import RecordedResult, RefusingMemory
from tests.support.members.watchworld import StreamCall, create
from tests.support.members.workers import SteppedWorker
from twistedkv.errors import KVError, NoSpaceError, RequestTimeoutError, RequestTooLargeError, StoppedError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedkv.server.persistence import sweeper
from twistedkv.server.watch.stream import WatchStream
from twistedkv.storage.backend import Bucket


class OptionTests(MemberCase):
    def test_interval_of_progress_notifications(self) -> None:
        """A watcher gets progress notifications at the configured interval."""
        self.station.options = {"watch-progress-notify-interval": "5s"}
        member = self.start()
        client = StreamCall()
        stream = WatchStream(member.requests.hub, client)
        stream.create(create(progress_notify=True))
        client.read()
        self.clock.advance(4.9)
        self.assertEqual(client.read(), [])
        self.clock.advance(0.6)  # notices are spread over a tenth more
        self.assertEqual(len(client.read()), 1)
        stream.close()
        self.stop(member)


class MemberTests(MemberCase):
    """Writes through Raft, the log and the state."""

    def test_a_put_is_answered_with_its_revision(self) -> None:
        """The response to a put has etcd's header: ids, the new revision and the term."""
        self.start()
        answer = self.station.put(b"k")
        self.assertFalse(answer.done)
        self.clock.advance(0)
        assert answer.message is not None
        header = PutResponse.FromString(answer.message).header
        self.assertEqual((header.cluster_id, header.member_id, header.revision, header.raft_term), (9, ME, 2, 2))

    def test_puts_of_one_reactor_iteration_share_a_sync(self) -> None:
        """A hundred puts in one reactor iteration cause one write and one sync."""
        self.start()
        before = self.disk.syncs
        answers = [self.station.put(b"%d" % number) for number in range(100)]
        self.clock.advance(0)
        self.assertEqual(self.disk.syncs, before + 1)
        self.assertEqual([answer.revision for answer in answers], list(range(2, 102)))

    def test_nothing_is_answered_before_it_is_durable(self) -> None:
        """While the disk is busy, no put is answered or readable. Puts that arrive meanwhile are the next batch."""
        self.station.wal_worker = worker = SteppedWorker()
        member = self.start()
        member.wal.writer.average_sync_s = 1.0  # the disk was slow so far, so it is waited for on its thread
        first = self.station.put(b"a")
        self.clock.advance(0)
        second, third = self.station.put(b"b"), self.station.put(b"c")
        self.clock.advance(0)
        self.assertEqual(len(worker.queue), 1)
        self.assertFalse(first.done)
        self.assertIsNone(self.station.get(b"a"))
        worker.step()
        self.assertEqual(first.revision, 2)
        self.assertFalse(second.done)
        self.assertEqual(len(worker.queue), 1)
        worker.step()
        self.assertEqual((second.revision, third.revision), (3, 4))

    def test_acknowledged_writes_survive_a_crash(self) -> None:
        """After a crash, the member has all acknowledged writes, and revisions continue."""
        self.start()
        for number in range(10):
            self.station.put(b"%d" % number)
        self.clock.advance(0)
        self.station.crash()  # the database has none of it yet
        again = self.start()
        self.assertEqual(again.state.applier.store.revision, 11)
        self.assertIsNotNone(self.station.get(b"9"))
        answer = self.station.put(b"next")
        self.clock.advance(0)
        self.assertEqual(answer.revision, 12)

    def test_v2_keys_survive_a_crash(self) -> None:
        """After a crash, the member has all acknowledged writes of the v2 API."""
        member = self.start()
        before = member.state.applier.v2.index
        answers = [RecordedResult() for _ in range(3)]
        fields = Request(Method="PUT", Path=b"/1/k", Val=b"v").SerializeToString()
        for answer in answers:
            member.requests.proposer.propose_v2(fields, answer)
        self.clock.advance(0)
        self.assertEqual([answer.event and answer.event.index - before for answer in answers], [1, 2, 3])
        shown = member.state.applier.v2.get("/", True, True).node
        self.station.crash()
        again = self.start()
        self.assertEqual(again.state.applier.v2.get("/", True, True).node, shown)

    def test_nothing_is_applied_twice(self) -> None:
        """After a restart, entries that are already in the database are not applied again."""
        self.start()
        self.station.put(b"a")
        self.clock.advance(0)
        self.clock.advance(1)  # written behind
        self.station.put(b"b")
        self.clock.advance(0)
        self.station.crash()
        again = self.start()
        self.assertEqual(again.state.applier.store.revision, 3)
        self.stop(again)
        self.assertEqual(len(self.station.backend.scan(0, 1 << 62, 100)), 2)

    def test_a_full_disk_loses_no_writes(self) -> None:
        """On a full disk, pending writes are retried and new ones refused. All continues when there is space."""
        member = self.start()
        self.disk.full = True
        waiting = self.station.put(b"a")
        self.clock.advance(0)
        refused = self.station.put(b"b")
        self.assertIsInstance(refused.error, NoSpaceError)
        self.assertFalse(waiting.done)
        self.assertTrue(member.wal.writer.full)
        self.disk.full = False
        self.clock.advance(1)
        self.assertEqual(waiting.revision, 2)
        self.assertFalse(member.wal.writer.full)
        after = self.station.put(b"c")
        self.clock.advance(0)
        self.assertEqual(after.revision, 3)
        self.assertEqual(self.failures, [])

    def test_a_failed_sync_stops_the_member(self) -> None:
        """After a failed fsync, the content of the disk is unknown: the member answers nothing and stops."""
        self.start()
        self.disk.broken = True
        answer = self.station.put(b"a")
        self.clock.advance(0)
        self.assertIsInstance(answer.error, StoppedError)
        self.assertEqual(len(self.failures), 1)
        self.flushLoggedErrors()
        late = self.station.put(b"b")
        self.assertIsInstance(late.error, StoppedError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_requests_time_out(self) -> None:
        """A write that is not on disk after 7 s fails with etcd's timeout error."""
        self.station.wal_worker = SteppedWorker()
        member = self.start()
        member.wal.writer.average_sync_s = 1.0
        answer = self.station.put(b"a")
        self.clock.pump([0.1] * 69)
        self.assertFalse(answer.done)
        self.clock.pump([0.1] * 3)
        self.assertIsInstance(answer.error, RequestTimeoutError)

    def test_requests_too_large_are_refused(self) -> None:
        """A request larger than --max-request-bytes is refused before it is logged."""
        self.station.options = {"max-request-bytes": "1000"}
        self.start()
        self.assertIsInstance(self.station.put(b"k", b"v" * 1000).error, RequestTooLargeError)

    def test_stop_writes_all_changes_to_the_database(self) -> None:
        """After a stop, the database has all changes, and pending and new requests fail."""
        member = self.start()
        self.station.put(b"a")
        self.clock.advance(0)
        waiting = self.station.put(b"b")
        self.stop(member)
        self.assertIsInstance(waiting.error, StoppedError)
        self.assertIsInstance(self.station.put(b"c").error, StoppedError)
        self.assertEqual([row.key for row in self.station.backend.scan(0, 1 << 62, 100)], [b"a"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stop_does_not_wait_for_a_failing_database(self) -> None:
        """If the database refuses writes, a stop takes 10 s, and the next start replays the log."""
        backend = self.station.backend = RefusingMemory()
        member = self.start()
        backend.refuses = True
        answer = self.station.put(b"a")
        self.clock.advance(0)
        self.assertEqual(answer.revision, 2)
        stopped = Deferred.fromCoroutine(member.stop())
        self.clock.pump([1.0] * 9)
        self.assertNoResult(stopped)
        self.clock.advance(2)
        self.successResultOf(stopped)
        self.flushLoggedErrors()
        backend.refuses = False
        self.start()
        self.assertIsNotNone(self.station.get(b"a"))

    def test_a_stop_on_a_full_disk(self) -> None:
        """A member with a full log disk stops cleanly, and has all acknowledged writes after a restart."""
        member = self.start()
        for _ in range(2):
            self.station.put(b"a")
            self.clock.advance(0)
        self.disk.full = True
        waiting = self.station.put(b"b")
        self.clock.advance(0)
        self.stop(member)
        self.assertIsInstance(waiting.error, StoppedError)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.disk.full = False
        self.assertEqual(self.start().state.applier.store.revision, 3)

    def test_the_quota_raises_the_alarm(self) -> None:
        """Writes over the quota fail after the NOSPACE alarm is raised; later ones fail when they are applied."""
        self.station.options = {"quota-backend-bytes": "10000"}
        member = self.start()
        writes = [RecordedResult(), RecordedResult()]
        for write in writes:
            self.assertFalse(member.requests.quota.admits(10_000, write))
        self.assertEqual((member.state.applier.alarms.listed(), [write.error for write in writes]), ([], [None, None]))
        self.clock.advance(0)
        self.assertEqual([alarm.memberID for alarm in member.state.applier.alarms.listed()], [ME])
        for write in writes:
            self.assertIsInstance(write.error, NoSpaceError)
        refused = self.station.put(b"k")
        self.clock.advance(0)
        self.assertIsInstance(refused.error, NoSpaceError)

    def test_evicted_values_are_fetched_before_a_transaction_needs_them(self) -> None:
        """If no values fit into memory, a transaction still compares and returns the right ones."""
        self.station.value_cache_bytes = 0
        member = self.start()
        for number in range(5):
            self.station.put(b"%d" % number, b"value %d" % number + bytes(1000))
        self.clock.advance(0)
        self.assertEqual(member.state.applier.store.index.resident_bytes, 0)
        request = TxnRequest(
            compare=[Compare(key=b"3", target=Compare.VALUE, value=b"value 3" + bytes(1000))],
            success=[
                RequestOp(request_range=RangeRequest(key=b"1")),
                RequestOp(request_put=PutRequest(key=b"2", value=b"new", prev_kv=True)),
            ],
        )
        answer, after = RecordedResult(), RecordedResult()
        member.requests.proposer.propose(InternalRaftRequest(txn=request).SerializeToString(), answer)
        member.requests.proposer.propose(InternalRaftRequest(put=PutRequest(key=b"2")).SerializeToString(), after)
        self.clock.advance(0)
        self.clock.advance(0)
        assert answer.message is not None
        response = TxnResponse.FromString(answer.message)
        self.assertTrue(response.succeeded)
        self.assertEqual(response.responses[0].response_range.kvs[0].value, b"value 1" + bytes(1000))
        self.assertEqual(response.responses[1].response_put.prev_kv.value, b"value 2" + bytes(1000))
        self.assertEqual(after.revision, response.header.revision + 1)

    def test_old_revisions_in_a_writing_transaction(self) -> None:
        """A transaction can read an old revision and write."""
        member = self.start()
        for value in (b"old", b"new"):
            self.station.put(b"k", value)
        self.clock.advance(0)
        request = TxnRequest(
            success=[
                RequestOp(request_put=PutRequest(key=b"x")),
                RequestOp(request_range=RangeRequest(key=b"k", revision=2)),
                RequestOp(request_range=RangeRequest(key=b"x", revision=3)),
            ]
        )
        answer = RecordedResult()
        member.requests.proposer.propose(InternalRaftRequest(txn=request).SerializeToString(), answer)
        self.clock.advance(0)
        assert answer.message is not None, answer.error
        responses = TxnResponse.FromString(answer.message).responses
        self.assertEqual(responses[1].response_range.kvs[0].value, b"old")
        self.assertEqual(responses[2].response_range.count, 0)

    def test_the_log_is_truncated_after_the_database_is_synced(self) -> None:
        """Old log segments are deleted every --snapshot-count entries, and the member can restart from the rest."""
        self.station.options = {"snapshot-count": "100"}
        member = self.start()
        for number in range(1_000):
            self.station.put(b"%d" % (number % 50), b"v" * 300)
            self.clock.advance(0)
        for _ in range(4):
            self.clock.advance(0.5)
        self.assertLessEqual(len(list(self.station.directory.glob("*.wal"))), 3)
        revision = member.state.applier.store.revision
        self.stop(member)
        self.assertEqual(self.start().state.applier.store.revision, revision)

    def test_a_physical_compaction_waits_for_the_rows(self) -> None:
        """A physical compaction is answered after its rows are deleted, others immediately."""
        self.patch(sweeper, "BATCH_ROWS", 50)
        member = self.start()
        for _ in range(225):
            self.station.put(b"k")
        self.clock.advance(0)
        answer = RecordedResult()
        compaction = CompactionRequest(revision=125, physical=True)
        member.requests.proposer.propose_compaction(
            InternalRaftRequest(compaction=compaction).SerializeToString(), answer
        )
        self.clock.advance(0)
        self.assertFalse(answer.done)
        self.clock.pump([0.01] * 12)
        self.assertIsNotNone(answer.message)
        self.assertEqual(len(self.station.backend.scan(0, 1 << 62, 100_000)), 102)

    def test_errors_of_the_state_reach_the_client(self) -> None:
        """A request that fails when it is applied returns the error, and does not change the revision."""
        member = self.start()
        refused = self.station.put(b"k", lease=5)
        self.clock.advance(0)
        assert isinstance(refused.error, KVError)
        self.assertEqual(refused.error.text, "etcdserver: requested lease not found")
        self.assertEqual(member.state.applier.store.revision, 1)

    def test_an_expired_lease_deletes_its_keys(self) -> None:
        """Keys are deleted within a second after their lease expires, and not earlier."""
        member = self.start()
        self.grant(7, 5)
        self.station.put(b"k", lease=7)
        self.clock.advance(0)
        self.clock.pump([0.1] * 48)
        self.assertIsNotNone(self.station.get(b"k"))
        self.clock.pump([0.1] * 9)
        self.assertIsNone(self.station.get(b"k"))
        self.assertEqual(
            (member.state.applier.store.revision, member.requests.leases.expired, len(member.state.applier.lessor)),
            (3, 1, 0),
        )

    def test_leases_survive_a_crash_and_never_expire_early(self) -> None:
        """After a crash, all leases restart with their full TTL plus an election timeout."""
        self.start()
        self.grant(7, 5)
        self.station.put(b"a", lease=7)
        self.clock.advance(0)
        self.clock.advance(1)  # written behind
        self.grant(8, 5)
        self.station.put(b"b", lease=8)
        self.clock.advance(0)
        self.clock.pump([0.1] * 35)
        self.station.crash()
        again = self.start()
        self.assertEqual((again.state.applier.lessor.keys(7), again.state.applier.lessor.keys(8)), ({b"a"}, {b"b"}))
        self.clock.pump([0.1] * 59)
        self.assertIsNotNone(self.station.get(b"a"))
        self.assertIsNotNone(self.station.get(b"b"))
        self.clock.pump([0.1] * 8)
        self.assertIsNone(self.station.get(b"a"))
        self.assertIsNone(self.station.get(b"b"))
        self.stop(again)
        self.assertEqual(self.station.backend.records(Bucket.LEASES), {})

    def test_ids_of_leases_are_positive(self) -> None:
        """Lease ids chosen by the server are positive and unique."""
        member = self.start()
        made = {member.requests.ids.next_lease() for _ in range(1_000)}
        self.assertEqual(len(made), 1_000)
        self.assertTrue(all(0 < each < 1 << 63 for each in made))

    def test_watchers_are_notified_with_the_batch(self) -> None:
        """Watchers get the changes of a batch together, and old events from the database."""
        member = self.start()
        told: list[int] = []
        observation = member.requests.hub.observe(b"k", b"", 0, lambda revision, _: told.append(revision))
        self.station.put(b"k")
        self.station.put(b"other")
        self.station.put(b"k")
        self.clock.advance(0)
        self.assertEqual(told, [2, 4])
        observation.cancel()
        self.station.put(b"k")
        self.clock.advance(0)
        member.requests.hub.observe(b"k", b"", 2, lambda revision, _: told.append(revision))
        self.clock.pump([0.0] * 5)
        self.assertEqual(told, [2, 4, 2, 4, 5])
        self.stop(member)
        self.assertEqual([call for call in self.clock.getDelayedCalls() if call.active()], [])
