"""Calls that a learner or a member without a leader refuses, directly and over gRPC and JSON."""

import gc
import json
from collections.abc import Callable

from google.protobuf.message import DecodeError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.grpcpeers import LATER, WATCH, H2Client, ToyService
from tests.support.protocols.httpfakes import Wire, parse, request
from twistedkv.api.access import AccessControl
from twistedkv.api.interceptor import Interceptor
from twistedkv.errors import Code, KVError, NoLeaderError, NotForLearnerError, error_of
from twistedkv.pb.methods import OPEN, Method, StreamingKind
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from twistedkv.protocols.rpc import Call, CallHeaders, MethodTable, ServerMethod
from twistedkv.server.auth.tokens import SimpleTokens
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.members import Membership
from twistedkv.state.lease import Lessor
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

ELECTION_S = 1.0
REQUIRE = {"hasleader": "true"}
NO_LEADER = "etcdserver: no leader"

METHODS = {
    "/etcdserverpb.KV/Range": StreamingKind.UNARY,
    "/etcdserverpb.KV/Put": StreamingKind.UNARY,
    "/etcdserverpb.Cluster/MemberList": StreamingKind.UNARY,
    "/etcdserverpb.Maintenance/Status": StreamingKind.UNARY,
    "/etcdserverpb.Maintenance/Snapshot": StreamingKind.SERVER_STREAM,
    "/etcdserverpb.Watch/Watch": StreamingKind.BIDI,
    "/etcdserverpb.Lease/LeaseKeepAlive": StreamingKind.BIDI,
    "/v3electionpb.Election/Observe": StreamingKind.SERVER_STREAM,
}
SERIALIZABLE = RangeRequest(key=b"k", serializable=True).SerializeToString()
LINEARIZABLE = RangeRequest(key=b"k").SerializeToString()


class Member:
    """A member whose role and leader the test sets."""

    def __init__(self) -> None:
        self.leader = 5
        self.is_stuck = False
        self.is_plain_learner = False
        self.leader_changes: list[Callable[[], None]] = []
        self.applier = Applier(Store(KeyIndex(0)), Lessor(2), Alarms(), Membership())
        self.events = self

    def observe_leader(self, observer: Callable[[], None]) -> Callable[[], None]:
        self.leader_changes.append(observer)
        return lambda: self.leader_changes.remove(observer)

    @property
    def can_renew_leases(self) -> bool:
        return self.leader != 0

    @property
    def has_usable_leader(self) -> bool:
        """Its log is always available."""
        return self.leader != 0 and not self.is_stuck

    def lead_by(self, leader: int) -> None:
        """Change the leader; 0 means that there is none."""
        self.leader = leader
        for tell in list(self.leader_changes):
            tell()


