"""The audit trail."""

import json
from base64 import b64encode
from random import Random
from typing import Any

from google.protobuf.message import Message
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.messages import filled
from tests.support.selection import slow
from twistedkv.api.audit import AuditRecorder
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.config.redaction import TOKEN_PREFIX
from twistedkv.errors import Code, KVError, PermissionDeniedError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.certificates_pb2 import AdoptRequest, RevokeRequest
from twistedkv.pb.methods import KEYS, OPEN, Method, StreamingKind
from twistedkv.pb.v3election_pb2 import ProclaimRequest
from twistedkv.pb.v3lock_pb2 import LockRequest
from twistedkv.protocols.http import CompleteResponse, HeaderFields
from twistedkv.protocols.rpc import CallPeer, ServerMethod
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.state.auth.caller import NOBODY, Caller

_ANN = Caller("ann", 1)
_TXN = pb.TxnRequest(
    success=[
        pb.RequestOp(request_range=pb.RangeRequest(key=b"read")),
        pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"secret")),
        pb.RequestOp(request_txn=pb.TxnRequest(failure=[pb.RequestOp(request_put=pb.PutRequest(key=b"\xff"))])),
    ],
    failure=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b", range_end=b"c"))],
)


class AuditTests(SynchronousTestCase):
    """Calls by ann, who has a certificate."""

    def setUp(self) -> None:
        self.member = ServingMember(on_denied=lambda call, key, end: self.audit.denied(call, key, end))  # noqa: PLW0108
        self.addCleanup(self.member.stop)
        metrics = Metrics()
        metrics.count_calls_of([])
        self.lines: list[dict[str, Any]] = []
        self.has_room = True
        self.audit = AuditRecorder(metrics, self.member.applier, self.write, lambda: 0.0)

    def write(self, line: bytes) -> bool:
        if self.has_room:
            self.lines.append(json.loads(line))
        return self.has_room

    def test_dropped_lines(self) -> None:
        """The first line after a gap says how many lines are missing."""
        for self.has_room in (True, False, False, True, True):
            self.end("/etcdserverpb.KV/Put", pb.PutRequest(key=b"a"))
        self.assertEqual([line.get("dropped_before") for line in self.lines], [None, 2, None])

    def end(self, path: str, request: Message, code: Code = Code.OK, caller: Caller = _ANN) -> Any:
        """End a call. Returns what is recorded of it, without what is always the same; None if nothing is."""
        method = ServerMethod(Method(path, type(request), pb.PutResponse, access=KEYS), lambda call: None)
        call = RecordedCall(method, request.SerializeToString())
        call.peer, call.caller, call.began_s = CallPeer("192.0.2.7", 4711, "machine", True), caller, 0.0
        before = len(self.lines)
        self.audit.handled(call, int(code))
        if len(self.lines) == before:
            return None
        line = self.lines[-1]
        always = {
            "time": "1970-01-01T00:00:00.000+00:00",
            "certificate": "machine",
            "address": "192.0.2.7:4711",
            "revision": 1,
        }
        for name, value in always.items():
            self.assertEqual(line.pop(name), value)
        return line

    def test_changes(self) -> None:
        """Records of changes have the keys, but no values or passwords."""
        put = {"user": "ann", "method": "KV/Put", "result": "OK", "keys": ["k"]}
        self.assertEqual(self.end("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k", value=b"secret")), put)
        self.assertEqual(self.end("/etcdserverpb.KV/Txn", _TXN)["keys"], ["a", "\\xff", "b", "c"])
        line = self.end("/etcdserverpb.Auth/UserAdd", pb.AuthUserAddRequest(name="bob", password="secret"))
        self.assertEqual(line, {"user": "ann", "method": "Auth/UserAdd", "result": "OK", "subject": {"name": "bob"}})
        self.assertNotIn("secret", str(self.lines))

    def test_key_of_the_ca(self) -> None:
        """The CA's private key is not mistaken for a key of the store."""
        line = self.end("/twistedkv.Certificates/Adopt", AdoptRequest(private_key=b"secret"))
        self.assertEqual(line, {"user": "ann", "method": "Certificates/Adopt", "result": "OK"})

    def test_token_in_place_of_a_name_is_hidden(self) -> None:
        secret = "Ab3-" * 30
        line = self.end("/twistedkv.Certificates/Revoke", RevokeRequest(name=TOKEN_PREFIX + secret), Code.NOT_FOUND)
        self.assertNotIn(secret[:20], line["subject"]["name"])

    def test_reads(self) -> None:
        """Reads are only recorded if they are refused."""
        request = pb.RangeRequest(key=b"k")
        self.assertIsNone(self.end("/etcdserverpb.KV/RangeStream", request))
        read = "/etcdserverpb.KV/Range"
        for code in (Code.OK, Code.OUT_OF_RANGE, Code.INVALID_ARGUMENT):
            self.assertIsNone(self.end(read, request, code))
        self.assertEqual(self.end(read, request, Code.PERMISSION_DENIED)["result"], "PERMISSION_DENIED")
        self.assertIsNone(self.end(read, request, Code.INVALID_ARGUMENT, NOBODY))
        self.member.enable_auth()
        self.assertEqual(self.end(read, request, Code.INVALID_ARGUMENT, NOBODY)["user"], "")

    def test_watches(self) -> None:
        """A watch that is refused or ended is recorded with its range, because its call goes on."""
        self.member.enable_auth()
        call = self.member.call("Watch", user="ann")
        assert call.on_message is not None
        create = pb.WatchCreateRequest(key=b"a", range_end=b"b")
        call.on_message(pb.WatchRequest(create_request=create).SerializeToString())
        (line,) = self.lines
        self.assertEqual(
            (line["method"], line["result"], line["keys"]), ("Watch/Watch", "PERMISSION_DENIED", ["a", "b"])
        )

    def test_v2(self) -> None:
        """Changes and refusals of the v2 API are recorded without their values and passwords."""
        ann = (("authorization", "Basic " + b64encode(b"ann:secret").decode()),)
        for method, status in (("GET", 200), ("PUT", 201), ("GET", 401)):
            request = V2Request(method, "/v2/keys/a", "", ann, b"value=secret", CallPeer("192.0.2.7", 4711, None, True))
            self.audit.answered_v2(
                request, "ann", CompleteResponse(status, HeaderFields([(b"X-Etcd-Index", b"7")]), b"")
            )
        put, refused = self.lines
        self.assertEqual(
            (put["user"], put["method"], put["result"], put["keys"]), ("ann", "v2/PUT", "201", ["/v2/keys/a"])
        )
        self.assertEqual((put["revision"], refused["result"]), (7, "401"))
        self.assertNotIn("secret", str(self.lines))

    def test_v2_path_that_is_not_utf8(self) -> None:
        request = V2Request("PUT", "/v2/keys/\udcff", "", (), b"", CallPeer("192.0.2.7", 4711, None, True))
        self.audit.answered_v2(request, "", CompleteResponse(201, HeaderFields([]), b""))
        self.assertEqual(self.lines[0]["keys"], ["/v2/keys/\\xff"])

    def test_locks_and_elections_are_recorded_with_their_names(self) -> None:
        lock = self.end("/v3lockpb.Lock/Lock", LockRequest(name=b"job\xff"))
        self.assertEqual(lock["subject"], {"name": "job\\xff"})
        proclaim = ProclaimRequest(leader={"key": b"job/1"}, value=b"secret")
        self.assertEqual(self.end("/v3electionpb.Election/Proclaim", proclaim)["keys"], ["job/1"])

    def test_health_checks(self) -> None:
        """Health checks are never recorded."""
        self.assertIsNone(self.end("/grpc.health.v1.Health/Check", pb.StatusRequest()))


