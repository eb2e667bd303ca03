"""Reads that wait, while users are removed, keys are written, revisions are compacted, and rows are lost."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall, SlowCall
from tests.support.protocols.grpcpeers import Counts, H2Client
from tests.support.protocols.httpfakes import RecordingWriter
from twistedkv.api.http.gateway import JSONGateway
from twistedkv.config.memoryaccount import Part
from twistedkv.errors import Code, CompactedError, NoDatabaseError, PermissionDeniedError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.pb.methods import PUT, RANGE, TXN
from twistedkv.protocols.http2.frames import ErrorCode
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.rpc import CallPeer, MethodTable
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.core import readmemory
from twistedkv.server.persistence.database import SILENT_S
from twistedkv.state.apply import META_INSTALLED
from twistedkv.storage.backend import Batch, Bucket, DamagedError
from twistedkv.storage.mvcc import fetching
from twistedkv.storage.mvcc.index import KeyIndex

KEYS = 40
LAST = b"k%02d" % (KEYS - 1)
ALL = pb.RangeRequest(key=b"k", range_end=b"l")
IN_TXN = pb.TxnRequest(success=[pb.RequestOp(request_range=ALL)])
IS_SECRET = pb.Compare(key=LAST, range_end=b"l", target=pb.Compare.VALUE, value=b"secret")
READS = (
    ("Range", ALL),
    ("Txn", IN_TXN),
    ("Txn", pb.TxnRequest(failure=[pb.RequestOp(request_txn=IN_TXN)], compare=[pb.Compare(key=b"k", version=1)])),
    ("Txn", pb.TxnRequest(compare=[IS_SECRET])),
    ("RangeStream", ALL),
)


class ReaderCase(SynchronousTestCase):
    """A member with :data:`KEYS` keys, which reads four of them in a slice."""

    def start(self, *, evicted: bool = False) -> None:
        self.member = member = ServingMember()
        self.addCleanup(member.stop)
        self.sweeper, self.memory = member.member.state.sweeper, member.member.requests.read_memory
        member.store.index.chunk_keys = 8
        member.store.slice = SliceSize(items=4, bytes=1_000)
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"k%02d" % each, value=b"old")) for each in range(KEYS)]
        member.answer("Txn", pb.TxnRequest(success=puts))
        member.member.state.database.flush()
        if evicted:
            member.store.index.limit_bytes = 0
            member.store.index.evict()

    def put(self, key: bytes, value: bytes) -> int:
        return self.member.answer("Put", pb.PutRequest(key=key, value=value), "root").header.revision

    def begin(
        self, name: str, request: object, peer: CallPeer, kind: type[RecordedCall] = RecordedCall
    ) -> RecordedCall:
        call = kind(self.member.methods[name], request.SerializeToString())
        call.peer = peer
        return call.run()

    def settle(self) -> None:
        self.member.clock.pump([readmemory.POLL_S * 1.001] * 10)


class WaitingTests(ReaderCase):
    """Reads of the user ann, whose connection has so much unread that they have to wait."""

    def stall(self) -> None:
        self.patch(readmemory, "CONNECTION_BYTES", 1)
        self.peer = CallPeer("192.0.2.7", 4711, None, True, "ann")
        self.unread = self.begin("Range", ALL, self.peer, SlowCall)
        self.calls = [self.begin(name, request, self.peer) for name, request in READS]
        self.settle()
        self.assertEqual([call.done for call in [self.unread, *self.calls]], [True] + [False] * len(READS))

    def resume(self) -> None:
        self.unread.unread_bytes = 0
        self.settle()
        self.assertTrue(all(call.done for call in self.calls))

    def add_ann(self) -> None:
        self.member.add_user("ann", Permission(permType=Permission.READ, key=b"k", range_end=b"l"))

    def test_a_revocation(self) -> None:
        for name, request in (
            ("UserDelete", pb.AuthUserDeleteRequest(name="ann")),
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="ann")),
            ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="ann", key=b"k", range_end=b"l")),
        ):
            self.start()
            self.add_ann()
            self.member.enable_auth()
            self.stall()
            self.member.answer(name, request, "root")
            self.put(LAST, b"secret")
            self.resume()
            self.assertEqual({(len(call.sent), type(call.error)) for call in self.calls}, {(0, PermissionDeniedError)})

    def test_authentication_is_enabled(self) -> None:
        self.start()
        self.stall()
        self.member.enable_auth()
        self.resume()
        self.assertEqual([call.sent for call in self.calls], [[]] * len(READS))
        self.assertLessEqual({type(call.error) for call in self.calls}, {PermissionDeniedError, UserEmptyError})

    def test_a_change_of_another_user_fails_no_read(self) -> None:
        """A change of another user does not make the waiting reads fail."""
        self.start()
        self.add_ann()
        self.member.enable_auth()
        self.stall()
        self.member.add_user("bob")
        self.resume()
        self.assertEqual([call.error for call in self.calls], [None] * len(READS))

    def test_waiting_reads_hold_nothing(self) -> None:
        """Waiting reads keep neither the index nor the rows of the revision at which they arrived."""
        self.start()
        self.stall()
        revision = self.put(LAST, b"new")
        compaction = self.member.call("Compact", pb.CompactionRequest(revision=revision, physical=True))
        self.settle()
        self.assertEqual((compaction.done, compaction.error), (True, None))
        self.resume()
        self.assertEqual(pb.RangeResponse.FromString(self.calls[0].sent[0]).kvs[-1].value, b"new")

    def test_clients_that_leave(self) -> None:
        self.start()
        self.stall()
        for call in self.calls:
            call.leave()
        self.assertEqual(self.memory.small.waiting_bytes, 0)


class SizeTests(ReaderCase):
    def test_a_transaction_keeps_only_its_ranges(self) -> None:
        self.start()
        index: KeyIndex = self.member.store.frozen([pb.RangeRequest(key=LAST)]).index
        self.assertEqual(sum(map(bool, index.chunks)), 1)
        self.assertEqual(index.get(LAST), self.member.store.index.get(LAST))

    def test_a_reservation_covers_the_response(self) -> None:
        """A reservation covers the response, also for keys of an old revision, whose size is not known in advance."""
        self.start()
        for number in range(KEYS):
            revision = self.put(b"k%02d" % number, bytes(10_000))
        reserve, reservations = self.memory.reserve, []
        self.patch(self.memory, "reserve", lambda *given: reservations.append(reserve(*given)) or reservations[-1])
        for old in (0, revision):
            call = self.member.call("Range", pb.RangeRequest(key=b"k", range_end=b"l", revision=old))
            self.assertTrue(KEYS * 10_000 < len(call.sent[0]) < reservations[-1].wanted_bytes < 3 * len(call.sent[0]))
            self.member.answer("DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l"))


class CompactionTests(ReaderCase):
    """The values are only in the database, and each turn has one slice."""

    def setUp(self) -> None:
        self.start(evicted=True)
        slicer = self.member.member.host.slicer
        slicer.budget_s, slicer.pause_s = 0, 1.0

    def overwrite_and_compact(self) -> RecordedCall:
        self.put(LAST, b"new")
        compaction = self.member.call("Compact", pb.CompactionRequest(revision=self.put(b"a", b""), physical=True))
        self.member.clock.pump([0.1] * 10)
        return compaction

    def finish(self, call: RecordedCall) -> None:
        self.member.clock.pump([1] * 200)
        self.assertTrue(call.done)

    def test_a_compaction_after_each_slice(self) -> None:
        """A read ends at its own revision. Compactions wait for it, but not for the reads that begin after them."""
        for name, request in READS[:3]:
            revision = self.member.store.revision
            call = self.member.begin(name, request)
            while not self.sweeper._pins:
                self.member.clock.advance(1)
            first = self.overwrite_and_compact()
            self.assertFalse(first.done)
            later = self.member.begin("Range", ALL)
            for _ in range(200):
                if not call.done:
                    self.overwrite_and_compact()
            self.assertEqual((call.done, call.error), (True, None))
            self.assertEqual(call.method.response.FromString(call.sent[0]).header.revision, revision)
            self.member.clock.pump([0.02] * 10)
            self.assertEqual((first.done, later.done), (True, False))
            self.finish(later)
            self.assertEqual(self.sweeper.done, self.member.store.compacted)

    def test_an_old_revision(self) -> None:
        """Whenever its compaction comes, a read completes or is told of the compaction."""
        self.patch(fetching, "PAGE_KEYS", 4)
        database, outcomes = self.member.member.state.database, set()
        slicer = self.member.member.host.slicer
        slicer.budget_s, slicer.pause_s = 1.0, 0.0
        for name in ("Range", "RangeStream", "Txn"):
            for queries in range(0, 24, 2):
                old = pb.RangeRequest(key=b"k", range_end=b"l", revision=self.put(b"a", b""))
                self.put(LAST, b"new")
                revision = self.put(b"a", b"")
                database.flush()
                worker = self.member.station.slow_database()
                request = pb.TxnRequest(success=[pb.RequestOp(request_range=old)]) if name == "Txn" else old
                call = self.member.call(name, request)
                for _ in range(queries):
                    if worker.queue:
                        worker.step()
                        self.member.turn()
                self.member.call("Compact", pb.CompactionRequest(revision=revision))
                database.flush()
                worker.release()
                self.settle()
                self.assertTrue(call.done)
                outcomes.add(type(call.error))
        self.assertEqual(outcomes, {CompactedError, type(None)})


class MissingRowTests(ReaderCase):
    """A row at or below the compact revision is missing, and the database cannot tell why."""

    def setUp(self) -> None:
        self.start(evicted=True)
        self.member.answer("Compact", pb.CompactionRequest(revision=self.put(b"a", b"")))
        self.settle()
        self.losing = self.patch(fetching, "read_unless_compacted", lambda keys, backend: {})

    def install_snapshot(self) -> int:
        index = self.member.applier.applied_index + 1
        self.member.backend.write(Batch(records={(Bucket.META, META_INSTALLED): b"%d" % index}))
        return index

    def test_damage(self) -> None:
        """No compaction can have deleted the row of a live key, so the member stops in order to heal."""
        for name, request in READS:
            self.setUp()
            self.assertIsNotNone(self.member.call(name, request).error)
            self.assertIsInstance(self.member.station.failures.pop(), DamagedError)

    def test_a_snapshot(self) -> None:
        """The read begins again with the new state."""
        worker = self.member.station.slow_database()
        call = self.member.call("Range", ALL)
        self.member.applier.applied_index = self.install_snapshot()
        self.losing.restore()
        worker.release()
        self.assertEqual(len(pb.RangeResponse.FromString(call.sent[0]).kvs), KEYS)

    def test_a_snapshot_that_is_not_loaded_yet(self) -> None:
        """The client is told to try again."""
        self.install_snapshot()
        self.assertIsInstance(self.member.call("Range", ALL).error, NoDatabaseError)


class HungDatabaseTests(ReaderCase):
    def test_the_times_of_revisions(self) -> None:
        """Like a range, the call fails after a while, so that its client can ask another member."""
        self.start()
        self.addCleanup(self.member.station.slow_database().release)
        call = self.member.call("Times", TimesRequest(revisions=[2]))
        self.member.member.state.database.measure()
        self.member.clock.pump([SILENT_S / 2] * 3)
        self.assertIsInstance(call.error, NoDatabaseError)

    def test_each_silence_is_logged_once(self) -> None:
        """The error refers to the log, so the log has a warning, but not one for each client."""
        self.start()
        warnings = logged_warnings(self)
        for silences in (1, 2):
            worker = self.member.station.slow_database()
            self.member.member.state.database.measure()
            self.member.clock.advance(SILENT_S)
            for _ in range(3):
                self.assertIsInstance(self.member.call("Times", TimesRequest(revisions=[2])).error, NoDatabaseError)
            self.assertEqual(sum("has not answered" in warning for warning in warnings), silences)
            worker.release()


class BurstTests(ReaderCase):
    def test_a_burst_is_limited_before_it_reaches_the_slicer(self) -> None:
        """Reads that are refused or cancelled release their memory, and the others are answered."""
        self.start()
        self.patch(readmemory, "WAITING_BYTES", 50_000)
        slicer, peer = self.member.member.host.slicer, CallPeer("192.0.2.7", 4711, None, True)
        slicer.budget_s, slicer.pause_s = 0, readmemory.POLL_S
        self.put(b"other", b"")
        for revision in (0, self.member.store.revision - 1):
            request = pb.RangeRequest(key=b"k", range_end=b"l", revision=revision)
            calls = [self.begin("Range", request, peer) for _ in range(100)]
            self.assertEqual(calls[-1].error.code, Code.RESOURCE_EXHAUSTED)
            self.assertLessEqual(len(slicer._queue), 2 * readmemory.CONNECTION_READS)
            for call in (calls[5], calls[15]):
                call.leave()
            while slicer._queue:
                self.settle()
            self.assertTrue(all(call.done for call in calls))
            self.assertEqual([number for number, call in enumerate(calls[:20]) if not call.sent], [5, 15])
            self.assertEqual(self.memory.account.used_bytes(Part.RESPONSES), 0)


class TransportTests(ReaderCase):
    """Two real connections do not read a response of 1 MB, and there is no room for a third one."""

    def setUp(self) -> None:
        self.start()
        self.put(LAST, bytes(1_100_000))
        self.patch(readmemory, "LARGE_READS_BYTES", 1_500_000)
        self.patch(readmemory, "READ_RATE_POLLS", 3)
        self.table = MethodTable(self.member.methods.values())

    def check_room_is_made(self) -> None:
        call = self.member.call("Range", ALL)
        self.assertFalse(call.done)
        self.settle()
        self.assertEqual((call.done, call.error), (True, None))

    def test_grpc(self) -> None:
        """The stream is reset in such a way that the client reports UNAVAILABLE."""
        clients = [H2Client() for _ in range(2)]
        responses = []
        for client in clients:
            client.auto_ack = False
            client.server._methods, client.server._peer = self.table, CallPeer("192.0.2.7", 4711, None, True)
            responses.append(client.request(RANGE.path, ALL.SerializeToString()))
        self.check_room_is_made()
        for client in clients:
            client.pump()
        self.assertEqual({each.reset for each in responses}, {None, ErrorCode.REFUSED_STREAM})
        self.assertEqual(min(client.server.flow.unsent_bytes for client in clients), 0)

    def test_many_reads_wait_instead_of_closing_the_connection(self) -> None:
        """Small and large reads wait for their client before calls would be refused for unread responses."""
        self.patch(readmemory, "SMALL_READ_BYTES", 30_000)
        self.patch(readmemory, "CONNECTION_BYTES", 1_000_000)
        self.put(b"small", bytes(10_000))
        self.put(b"large", bytes(20_000))
        client = H2Client(HTTP2Limits(unsent_bytes=1_000_000))
        client.auto_ack = False
        client.server._methods = self.table
        for key in 80 * [b"small", b"large"]:
            client.send(RANGE.path, pb.RangeRequest(key=key, range_end=key + b"0").SerializeToString())
            client.pump()
            self.member.turn()
        self.assertEqual([each for each in client.answers.values() if "grpc-status" in each.headers], [])
        self.assertTrue(self.memory.small.waiting_bytes and self.memory.large.waiting_bytes)

    def test_all_responses_wait_for_room(self) -> None:
        """A write is not proposed until its response has room."""
        value, get = bytes(20_000), pb.RangeRequest(key=b"v")
        self.put(b"v", value)
        read, write = pb.RequestOp(request_range=get), pb.RequestOp(request_put=pb.PutRequest(key=b"other"))
        for method, request in (
            (RANGE, get),
            (TXN, pb.TxnRequest(success=[read])),
            (TXN, pb.TxnRequest(success=[write, read])),
            (PUT, pb.PutRequest(key=b"v", ignore_value=True, prev_kv=True)),
        ):
            client = H2Client(HTTP2Limits(read_response_bytes=100_000, write_response_bytes=100_000), table=self.table)
            client.auto_ack = False
            streams = [client.send(method.path, request.SerializeToString()) for _ in range(50)]
            for _ in range(10):
                client.pump()
                self.member.turn()
            self.assertLess(client.server.flow.unsent_bytes, 130_000)
            client.auto_ack = True
            client.h2.increment_flow_control_window(1 << 30)
            for _ in range(100):
                client.pump()
                self.member.turn()
            self.assertEqual([value in client.answers[each].body for each in streams], 50 * [True])

    def test_json_waits_for_room(self) -> None:
        self.put(b"v", bytes(2_000))
        gateway = JSONGateway(
            self.table, self.member.clock, 1 << 20, self.fail, Counts(), self.member.member.host.slicer
        )
        writer, waiting = RecordingWriter(), []
        self.patch(writer, "when_room", lambda _, build, is_write: waiting.append(build))
        gateway.find("POST", "/v3/kv/range", ()).serve(b'{"key":"dg=="}', CallPeer("192.0.2.7", 1, None, True), writer)
        self.assertEqual(writer.answers, [])
        waiting.pop()()
        self.assertEqual([answer.status for answer in writer.answers], [200])

    def test_a_tiny_read_does_not_wait_for_small_ones(self) -> None:
        self.patch(readmemory, "CONNECTION_BYTES", 200_000)
        self.put(b"v", bytes(40_000))
        peer = CallPeer("192.0.2.7", 4711, None, True)
        small = [self.begin("Range", pb.RangeRequest(key=b"v"), peer, SlowCall) for _ in range(10)]
        tiny = self.begin("Range", pb.RangeRequest(key=b"k00", range_end=b"k02"), peer)
        self.settle()
        self.assertEqual((small[-1].done, tiny.done), (False, True))

    def test_json(self) -> None:
        gateway = JSONGateway(
            self.table, self.member.clock, 1 << 20, self.fail, Counts(), self.member.member.host.slicer
        )
        writers = [RecordingWriter() for _ in range(2)]
        for writer in writers:
            writer.unsent_bytes = 1_400_000
            handler = gateway.find("POST", "/v3/kv/range", ())
            handler.serve(b'{"key":"aw==","range_end":"bA=="}', CallPeer("192.0.2.7", 4711, None, True), writer)
        self.check_room_is_made()
        self.assertEqual({writer.aborted for writer in writers}, {False, True})
