"""KV.RangeStream while the keys change, and for clients that do not read."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import NarrowCall, RecordedCall
from twistedkv.api.services import rangestream
from twistedkv.api.services.rangestream import VIEW_S
from twistedkv.errors import CompactedError, PermissionDeniedError, RequestTimeoutError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

KEYS = 100


class RangeStreamTests(SynchronousTestCase):
    """Streams of all keys from a store with :data:`KEYS` of them."""

    def setUp(self) -> None:
        self.member = member = ServingMember(started(ME), started(2), max_request_bytes="1000")
        self.addCleanup(member.stop)
        for number in range(KEYS):
            self.put(b"k%02d" % number)

    def put(self, key: bytes, value: bytes = b"old") -> None:
        self.member.call("Put", pb.PutRequest(key=key, value=value * 10))

    def open(self, user: str = "", **options: int) -> RecordedCall:
        """Start a stream, which sends its first part."""
        request = pb.RangeRequest(key=b"k", range_end=b"l", **options)  # type: ignore[arg-type]
        call = self.member.begin("RangeStream", request, user, NarrowCall)
        self.member.turn()
        return call

    def read(self, call: RecordedCall) -> None:
        """Let the client accept the next message."""
        call.read()
        self.member.turn()

    def parts(self, call: RecordedCall) -> list[pb.RangeResponse]:
        """The parts sent so far."""
        return [pb.RangeStreamResponse.FromString(message).range_response for message in call.sent]

    def check_whole(self, call: RecordedCall) -> None:
        """Read the rest, and check that all values are those from before the stream."""
        while not call.done:
            self.read(call)
        self.assertIsNone(call.error)
        parts = self.parts(call)
        pairs = [pair for part in parts for pair in part.kvs]
        self.assertEqual([pair.key for pair in pairs], [b"k%02d" % number for number in range(KEYS)])
        self.assertEqual({pair.value for pair in pairs}, {b"old" * 10})
        self.assertEqual((parts[-1].header.revision, parts[-1].count, parts[-1].more), (KEYS + 1, KEYS, False))

    def test_a_client_that_does_not_read(self) -> None:
        """Nothing more is read from the store until the client has accepted the last part."""
        call = self.open()
        ranges = self.member.applier.executor.counts.ranges
        self.assertEqual(len(call.sent), 1)
        self.read(call)
        self.assertEqual((len(call.sent), self.member.applier.executor.counts.ranges), (2, ranges + 1))
        self.check_whole(call)

    def test_other_clients_are_served_in_between(self) -> None:
        """However fast the client reads, the rest is sent in later iterations of the reactor."""
        call = self.member.begin("RangeStream", pb.RangeRequest(key=b"k", range_end=b"l", serializable=True))
        self.assertEqual((len(call.sent), call.done), (1, False))
        self.member.clock.advance(0)
        self.assertTrue(call.done)

    def test_changes_during_the_stream(self) -> None:
        """All parts show the revision of the first one, whatever is changed, deleted and created meanwhile."""
        call = self.open()
        self.put(b"k50", b"new")
        self.put(b"k500", b"new")
        self.member.call("DeleteRange", pb.DeleteRangeRequest(key=b"k60", range_end=b"k70"))
        self.read(call)
        self.put(b"k99", b"new")
        self.check_whole(call)

    def test_evicted_values(self) -> None:
        """Values that are not in memory are read from the database."""
        for number in range(KEYS):
            self.put(b"k%02d" % number, b"x" * 20)
        index = self.member.store.index
        index.limit_bytes = 0
        index.evict()
        self.assertEqual(index.resident_bytes, 0)
        call = self.open()
        while not call.done:
            self.read(call)
        pairs = [pair for part in self.parts(call) for pair in part.kvs]
        self.assertEqual([len(pair.value) for pair in pairs], [200] * KEYS)

    def test_compaction_during_the_stream(self) -> None:
        """Compacting the stream's revision ends it with an error."""
        call = self.open()
        self.put(b"a")
        self.member.call("Compact", pb.CompactionRequest(revision=self.member.store.revision))
        self.read(call)
        self.assertIsInstance(call.error, CompactedError)
        self.assertEqual(len(call.sent), 1)

    def test_a_client_that_leaves(self) -> None:
        """After the client has left, nothing is read or sent."""
        call = self.open()
        ranges = self.member.applier.executor.counts.ranges
        call.leave()
        self.assertIsNone(call.on_writable)
        self.assertEqual((len(call.sent), self.member.applier.executor.counts.ranges), (1, ranges))

    def test_a_slow_client(self) -> None:
        """A stream reads from memory at first. Later it keeps no replaced values there, and reads from the database."""
        backend, queries = self.member.member.state.database.backend, []
        rows = backend.rows
        self.patch(backend, "rows", lambda revisions: queries.append(revisions) or rows(revisions))
        call = self.open()
        self.put(b"k99", b"new")
        self.read(call)
        self.assertEqual(queries, [])
        self.member.clock.advance(VIEW_S)
        self.check_whole(call)
        self.assertNotEqual(queries, [])

    def test_many_streams(self) -> None:
        """Only the newest streams keep their revision in memory."""
        backend, queries = self.member.member.state.database.backend, []
        rows = backend.rows
        self.patch(backend, "rows", lambda revisions: queries.append(revisions) or rows(revisions))
        views = self.member.member.requests.read_memory.views
        oldest = self.open()
        self.patch(rangestream, "VIEWS_BYTES", 2 * views.total_bytes)
        others = [self.open() for _ in range(3)]
        self.assertEqual(views.counted_bytes, rangestream.VIEWS_BYTES)
        self.put(b"k99", b"new")
        for call in others:
            self.check_whole(call)
        self.assertEqual(queries, [])
        self.check_whole(oldest)
        self.assertNotEqual(queries, [])
        self.assertEqual(views.total_bytes, 0)

    def test_consistency(self) -> None:
        """A linearizable stream waits until the state is up to date, and fails if that is not known in time."""
        self.member.peers.silent = True
        self.assertEqual(len(self.open(serializable=True).sent), 1)
        call = self.open()
        self.assertEqual(call.sent, [])
        self.member.confirm()
        self.assertEqual(len(call.sent), 1)
        self.member.peers.silent = True
        call = self.open()
        self.member.clock.advance(self.member.member.requests.timeout_s)
        self.assertIsInstance(call.error, RequestTimeoutError)

    def test_permissions(self) -> None:
        """A user needs READ on the whole range, until the end of the stream."""
        self.member.add_user("ann", Permission(permType=Permission.READ, key=b"k", range_end=b"l"))
        self.member.enable_auth()
        for end, error in ((b"l", type(None)), (b"m", PermissionDeniedError)):
            call = self.member.call("RangeStream", pb.RangeRequest(key=b"k", range_end=end, limit=1), "ann")
            self.assertIsInstance(call.error, error)
        narrow = self.open("ann")
        self.member.add_user("bob")  # which is of no concern to ann
        self.read(narrow)
        self.member.answer("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="ann"), "root")
        self.assertEqual((len(narrow.sent), type(narrow.error)), (2, PermissionDeniedError))