_SECRET = "a-secret"
_SECRET_FIELDS = ("value", "message", "password", "hashedPassword", "private_key")
_READS = {
    *("Range", "RangeStream", "Watch", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status"),
    *("Hash", "HashKV", "Leader", "Observe", "AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList", "List"),
    *("Times", "Authors", "Changes", "Inspect", "Quotas/List"),
}


def _hide_secrets_in(message: Message) -> None:
    for field in message.DESCRIPTOR.fields:
        if field.name in _SECRET_FIELDS:
            setattr(message, field.name, _SECRET if field.type == field.TYPE_STRING else _SECRET.encode())
    for field, value in message.ListFields():
        if field.message_type is not None:
            for part in value if field.is_repeated else [value]:
                _hide_secrets_in(part)


class EveryMethodTests(SynchronousTestCase):
    """Random requests to every method of a member with authentication."""

    def start(self) -> ServingMember:
        member = ServingMember(on_denied=lambda call, key, end: self.audit.denied(call, key, end))  # noqa: PLW0108
        member.add_user("ann")
        member.enable_auth()
        member.member.metrics.count_calls_of([])
        self.lines: list[bytes] = []
        self.audit = AuditRecorder(member.member.metrics, member.applier, self.write, lambda: 0.0)
        return member

    def write(self, line: bytes) -> bool:
        self.lines.append(line)
        return True

    def check(self, member: ServingMember, name: str, user: str, dice: Random) -> str:
        """Make a call, and check its line. Returns the result in that line; empty if there is none."""
        method = member.methods[name]
        request = filled(method.request(), dice)
        _hide_secrets_in(request)
        call = member.call(name, request, user)
        if method.kind is StreamingKind.BIDI and not call.done:
            call.on_message(request.SerializeToString())
            member.turn()
        self.lines.clear()  # those of single watches are tested above
        error = call.error
        if not call.done and call.on_cancel is not None:
            call.leave()
        call.began_s = 0.0
        self.audit.handled(call, error.code if isinstance(error, KVError) else Code.OK)

        is_denied = str(error) in (PermissionDeniedError.text, UserEmptyError.text)
        case = f"{name} by {user!r}: {request}: {error!r}"
        self.assertEqual(len(self.lines), int(is_denied or name not in _READS), case)
        if not self.lines:
            return ""
        self.assertNotIn(_SECRET.encode(), self.lines[0], case)
        line = json.loads(self.lines[0])
        if str(error) == PermissionDeniedError.text:
            self.assertEqual(line["result"], "PERMISSION_DENIED", case)
        if method.access is not OPEN and member.access.enabled:
            self.assertEqual(line["user"], user, case)
        return line["result"]

    @slow
    def test_each_change_and_each_denied_call_has_one_line_without_secrets(self) -> None:
        dice, results, users = Random(0), {}, [""] * 5 + ["ann"] * 20 + ["root"] * 5
        member = self.start()
        member.stop()
        for name in member.methods:
            member = self.start()  # a call by root may change anything
            try:
                results[name] = {self.check(member, name, user, dice) for user in users}
            finally:
                member.stop()
        for name in ("Put", "UserAdd", "Lock", "Campaign", "Leader", "Observe"):
            self.assertIn("PERMISSION_DENIED", results[name], name)
        for name in ("Put", "UserAdd", "Lock", "Campaign"):
            self.assertIn("OK", results[name], name)
