"""The certificate of a deleted user is worthless at once, also on a connection that is still open."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.reconcilers import peer_with
from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.security.pki import ensure_certificates, issue_user_certificate
from twistedkv.app.pki.cluster.records import described
from twistedkv.app.pki.files.directory import read_certificate
from twistedkv.errors import InvalidAuthManagementError, PermissionDeniedError, UserEmptyError, UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.certificates_pb2 import Issued, Record
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY, level_entry

READ = Permission(permType=Permission.READ, key=b"k")


class DeletedUserTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = member = ServingMember()
        self.addCleanup(member.stop)
        home = ensure_certificates(self.mktemp(), ()).ca.key.parent
        self.ann = read_certificate(issue_user_certificate(home, "ann"))
        self.registry = member.applier.registry
        issued = (described(self.ann), Issued(key="r", name="root"), Issued(key="n", name="nobody"))
        member.propose(range=level_entry(CERTIFICATE_REGISTRY).range)
        member.propose(range=self.registry.entry(Record(issued=each) for each in issued).range)
        member.add_user("ann", READ)
        member.enable_auth()

    def read(self) -> BaseException | None:
        call = RecordedCall(self.member.methods["Range"], pb.RangeRequest(key=b"k").SerializeToString())
        call.peer = peer_with(self.ann)
        call.run()
        self.member.turn()
        self.assertTrue(call.done)
        return call.error

    def delete(self, name: str, by: str = "root") -> BaseException | None:
        call = self.member.call("UserDelete", pb.AuthUserDeleteRequest(name=name), by)
        self.assertTrue(call.done)
        return call.error

    def test_certificate_does_not_identify_a_later_user(self) -> None:
        """The certificate of a deleted user does not identify the next user of the same name."""
        self.assertIsNone(self.read())
        self.assertIsNone(self.delete("ann"))
        self.member.answer("UserAdd", pb.AuthUserAddRequest(name="ann", password="pw"), "root")
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="ann"), "root")
        self.assertIsInstance(self.read(), UserEmptyError)

    def test_user_that_a_snapshot_replaces(self) -> None:
        """The member sees no deletion, and the later user may have the same password, or none."""
        member, request = self.member, pb.RangeRequest(key=b"k").SerializeToString()
        member.member.state.database.flush()
        later = load_state(member.backend, member.member.config)
        later.auth.apply(pb.AuthRoleAddRequest(name="other"))
        later.registry.revoked.add(described(self.ann).key)
        member.follow(2)  # so that the stream waits before it reads
        call = RecordedCall(member.methods["RangeStream"], request)
        call.peer = peer_with(self.ann)
        self.assertFalse(call.run().done)
        member.applier.restore(later)
        self.assertIsInstance(call.error, UserEmptyError)

    def test_refused(self) -> None:
        """A deletion that is refused revokes nothing."""
        self.assertIsInstance(self.delete("root"), InvalidAuthManagementError)
        self.assertIsInstance(self.delete("nobody"), UserNotFoundError)
        self.assertIsInstance(self.delete("ann", by="ann"), PermissionDeniedError)
        self.assertEqual(self.registry.revoked, set())