class InterceptorCase(SynchronousTestCase):
    """Methods that keep their calls, behind an interceptor."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.member = Member()
        self.handled: list[Call] = []
        self.cancelled: list[Call] = []
        self.failures: list[tuple[BaseException, str]] = []
        self.table = self.methods()
        self.interceptor = self.before(self.table)

    def methods(self) -> MethodTable:
        """The methods of :data:`METHODS`, without an interceptor."""
        return MethodTable(
            ServerMethod(Method(path, RangeRequest, RangeResponse, access=OPEN, kind=kind), self.handle)
            for path, kind in METHODS.items()
        )

    def before(self, table: MethodTable) -> Interceptor:
        """An interceptor of the calls to these methods."""
        access = AccessControl(
            applier=self.member.applier,
            when_applied=lambda *_: self.fail("nobody has a token"),
            tokens=SimpleTokens(self.clock.seconds),
            by_certificate=False,
            call_later=self.clock.callLater,
        )
        interceptor = Interceptor(
            table,
            self.member,
            access,
            self.clock.callLater,
            ELECTION_S,
            lambda error, path: self.failures.append((error, path)),
        )
        interceptor.start()
        return interceptor

    def handle(self, call: Call) -> None:
        self.handled.append(call)
        call.on_cancel = lambda: self.cancelled.append(call)

    def call(self, name: str, message: bytes = b"", metadata: dict[str, str] | None = None) -> RecordedCall:
        """Call a method as a transport does."""
        path = next(path for path in METHODS if path.endswith(f"/{name}"))
        method = self.table.find(CallHeaders(path, metadata or {}, None))
        assert method is not None
        return RecordedCall(method, message, metadata).run()

    def outcome(self, name: str, message: bytes = b"", metadata: dict[str, str] | None = None) -> type[KVError] | None:
        """The error of a call; None if it was handled."""
        before = len(self.handled)
        error = self.call(name, message, metadata).error
        self.assertEqual(len(self.handled) - before, error is None)
        assert error is None or isinstance(error, KVError)
        return None if error is None else type(error_of(error.code, error.text))


class LearnerTests(InterceptorCase):
    """Calls to a learner."""

    def test_methods_for_learners(self) -> None:
        """A learner only answers Status, Snapshot and serializable Range requests; etcd semantics §10."""
        self.member.is_plain_learner = True
        self.interceptor.update()
        answered = {("Range", SERIALIZABLE), ("Status", b""), ("Snapshot", b"")}
        for path in METHODS:
            name = path.rpartition("/")[2]
            for message in (b"", SERIALIZABLE, LINEARIZABLE) if name == "Range" else (b"",):
                expected = None if (name, message) in answered else NotForLearnerError
                self.assertEqual(self.outcome(name, message), expected, name)
                self.assertEqual(self.outcome(name, message, REQUIRE), expected, name)

    def test_clients_of_earlier_releases(self) -> None:
        """Clients of etcd 3.5 get the code after which they try another server, and those of 3.7 the present one."""
        self.member.is_plain_learner = True
        self.interceptor.update()
        for version, code in (("3.5", Code.UNAVAILABLE), ("3.7", Code.FAILED_PRECONDITION)):
            error = self.call("Put", b"", {"client-api-version": version}).error
            assert isinstance(error, KVError)
            self.assertEqual((error.code, error.text), (code, NotForLearnerError.text))

    def test_malformed_range(self) -> None:
        """A malformed Range request raises the same error as in the service."""
        self.member.is_plain_learner = True
        self.interceptor.update()
        with self.assertRaises(DecodeError):
            self.call("Range", b"\xff")

    def test_voter_has_no_checks(self) -> None:
        """Calls to a voter go straight to the services, so the interceptor costs nothing."""
        for method in self.table.by_path.values():
            self.assertEqual(method.handler, self.handle)

    def test_promotion(self) -> None:
        """After its promotion a member answers all calls, without further checks."""
        self.member.is_plain_learner = True
        self.interceptor.update()
        self.assertEqual(self.outcome("Put"), NotForLearnerError)
        self.member.is_plain_learner = False
        self.assertIsNone(self.outcome("Put"))
        self.test_voter_has_no_checks()

    def test_member_starts_as_learner(self) -> None:
        """A member that is a learner at its start refuses the first call."""
        self.member.is_plain_learner = True
        self.table = self.methods()
        self.before(self.table)
        self.assertEqual(self.outcome("Put"), NotForLearnerError)


class LeaderTests(InterceptorCase):
    """Calls whose metadata requires a leader."""

    def tearDown(self) -> None:
        self.interceptor.stop()
        self.interceptor.stop()  # a second time is no error
        self.assertEqual((self.clock.getDelayedCalls(), self.member.leader_changes), ([], []))

    def test_a_stuck_follower_ends_its_watches(self) -> None:
        """The watches of a stuck follower end, because they would miss changes.

        Keepalives continue until the leader is lost.
        """
        watch, keepalive = (self.call(name, metadata=REQUIRE) for name in ("Watch", "LeaseKeepAlive"))
        self.member.is_stuck = True
        self.member.lead_by(5)
        self.assertEqual(self.outcome("Watch", metadata=REQUIRE), NoLeaderError)
        self.assertIsNone(self.outcome("LeaseKeepAlive", metadata=REQUIRE))
        self.clock.advance(3 * ELECTION_S)
        self.assertEqual((type(watch.error), keepalive.done), (NoLeaderError, False))
        self.member.lead_by(0)
        self.clock.advance(3 * ELECTION_S)
        self.assertIsInstance(keepalive.error, NoLeaderError)

    def test_refused_without_a_leader(self) -> None:
        """All methods refuse these calls at once, but not calls without this header or with another value."""
        for leader, refusal in ((5, None), (0, NoLeaderError)):
            self.member.lead_by(leader)
            for path in METHODS:
                name = path.rpartition("/")[2]
                self.assertEqual(self.outcome(name, b"", REQUIRE), refusal, name)
                for metadata in ({}, {"hasleader": "TRUE"}, {"hasleader": ""}, {"requireleader": "true"}):
                    self.assertIsNone(self.outcome(name, b"", metadata), name)

    def test_a_learner_without_a_leader(self) -> None:
        """The learner's error has priority."""
        self.member.is_plain_learner = True
        self.member.lead_by(0)
        self.assertEqual(self.outcome("Put", b"", REQUIRE), NotForLearnerError)
        self.assertEqual(self.outcome("Range", LINEARIZABLE, REQUIRE), NotForLearnerError)
        self.assertEqual(self.outcome("Range", SERIALIZABLE, REQUIRE), NoLeaderError)
        self.assertEqual(self.outcome("Status", b"", REQUIRE), NoLeaderError)

    def test_streams_end_after_a_timeout(self) -> None:
        """Three election timeouts without a leader end the streams that require one, and no other calls."""
        watch, observe = self.call("Watch", b"", REQUIRE), self.call("Observe", b"", REQUIRE)
        unary, plain = self.call("Put", b"", REQUIRE), self.call("Watch")
        over = self.call("Watch", b"", REQUIRE)
        over.finish()
        self.member.lead_by(0)
        self.clock.advance(2.9 * ELECTION_S)
        self.member.lead_by(0)  # an election failed
        self.assertFalse(watch.done)
        self.clock.advance(0.2 * ELECTION_S)
        for stream in (watch, observe):
            self.assertIsInstance(stream.error, NoLeaderError)
        self.assertCountEqual(self.cancelled, [watch, observe])
        self.assertEqual((unary.done, plain.done, over.error), (False, False, None))

    def test_new_leader_stops_the_timeout(self) -> None:
        """Each loss of the leader starts the timeout again."""
        watch = self.call("Watch", b"", REQUIRE)
        for _ in range(3):
            self.member.lead_by(0)
            self.clock.advance(2.9 * ELECTION_S)
            self.member.lead_by(7)
        self.assertFalse(watch.done)
        self.member.lead_by(0)
        self.clock.advance(3 * ELECTION_S)
        self.assertTrue(watch.done)
        self.member.lead_by(7)
        again = self.call("Watch", b"", REQUIRE)
        self.clock.advance(10 * ELECTION_S)
        self.assertFalse(again.done)

    def test_failing_handler(self) -> None:
        """If a handler fails when its stream is ended, the error is logged and the other streams end, too."""
        watches = [self.call("Watch", b"", REQUIRE) for _ in range(3)]

        def broken() -> None:
            raise LookupError("broken")

        watches[1].on_cancel = broken
        self.member.lead_by(0)
        self.clock.advance(3 * ELECTION_S)
        self.assertTrue(all(watch.done for watch in watches))
        ((error, path),) = self.failures
        self.assertIsInstance(error, LookupError)
        self.assertEqual(path, "/etcdserverpb.Watch/Watch")

    def test_finished_streams_are_freed(self) -> None:
        """The interceptor does not keep finished calls in memory."""
        self.call("Watch", b"", REQUIRE)
        self.handled.clear()
        gc.collect()  # a call and its own callback refer to each other
        self.member.lead_by(0)
        self.clock.advance(3 * ELECTION_S)
        self.assertEqual(self.cancelled, [])


