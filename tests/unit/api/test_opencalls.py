"""Calls that are open while their user loses a right."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.opencalls import OpenCalls
from twistedkv.errors import InvalidAuthTokenError, OldAuthRevisionError, PermissionDeniedError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb import v3election_pb2 as election
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import Method, RequiredAccess, StreamingKind
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.server.auth.tokens import SignedTokens
from twistedkv.server.snapshot.load import load_state

PREFIX = {"key": b"e/", "range_end": b"e0"}
OBSERVE = election.LeaderRequest(name=b"e")
NEW_PASSWORD = pb.AuthUserChangePasswordRequest(name="ann", password="other")
REVOCATIONS = (
    ("UserDelete", pb.AuthUserDeleteRequest(name="ann")),
    ("UserChangePassword", NEW_PASSWORD),
    ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="ann")),
    ("RoleDelete", pb.AuthRoleDeleteRequest(role="ann")),
    ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="ann", **PREFIX)),
)


class OpenCallsTests(SynchronousTestCase):
    """The user ann may read the keys of an election, and has logged in."""

    def start(self, *, with_auth: bool = True) -> None:
        self.member = member = ServingMember()
        self.addCleanup(member.stop)
        member.add_user("ann", Permission(permType=Permission.READ, **PREFIX))
        self.put(b"old")
        self.token = ""
        if with_auth:
            member.enable_auth()
            self.token = member.answer("Authenticate", pb.AuthenticateRequest(name="ann", password="pw")).token

    def put(self, value: bytes) -> None:
        self.member.answer("Put", pb.PutRequest(key=b"e/1", value=value), "root")

    def call(self, name: str, request: object = None) -> RecordedCall:
        message = b"" if request is None else request.SerializeToString()
        call = RecordedCall(self.member.methods[name], message, {"token": self.token}).run()
        self.member.turn()
        return call

    def watch(self, **fields: int) -> RecordedCall:
        call = self.call("Watch")
        call.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(**PREFIX, **fields)).SerializeToString())
        return call

    def check_streams(self, revoke: Callable[[], object]) -> None:
        """Streams get what is written before ``revoke``, and nothing afterwards, also those that are behind."""
        current = [self.watch(), self.call("Observe", OBSERVE)]
        stalled = [self.watch(), self.call("Observe", OBSERVE)]
        for call in stalled:
            call.room = False
        self.put(b"allowed")
        worker = self.member.station.slow_database()
        catching_up = self.watch(start_revision=1)
        revoke()
        self.put(b"secret")
        worker.release()
        for call in stalled:
            if not call.done:
                call.read()
        self.member.clock.pump([0.1] * 3)
        for call in current:
            self.assertIn(b"allowed", b"".join(call.sent))
        for call in [*current, *stalled, catching_up]:
            self.assertNotIn(b"secret", b"".join(call.sent))
            self.assertTrue(call.done or pb.WatchResponse.FromString(call.sent[-1]).canceled)

    def test_streams_and_a_revocation(self) -> None:
        for name, request in REVOCATIONS:
            self.start()
            self.check_streams(lambda name=name, request=request: self.member.answer(name, request, "root"))

    def test_streams_and_authentication_that_is_enabled(self) -> None:
        self.start(with_auth=False)
        self.check_streams(self.member.enable_auth)

    def test_a_change_of_another_user(self) -> None:
        self.start()
        call = self.call("Observe", OBSERVE)
        self.member.add_user("bob")
        self.put(b"new")
        self.assertIn(b"new", call.sent[-1])

    def test_a_change_of_another_user_after_the_token_has_expired(self) -> None:
        """A backup may take longer than its token lives. It still ends when its own password is changed."""
        self.start()
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="root"), "root")
        worker = self.member.station.slow_database()
        self.addCleanup(worker.release)
        call = self.call("Snapshot")
        self.member.tokens.clear()
        self.member.add_user("bob")
        self.assertFalse(call.done)
        self.member.answer("UserChangePassword", NEW_PASSWORD, "root")
        self.assertIsInstance(call.error, InvalidAuthTokenError)

    def test_a_signed_token(self) -> None:
        """A change of another user ends only the streams whose tokens were out of date before."""
        self.start()
        self.patch(self.member.access, "tokens", SignedTokens(lambda: 1e10, "HS256", bytes(32), bytes(32), 60))
        self.member.follow(2)  # so that the streams wait before they read
        auth, calls = self.member.applier.auth, []
        earlier = self.member.access.tokens.issue("ann", "", self.member.applier)
        auth.apply(pb.AuthRoleAddRequest(name="first"))
        for token in (earlier, self.member.access.tokens.issue("ann", "", self.member.applier)):
            self.token = token
            calls.append(self.call("RangeStream", pb.RangeRequest(**PREFIX)))
        auth.apply(pb.AuthRoleAddRequest(name="other"))
        self.assertEqual([type(call.error) for call in calls], [OldAuthRevisionError, type(None)])

    def test_a_change_that_takes_effect_is_not_refused(self) -> None:
        """A running change takes effect even if its user is deleted, so its client is not told that it was refused."""
        self.start()
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="root"), "root")
        worker = self.member.station.slow_database()
        call = self.call("Defragment")
        self.member.answer("UserDelete", pb.AuthUserDeleteRequest(name="ann"), "root")
        worker.release()
        self.member.clock.pump([0.1] * 3)
        self.assertEqual((call.done, call.error), (True, None))

    def test_an_old_token_while_a_watch_is_open(self) -> None:
        """Checking the watch must not put the token back into the cache of callers."""
        self.start()
        self.watch()
        self.member.answer("UserChangePassword", NEW_PASSWORD, "root")
        self.assertIsInstance(self.call("Range", pb.RangeRequest(key=b"e/1")).error, InvalidAuthTokenError)

    def test_a_password_that_a_snapshot_changes(self) -> None:
        """A member that skips the entry with the change ends the user's logins, too."""
        self.start()
        call = self.call("Observe", OBSERVE)
        self.member.member.state.database.flush()
        later = load_state(self.member.backend, self.member.member.config).auth
        later.apply(pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="b3RoZXI="))
        self.member.applier.auth.restore(later)
        self.assertIsInstance(call.error, InvalidAuthTokenError)

    def test_calls_that_wait_for_the_database(self) -> None:
        """Snapshots and hashes would show the state at the end of their wait."""
        for with_auth, error in ((True, PermissionDeniedError), (False, UserEmptyError)):
            self.start(with_auth=with_auth)
            self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="root"), "root")
            worker = self.member.station.slow_database()
            calls = [self.call(name) for name in ("Snapshot", "Hash", "HashKV")]
            if with_auth:
                self.member.answer("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="root"), "root")
            else:
                self.member.enable_auth()
            worker.release()
            self.member.turn()
            self.assertEqual([(call.sent, type(call.error)) for call in calls], [([], error)] * 3)

    def test_streams_that_name_no_keys_end_at_any_change(self) -> None:
        """The streams of a service that names no keys end at any change of rights, rather than continue unchecked."""
        self.start()
        open_calls = OpenCalls(self.member.access, self.fail)
        declared = Method(
            "/s/M", pb.RangeRequest, pb.RangeResponse, access=RequiredAccess.KEYS, kind=StreamingKind.SERVER_STREAM
        )
        method = ServerMethod(declared, lambda call: None)
        method.handler = open_calls.track(method, method.service)
        call = RecordedCall(method, metadata={"token": self.token}).run()
        open_calls.check_all()
        self.assertIsInstance(call.error, OldAuthRevisionError)
