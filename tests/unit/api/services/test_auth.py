"""The Auth service: what it hashes, proposes and refuses. tests/compat compares it with etcd."""

import base64

from google.protobuf.message import Message
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import UserAddOptions


class AuthServiceTests(SynchronousTestCase):
    """A member with its users, whose passwords are hashed at once or when the test says so."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.threads, self.store = self.member.threads, self.member.applier.auth

    def refusal(self, name: str, request: Message, user: str = "root") -> str:
        """Make a call, and return its error's text; empty if it succeeds."""
        call = self.member.call(name, request, user)
        self.assertTrue(call.done)
        return "" if call.error is None else str(call.error)

    def enable(self) -> None:
        """Enable authentication, with root and another user."""
        for name in ("root", "ann"):
            self.assertEqual(self.refusal("UserAdd", pb.AuthUserAddRequest(name=name, password="pw")), "")
        self.assertEqual(self.refusal("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")), "")
        self.assertEqual(self.refusal("AuthEnable", pb.AuthEnableRequest()), "")

    def log_in(self, name: str, password: str = "pw") -> str:
        """Log in, and return the token."""
        call = self.member.call("Authenticate", pb.AuthenticateRequest(name=name, password=password))
        self.assertIsNone(call.error)
        return pb.AuthenticateResponse.FromString(call.sent[0]).token

    def test_passwords_are_not_stored(self) -> None:
        """The log gets a hash. A user may have no password at all."""
        for name, password in (("ann", "very secret"), ("bob", " ")):
            self.assertEqual(self.refusal("UserAdd", pb.AuthUserAddRequest(name=name, password=password)), "")
            user = self.store.find(name)
            assert user is not None
            self.assertRegex(user.password.decode(), r"\A\$2a\$04\$")
        options = UserAddOptions(no_password=True)
        self.assertEqual(self.refusal("UserAdd", pb.AuthUserAddRequest(name="cat", options=options)), "")
        user = self.store.find("cat")
        assert user is not None
        self.assertEqual(user.password, b"")

    def test_refused_passwords(self) -> None:
        """An empty password is refused, and so is a new one for a user who has none. Nothing changes."""
        self.enable()
        self.refusal("UserAdd", pb.AuthUserAddRequest(name="cat", options=UserAddOptions(no_password=True)))
        revision = self.store.revision
        for name, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="bob")),
            ("UserAdd", pb.AuthUserAddRequest(name="bob", hashedPassword="eA==")),
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann")),
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="cat", password="pw")),
        ):
            self.assertNotEqual(self.refusal(name, request), "", request)
        self.assertEqual(self.store.revision, revision)

    def test_only_root_learns_who_has_no_password(self) -> None:
        self.enable()
        self.refusal("UserAdd", pb.AuthUserAddRequest(name="cat", options=UserAddOptions(no_password=True)))
        change = pb.AuthUserChangePasswordRequest(name="cat", password="pw")
        self.assertEqual(self.refusal("UserChangePassword", change, "ann"), "etcdserver: permission denied")

    def test_a_client_cannot_choose_the_hash(self) -> None:
        """The field for the hash is only for the log."""
        hashed = base64.b64encode(b"$2a$04$" + b"x" * 53).decode()
        request = pb.AuthUserAddRequest(name="ann", password="pw", hashedPassword=hashed)
        self.assertEqual(self.refusal("UserAdd", request), "")
        user = self.store.find("ann")
        assert user is not None
        self.assertNotIn(b"xxx", user.password)

    def test_logging_in(self) -> None:
        """A token consists of random letters and the index of the login's log entry."""
        self.assertEqual(
            self.refusal("Authenticate", pb.AuthenticateRequest(name="root", password="pw")),
            "etcdserver: authentication is not enabled",  # clients compare this text, and continue without a token
        )
        self.enable()
        self.assertRegex(self.log_in("ann"), r"\A[A-Za-z]{16}\.[0-9]+\Z")
        for name, password in (("ann", "wrong"), ("dan", "pw"), ("", "")):
            self.assertEqual(
                self.refusal("Authenticate", pb.AuthenticateRequest(name=name, password=password)),
                "etcdserver: authentication failed, invalid user ID or password",
            )

    def test_the_password_changes_during_a_login(self) -> None:
        """The old password was right, but is checked again, because the log has the change first."""
        self.enable()
        self.threads.held = []
        changed = self.member.call(
            "UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann", password="new"), "root"
        )
        login = self.member.call("Authenticate", pb.AuthenticateRequest(name="ann", password="pw"))
        self.threads.release()
        self.member.turn()
        self.threads.release()
        self.threads.held = None
        self.assertIsNone(changed.error)
        self.assertEqual(str(login.error), "etcdserver: authentication failed, invalid user ID or password")
        self.log_in("ann", "new")

    def test_questions(self) -> None:
        """Users may ask about themselves and their roles, and root about everybody."""
        self.enable()
        self.assertEqual(self.refusal("UserGet", pb.AuthUserGetRequest(name="ann"), "ann"), "")
        self.assertEqual(
            self.refusal("UserGet", pb.AuthUserGetRequest(name="root"), "ann"), "etcdserver: permission denied"
        )
        self.assertEqual(self.refusal("UserGet", pb.AuthUserGetRequest(name="ann")), "")
        answer = pb.AuthUserListResponse.FromString(
            self.member.call("UserList", pb.AuthUserListRequest(), "root").sent[0]
        )
        self.assertEqual(list(answer.users), ["ann", "root"])

    def test_the_client_goes_away(self) -> None:
        """A password that is still being checked is not used."""
        self.enable()
        self.threads.held = []
        call = self.member.call("Authenticate", pb.AuthenticateRequest(name="ann", password="pw"))
        call.leave()
        self.threads.release()
        self.member.turn()
        self.assertEqual(call.sent, [])
