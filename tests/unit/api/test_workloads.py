"""The calls of workloads, and what happens to those in progress when authentication is disabled."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.security.platforms import WEB
from twistedkv.errors import Code
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.v3lock_pb2 import LockRequest

CERTIFICATES = {"Invite", "Redeem", "Renew", "Revoke", "Rotate", "Adopt"}


class CallTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = ServingMember(workload_ca_file="platform.crt")
        self.addCleanup(self.member.stop)

    def begin(self, method, request=None) -> RecordedCall:
        call = RecordedCall(method, b"" if request is None else request.SerializeToString())
        call.peer = call.peer._replace(common_name=None, workload=WEB)
        return call.run()

    def errors(self, methods) -> set[Code | None]:
        return {getattr(self.begin(method).error, "code", None) for method in methods}

    def test_without_authentication(self) -> None:
        self.member.add_user(WEB)
        self.assertEqual(self.errors(self.member.table.by_path.values()), {Code.PERMISSION_DENIED})

    def test_without_a_user(self) -> None:
        self.member.enable_auth()
        self.assertEqual(self.errors(self.member.table.by_path.values()), {Code.PERMISSION_DENIED})

    def test_with_the_root_role(self) -> None:
        """Not even that role opens the certificates, or another user's login."""
        self.member.add_user(WEB)
        self.member.enable_auth()
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user=WEB, role="root"), "root")
        methods = [self.member.methods[name] for name in (*CERTIFICATES, "Authenticate")]
        self.assertEqual(self.errors(methods), {Code.PERMISSION_DENIED})
        self.assertEqual(self.errors([self.member.methods["MemberList"]]), {None})

    def test_calls_in_progress(self) -> None:
        """A write that is not permitted has no effect, even if authentication is disabled just before it."""
        member = self.member
        member.add_user(WEB, Permission(permType=Permission.READWRITE, key=b"own"))
        member.enable_auth()
        member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60), "root")
        member.answer("Put", pb.PutRequest(key=b"other", lease=1), "root")
        revision, put = member.store.revision, pb.PutRequest(key=b"other")
        member.begin("AuthDisable", pb.AuthDisableRequest(), "root")
        calls = [
            self.begin(member.methods[name], request)
            for name, request in (
                ("Put", put),
                ("DeleteRange", pb.DeleteRangeRequest(key=b"other")),
                ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put)])),
                ("LeaseRevoke", pb.LeaseRevokeRequest(ID=1)),
                ("Lock", LockRequest(name=b"other", lease=1)),
            )
        ]
        member.turn()
        self.assertFalse(member.applier.auth.enabled)
        self.assertEqual(member.store.revision, revision)
        self.assertEqual([(call.done, call.sent) for call in calls], [(True, [])] * len(calls))
