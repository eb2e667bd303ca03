"""The apply queue: committed entries are applied in order and once, and may have to wait for the database."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import HeldWorker, RecordedResult
from tests.support.protocols.fakes import slicer_on
from twistedkv.errors import InvariantError, LeaseNotFoundError, MemberNotFoundError, NoSpaceError, RequestTimeoutError
from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeRemoveNode, ConfChangeV2
from twistedkv.pb.rpc_pb2 import (
    NOSPACE,
    CompactionRequest,
    CompactionResponse,
    Compare,
    LeaseRevokeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.server.core.applyqueue import RETRY_S, ApplyQueue
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence import database as statekeeper
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.server.persistence.sweeper import CompactionSweeper
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.server.waiters import RequestWaiters
from twistedkv.state.apply import META_APPLIED_INDEX, Alarms, Applier
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.requests import ValueSet, encode_entry
from twistedkv.storage.backend import BackendError, Bucket, DatabaseUnavailableError, UnreadableError
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

READ_OLD = TxnRequest(
    success=[
        RequestOp(request_put=PutRequest(key=b"new")),
        RequestOp(request_range=RangeRequest(key=b"k", revision=2)),
    ]
)


class Listener:
    """Records the events that the queue reports."""

    def __init__(self) -> None:
        self.term = 5
        self.sizes: list[int] = []
        self.terms: list[int] = []
        self.changed: list[int] = []
        self.batches: list[bool] = []

    def entry_applied(self, size_bytes: int) -> None:
        self.sizes.append(size_bytes)

    def term_began(self, term: int) -> None:
        self.terms.append(term)

    def member_changed(self, change: ConfChange) -> None:
        self.changed.append(change.node_id)

    def batch_applied(self, *, complete: bool) -> None:
        self.batches.append(complete)


class HalfwayApplier(Applier):
    """Fails after it has begun to change the state, which the real applier never does."""

    def apply(self, request: InternalRaftRequest | PutRequest | Transaction) -> ApplyResult:
        self.store.begin()
        self.store.put(b"half", b"", 0)
        raise LeaseNotFoundError


class ApplyQueueTests(SynchronousTestCase):
    """A state in memory, with a database that the test can delay."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.worker = HeldWorker()
        self.backend = MemoryBackend()
        self.make(Applier)

    def make(self, applier_class: type[Applier]) -> None:
        """Create the parts."""
        self.failures: list[Failure] = []
        self.listener = Listener()
        self.waiting = RequestWaiters(7.0)
        self.store = Store(KeyIndex(0))  # holds no values: they are in the database
        self.applier = applier_class(
            self.store, Lessor(2), Alarms(), Membership({1: MemberInfo(1, ("http://192.0.2.1:1",), "m1")})
        )
        write_batch = WriteBatch(self.clock)
        self.metrics = Metrics()
        self.database = MemberDatabase(
            self.applier,
            self.backend,
            self.worker,  # type: ignore[arg-type]
            self.clock,
            Metrics(),
            self.failures.append,
            TimeRecorder(self.store, now=lambda: 100, is_prompt=lambda: True),
            keyring=None,
        )
        self.sweeper = CompactionSweeper(self.store, self.database.run_after_flush, self.clock, -1, Metrics())
        self.apply_queue = ApplyQueue(
            applier=self.applier,
            waiters=self.waiting,
            header=HeaderEncoder(9, 1),
            write_batch=write_batch,
            clock=self.clock,
            slicer=slicer_on(self.clock),
            metrics=self.metrics,
            database=self.database,
            sweeper=self.sweeper,
            compactor=SimpleNamespace(behind=False),  # type: ignore[arg-type]
            events=self.listener,
            halt=self.failures.append,
        )
        self.next = 1

    def entry(self, data: bytes = b"", term: int = 2, kind: EntryType = EntryType.NORMAL) -> Entry:
        entry = Entry(term, self.next, data, kind)
        self.next += 1
        return entry

    def request(self, **fields: Any) -> tuple[Entry, RecordedResult]:
        """An entry with a waiter."""
        answer, request_id = RecordedResult(), self.next
        self.waiting.add(request_id, answer, 0.0)
        request = InternalRaftRequest(header=RequestHeader(ID=request_id), **fields)
        return self.entry(request.SerializeToString()), answer

    def put(self, key: bytes = b"k", **fields: Any) -> tuple[Entry, RecordedResult]:
        return self.request(put=PutRequest(key=key, **fields))

    def apply(self, *requests: tuple[Entry, RecordedResult]) -> list[RecordedResult]:
        self.apply_queue.add([entry for entry, _ in requests])
        return [answer for _, answer in requests]

    def test_entries_are_applied_in_order(self) -> None:
        """Entries are applied in order, each waiter gets a response with header, and the applied index follows."""
        first, second = self.apply(self.put(), self.put())
        self.assertEqual((first.revision, second.revision), (2, 3))
        assert second.message is not None
        header = PutResponse.FromString(second.message).header
        self.assertEqual((header.cluster_id, header.member_id, header.raft_term), (9, 1, 5))
        self.assertEqual((self.applier.applied_index, self.applier.applied_term, len(self.apply_queue)), (2, 2, 0))
        self.assertEqual((len(self.listener.sizes), self.listener.batches), (2, [True]))

    def test_entries_without_a_waiter(self) -> None:
        """Entries proposed by other members are applied, too."""
        entry = self.entry(InternalRaftRequest(put=PutRequest(key=b"k")).SerializeToString())
        refused = self.entry(InternalRaftRequest(put=PutRequest(key=b"k", lease=7)).SerializeToString())
        self.apply_queue.add([entry, refused])
        self.assertEqual((self.store.revision, self.applier.applied_index), (2, 2))

    def test_the_first_entry_of_a_term(self) -> None:
        """The first empty entry of each term is reported. Other empty entries have no effect."""
        self.apply_queue.add([self.entry(term=2), self.entry(term=2), self.entry(term=4)])
        self.assertEqual(self.listener.terms, [2, 4])
        self.assertEqual((self.applier.applied_index, self.applier.applied_term), (3, 4))

    def test_a_refused_request(self) -> None:
        """A request that the state refuses fails and changes nothing, and the next entries are applied."""
        refused, after = self.apply(self.put(lease=9), self.put())
        self.assertIsInstance(refused.error, LeaseNotFoundError)
        self.assertEqual((after.revision, self.applier.applied_index), (2, 2))

    def test_applied_requests_are_counted(self) -> None:
        """Requests are counted by operation and success, with etcd's names."""
        self.apply(self.put(), self.put(), self.put(lease=9), self.request(lease_revoke=LeaseRevokeRequest(ID=9)))
        for path in (b"/1/a", b"/1/a/b"):  # a file has no children
            self.apply_queue.add([self.entry(Request(ID=1, Method="PUT", Path=path).SerializeToString())])
        text = self.metrics.exposition().decode()
        for count, version, operation, success in (
            (2, "v3", "Put", "true"),
            (1, "v3", "Put", "false"),
            (1, "v3", "LeaseRevoke", "false"),
            (1, "v2", "PUT", "true"),
            (1, "v2", "PUT", "false"),
        ):
            labels = f'op="{operation}",success="{success}",version="{version}"'
            self.assertIn(f"etcd_server_apply_duration_seconds_count{{{labels}}} {count}\n", text)

    def test_a_transaction_waits_for_the_database(self) -> None:
        """A response that needs data from the database waits for it, and so do the entries after it."""
        self.apply(self.put(value=b"old"), self.put(value=b"new"))
        self.worker.held = True
        txn, put = self.apply(self.request(txn=READ_OLD), self.put())
        (last,) = self.apply(self.put())
        self.assertFalse(txn.done or put.done)
        self.assertEqual((self.applier.applied_index, len(self.apply_queue)), (3, 2))
        self.assertNotIn(True, self.listener.batches[1:])
        self.worker.release()
        assert txn.message is not None
        self.assertEqual(TxnResponse.FromString(txn.message).responses[1].response_range.kvs[0].value, b"old")
        self.assertEqual((put.revision, last.revision), (5, 6))
        self.assertEqual(self.listener.batches[-1], True)
        self.assertEqual(len(self.listener.sizes), 5)

    def test_evicted_values(self) -> None:
        """A put that returns the previous value waits if that is not in memory."""
        before = b"before" + bytes(1000)
        self.apply(self.put(value=before))
        self.clock.advance(0.1)  # written behind
        self.store.index.evict()
        self.worker.held = True
        (answer,) = self.apply(self.put(prev_kv=True))
        self.assertFalse(answer.done)
        self.worker.release()
        assert answer.message is not None
        self.assertEqual(PutResponse.FromString(answer.message).prev_kv.value, before)

    def test_a_transaction_on_data_in_memory(self) -> None:
        """A transaction whose data is in memory is applied immediately."""
        compare = Compare(key=b"k", target=Compare.VERSION, version=0)
        (answer,) = self.apply(self.request(txn=TxnRequest(compare=[compare])))
        self.assertIsNotNone(answer.message)

    def test_a_decoded_transaction(self) -> None:
        """What the proposer has decoded is used for exactly its own entry, not for another one with the same id."""

        def putting(key: bytes) -> TxnRequest:
            return TxnRequest(success=[RequestOp(request_put=PutRequest(key=key))])

        own, _ = self.request(txn=putting(b"a"))
        for entry, key in ((own, b"decoded"), (self.request(txn=putting(b"b"))[0], b"b")):
            request_id = InternalRaftRequest.FromString(entry.data).header.ID
            answer, decoded = RecordedResult(), Transaction.of(putting(b"decoded"))
            self.waiting.add(request_id, answer, 0.0, own.data, decoded)
            self.apply((entry, answer))
            self.assertIsNotNone(answer.message)
            self.assertEqual(self.store.batch.rows[-1].key, key)

    def test_a_decoded_v2_set_is_applied_like_any_other(self) -> None:
        """A v2 set that is already decoded is applied, counted and answered like one that must be decoded first."""
        for decoded in (None, ValueSet("/1/k", "decoded")):
            data = encode_entry(7, Request(Method="PUT", Path=b"/1/k", Val=b"v").SerializeToString())
            self.waiting.add(7, answer := RecordedResult(), 0.0, data, decoded)
            self.apply((self.entry(data), answer))
            assert answer.event is not None
            self.assertEqual(answer.event.node.value, "v" if decoded is None else "decoded")
        self.assertEqual(self.applier.applied_index, 2)
        counted = 'etcd_server_apply_duration_seconds_count{op="PUT",success="true",version="v2"} 2'
        self.assertTrue(counted in self.metrics.exposition().decode())

    def test_a_decoded_put_while_there_is_an_alarm(self) -> None:
        """An alarm that was raised after a put was proposed refuses it, although its entry need not be decoded."""
        entry, _ = self.put()
        refused = RecordedResult()
        self.waiting.add(1, refused, 0.0, entry.data, PutRequest(key=b"k"))
        self.applier.alarms.activate(1, NOSPACE)
        self.apply((entry, refused))
        self.assertIsInstance(refused.error, NoSpaceError)
        self.assertEqual(self.store.revision, 1)

    def test_a_large_backlog_pauses_the_queue(self) -> None:
        """If too many changes wait for the database, no more entries are applied until they are written."""
        self.patch(statekeeper, "BACKLOG_ROWS", 2)
        self.worker.held = True
        first = self.apply(*[self.put() for _ in range(3)])
        second = self.apply(self.put(), self.put())
        self.assertTrue(all(answer.done for answer in first))
        self.assertFalse(any(answer.done for answer in second))
        self.worker.step()
        self.assertEqual([answer.revision for answer in second], [5, 6])

    def test_a_failing_database(self) -> None:
        """If data that an entry needs cannot be read, the member stops."""
        self.apply(self.put(), self.put())

        def refuse(*_: Any) -> Any:
            raise BackendError("the disk is gone")

        self.patch(self.backend, "rows", refuse)
        self.patch(self.backend, "range_at", refuse)
        self.store.index.evict()
        comparing = TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE)], success=READ_OLD.success[:1])
        (answer,) = self.apply(self.request(txn=comparing))
        self.assertFalse(answer.done)
        self.assertEqual([failure.type for failure in self.failures], [BackendError])

    def test_a_response_that_cannot_be_read(self) -> None:
        """The entry is applied, so the member goes on. Its client learns no more than from a timeout."""
        self.apply(self.put(), self.put())

        def refuse(*_: Any) -> Any:
            raise BackendError("database or disk is full")

        self.patch(self.backend, "rows", refuse)
        txn, put = self.apply(self.request(txn=READ_OLD), self.put())
        self.assertEqual(self.failures, [])
        self.assertIsInstance(txn.error, RequestTimeoutError)
        self.assertEqual(put.revision, 5)

    def test_an_outage_of_the_database(self) -> None:
        """An entry that needs data from a server that is down waits, and so do the entries after it."""
        self.apply(self.put(), self.put())

        def refuse(*_: Any) -> Any:
            raise DatabaseUnavailableError("connection refused")

        patches = [self.patch(self.backend, name, refuse) for name in ("rows", "range_at")]
        answers = self.apply(self.request(txn=READ_OLD), self.put())
        self.clock.pump([RETRY_S] * 3)
        self.assertEqual([answer.done for answer in answers], [False, False])
        for patch in patches:
            patch.restore()
        self.clock.advance(RETRY_S)
        self.assertEqual(([answer.revision for answer in answers], self.failures), ([4, 5], []))

    def test_a_read_error(self) -> None:
        """An entry whose data the disk fails to read waits, too, instead of stopping the member."""
        self.apply(self.put(), self.put())

        def fail(*_: Any) -> Any:
            raise UnreadableError("input/output error")

        patches = [self.patch(self.backend, name, fail) for name in ("rows", "range_at")]
        (answer,) = self.apply(self.request(txn=READ_OLD))
        for patch in patches:
            patch.restore()
        self.clock.advance(RETRY_S)
        self.assertEqual((answer.revision, self.failures), (4, []))

    def test_a_response_that_nobody_waits_for_any_more(self) -> None:
        """Once its request has timed out, it no longer holds up later entries, not even during an outage."""
        self.apply(self.put(), self.put())

        def refuse(*_: Any) -> Any:
            raise DatabaseUnavailableError("connection refused")

        self.patch(self.backend, "rows", refuse)
        self.apply(self.request(txn=READ_OLD))
        self.assertEqual(len(self.waiting.expired(7.0)), 1)
        (put,) = self.apply(self.put())
        self.clock.advance(RETRY_S)
        self.assertEqual((put.revision, self.failures), (5, []))

    def test_nothing_is_applied_after_the_stop(self) -> None:
        """After a stop nothing is answered or applied, even if the data arrives from the database."""
        self.apply(self.put(), self.put())
        self.worker.held = True
        txn, put = self.apply(self.request(txn=READ_OLD), self.put())
        self.apply_queue.stop()
        self.worker.release()
        self.assertFalse(txn.done or put.done)
        self.assertEqual((self.applier.applied_index, self.failures), (3, []))

    def test_a_stop_during_a_large_backlog(self) -> None:
        """The same is true if the queue was waiting for a backlog to be written."""
        self.patch(statekeeper, "BACKLOG_ROWS", 0)
        self.worker.held = True
        self.apply(self.put())
        (put,) = self.apply(self.put())
        self.apply_queue.stop()
        self.worker.release()
        self.assertFalse(put.done)

    def test_interrupt(self) -> None:
        """To install a snapshot, queued entries are dropped, also one that waits for a value to compare."""
        self.apply(self.put())
        self.store.index.evict()
        self.worker.held = True
        comparing = TxnRequest(compare=[Compare(key=b"k", target=Compare.VALUE)], success=READ_OLD.success[:1])
        txn, put = self.apply(self.request(txn=comparing), self.put())
        self.assertTrue(self.applier.is_applying)
        self.apply_queue.interrupt()
        self.worker.release()
        self.assertFalse(txn.done or put.done or self.applier.is_applying or self.failures)
        self.assertEqual((self.applier.applied_index, self.store.revision, len(self.apply_queue)), (1, 2, 0))
        self.next = 51
        (after,) = self.apply(self.put())
        self.assertTrue(after.done)
        self.assertEqual(self.applier.applied_index, 51)

    def test_interrupt_during_a_large_backlog(self) -> None:
        """Entries that wait for the backlog to be written are dropped, too."""
        self.patch(statekeeper, "BACKLOG_ROWS", 0)
        self.worker.held = True
        self.apply(self.put())
        (put,) = self.apply(self.put())
        self.apply_queue.interrupt()
        self.worker.release()
        self.assertFalse(put.done or self.failures)

    def test_membership_changes(self) -> None:
        """A valid change is applied and reported. An invalid one fails and is not reported."""
        done: list[Any] = []
        for node_id in (1, 9):
            answer = RecordedResult()
            self.waiting.add(100 + node_id, answer, 0.0)
            change = ConfChange(id=100 + node_id, type=ConfChangeRemoveNode, node_id=node_id)
            self.apply_queue.add([self.entry(change.SerializeToString(), 3, EntryType.CONF_CHANGE)])
            done.append(answer.message if answer.error is None else type(answer.error))
        self.assertEqual(done, [b"", MemberNotFoundError])
        self.assertEqual((self.listener.changed, self.applier.membership.members), ([1], {}))
        self.assertEqual((self.applier.applied_index, self.applier.applied_term), (2, 3))

    def test_membership_changes_without_a_waiter(self) -> None:
        """Changes from other members, and those that only concern Raft, advance the applied index."""
        for node_id in (9, 1):
            change = ConfChange(id=100 + node_id, type=ConfChangeRemoveNode, node_id=node_id)
            self.apply_queue.add([self.entry(change.SerializeToString(), 2, EntryType.CONF_CHANGE)])
        joint = ConfChangeV2().SerializeToString()
        self.apply_queue.add([self.entry(joint, 2, EntryType.CONF_CHANGE_V2)])
        self.assertEqual((self.listener.changed, self.applier.applied_index), ([1], 3))

    def test_requests_of_etcd_35(self) -> None:
        """A member's attributes in etcd 3.5's old format are applied and answered."""
        answer = RecordedResult()
        self.waiting.add(7, answer, 0.0)
        old = Request(ID=7, Method="PUT", Path=b"/0/members/1/attributes", Val=b'{"name":"new"}')
        self.apply_queue.add([self.entry(old.SerializeToString())])
        self.assertEqual(self.applier.membership.members[1].name, "new")
        self.assertIsNotNone(answer.message)
        self.assertEqual((self.store.revision, self.applier.applied_index), (1, 1))

    def v2(self, method: str, path: bytes = b"/1/k", **fields: Any) -> tuple[Entry, RecordedResult]:
        """An entry for a v2 key, with a waiter."""
        answer, request_id = RecordedResult(), self.next
        self.waiting.add(request_id, answer, 0.0)
        return self.entry(Request(ID=request_id, Method=method, Path=path, **fields).SerializeToString()), answer

    def test_keys_of_the_v2_api(self) -> None:
        """A change of a v2 key returns its event or its error; a SYNC request returns no event."""
        good, bad, time = self.apply(self.v2("PUT"), self.v2("DELETE", b"/1/none"), self.v2("SYNC", Time=1))
        assert good.event is not None
        self.assertEqual((good.event.node.key, good.event.index), ("/1/k", 1))
        self.assertIsInstance(bad.error, V2Error)
        self.assertEqual(time.message, b"")
        self.apply_queue.add([self.entry(Request(ID=99, Method=each).SerializeToString()) for each in ("PUT", "SYNC")])
        self.assertEqual((self.applier.applied_index, self.store.revision, len(self.waiting)), (5, 1, 0))

    def test_v2_keys_are_written_to_the_database(self) -> None:
        """Changes of v2 keys are written to the database with the applied index, even without changes of v3 keys."""
        self.apply(self.v2("PUT", Val=b"v"))
        self.clock.advance(1)
        self.assertEqual(self.backend.records(Bucket.META)[META_APPLIED_INDEX], b"1")
        self.assertIn(b"/1/k", self.backend.records(Bucket.DIRECTORY))
        self.apply(self.v2("DELETE"))
        self.clock.advance(1)
        self.assertEqual(self.backend.records(Bucket.META)[META_APPLIED_INDEX], b"2")
        self.assertNotIn(b"/1/k", self.backend.records(Bucket.DIRECTORY))

    def test_a_compaction_starts_deleting_rows(self) -> None:
        """After a compaction is applied, its rows are deleted in the background. The client does not wait for that."""
        self.apply(self.put(), self.put(), self.put())
        self.worker.held = True
        (answer,) = self.apply(self.request(compaction=CompactionRequest(revision=4)))
        assert answer.message is not None
        self.assertEqual(CompactionResponse.FromString(answer.message).header.revision, 4)
        swept = self.sweeper.swept(4)
        self.assertNoResult(swept)
        self.worker.release()
        self.clock.pump([0.01] * 2)
        self.successResultOf(swept)

    def test_an_invalid_entry(self) -> None:
        """An entry that cannot be decoded stops the member, because other members may have applied it."""
        with self.assertRaises(InvariantError):
            self.apply_queue.add([self.entry(b"\xff")])
        with self.assertRaises(InvariantError):
            self.make(Applier)
            self.apply_queue.add(
                [self.entry(Request(ID=1, Method="PUT", Path=b"/0/members/1/attributes").SerializeToString())]
            )

    def test_a_request_that_fails_half_way(self) -> None:
        """A request that fails after it has changed the state stops the member."""
        self.make(HalfwayApplier)
        with self.assertRaises(InvariantError):
            self.apply(self.put())
        self.assertEqual(len(self.waiting), 1)  # is told that the member stops, like everybody

    def test_the_duration_of_a_batch(self) -> None:
        """The duration of each batch is recorded, so that slow ones can be counted."""
        clock = self.clock

        class Slow(RecordedResult):
            def reply(self, message: bytes) -> None:
                clock.advance(0.25)

        self.waiting.add(self.next, Slow(), 0.0)
        request = InternalRaftRequest(header=RequestHeader(ID=self.next), put=PutRequest(key=b"k"))
        self.apply_queue.add([self.entry(request.SerializeToString())])
        self.assertEqual(self.apply_queue.last_batch_s, 0.25)