class TransportTests(InterceptorCase):
    """Refusals over both transports."""

    def test_grpc(self) -> None:
        """Over gRPC, the ``hasleader`` header of a request requires a leader."""
        original = ToyService.table

        def table(service: ToyService) -> MethodTable:
            methods = original(service)
            self.before(methods)
            return methods

        self.patch(ToyService, "table", table)
        client = H2Client()
        open_stream = client.open(WATCH, hasleader="true")
        plain_stream = client.open(WATCH)
        waiting = client.send(LATER, b"", hasleader="true")
        client.pump()
        self.member.lead_by(0)
        refused = client.request(LATER, b"", hasleader="true")
        self.assertEqual(refused.status, (14, NO_LEADER))
        self.assertEqual(client.request(WATCH, hasleader="true").status, (14, NO_LEADER))
        for timeout in ("3S", "4S"):  # their parsed headers are shared
            self.assertEqual(client.request(LATER, b"", hasleader="true", grpc_timeout=timeout).status, (14, NO_LEADER))
        self.clock.advance(3 * ELECTION_S)
        client.pump()
        self.assertEqual(client.answers[open_stream].status, (14, NO_LEADER))
        self.assertEqual(len(client.service.cancelled), 1)
        for left in (plain_stream, waiting):
            self.assertNotIn(left, client.answers)
        self.member.lead_by(5)
        again = client.open(WATCH, hasleader="true")
        client.pump()
        self.assertNotIn(again, client.answers)

    def test_json(self) -> None:
        """The gateway passes the header on, and returns the error as JSON."""
        wire = Wire()
        self.before(wire.member.methods)
        header = "Grpc-Metadata-HasLeader: true"
        status, _, _ = parse(wire.send(request("/v3/kv/put", b'{"key":"YQ=="}', "POST", header)))
        self.assertEqual(status, 200)
        self.assertEqual(wire.send(request("/v3/watch", b"{}", "POST", header)), b"")
        self.member.lead_by(0)
        self.clock.advance(3 * ELECTION_S)
        status, _, body = parse(wire.taken())
        self.assertEqual((status, json.loads(body)["error"]["message"]), (503, NO_LEADER))
        self.assertEqual(len(wire.member.cancelled), 1)
        status, _, body = parse(wire.send(request("/v3/kv/put", b'{"key":"YQ=="}', "POST", header)))
        self.assertEqual((status, json.loads(body)["code"], json.loads(body)["message"]), (503, 14, NO_LEADER))
        self.assertEqual(parse(wire.send(request("/v3/kv/put", b'{"key":"YQ=="}')))[0], 200)

    def test_json_of_a_learner(self) -> None:
        """A learner refuses the same calls over JSON."""
        wire = Wire()
        self.member.is_plain_learner = True
        self.before(wire.member.methods)
        status, _, body = parse(wire.send(request("/v3/kv/put", b'{"key":"YQ=="}')))
        self.assertEqual((status, json.loads(body)["message"]), (400, "etcdserver: rpc not supported for learner"))
