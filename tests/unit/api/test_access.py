"""Identification of callers, and permissions for methods."""

import json
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.grpcpeers import Counts, H2Client
from tests.support.protocols.httpfakes import RecordingWriter
from twistedkv.api.access import REMEMBERED_S
from twistedkv.api.http.gateway import JSONGateway
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import User
from twistedkv.pb.methods import LEASE_KEEP_ALIVE, PUT, WATCH, Method, RequiredAccess
from twistedkv.pb.raft_internal_pb2 import InternalAuthenticateRequest
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.server.auth import earlycalls
from twistedkv.server.auth.tokens import SignedTokens
from twistedkv.server.builder import connect_tokens
from twistedkv.state.auth.caller import NOBODY

EMPTY = "etcdserver: user name is empty"
DENIED = "etcdserver: permission denied"
INVALID = "etcdserver: invalid auth token"


class AccessControlTests(SynchronousTestCase):
    """A member with the users root and ann."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.access = self.member.access
        self.member.add_user("ann")
        self.enable = self.member.enable_auth
        self.handled: list[Call] = []

    def log_in(self, name: str) -> str:
        answer = self.member.propose(authenticate=InternalAuthenticateRequest(name=name, simple_token="abc"))
        return pb.AuthenticateResponse.FromString(answer).token

    def begin(
        self, access: RequiredAccess, metadata: dict[str, str] | None = None, name: str | None = None
    ) -> RecordedCall:
        """Make a call, with a certificate if it has a name."""
        method = ServerMethod(Method("/s/M", pb.RangeRequest, pb.RangeResponse, access=access), self.handled.append)
        if self.access.enabled:
            MethodTable([method]).set_checks([self.access.check])
        call = RecordedCall(method, metadata=metadata)
        call.peer = CallPeer("192.0.2.7", 4711, name, True)
        return call.run()

    def call(self, access: RequiredAccess, metadata: dict[str, str] | None = None, name: str | None = None) -> str:
        """Make a call that is handled or refused at once. Returns the error's text; empty if it was handled."""
        call = self.begin(access, metadata, name)
        if call.error is None:
            self.assertIs(self.handled[-1], call)
        return "" if call.error is None else str(call.error)

    def test_while_authentication_is_disabled(self) -> None:
        """All clients may call all methods, and tokens are ignored."""
        for access in RequiredAccess:
            self.assertEqual(self.call(access, {"token": "x"}), "")
        self.assertIs(self.handled[0].caller, NOBODY)

    def test_levels(self) -> None:
        """Some methods are open, some need any user, and some need root."""
        self.enable()
        ann, root = ({"token": self.log_in(name)} for name in ("ann", "root"))
        for access in RequiredAccess:
            is_open, for_root = access is RequiredAccess.OPEN, access is RequiredAccess.ADMIN
            self.assertEqual(self.call(access), "" if is_open or access is RequiredAccess.OPTIONAL else EMPTY, access)
            self.assertEqual(self.call(access, ann), DENIED if for_root else "", access)
            self.assertEqual(self.call(access, root), "", access)
            self.assertEqual(self.call(access, {"token": "x.1"}), "" if is_open else INVALID, access)

    def test_headers_with_a_token(self) -> None:
        """Clients of the gateway send the token as HTTP's ``Authorization``, with or without the type Bearer."""
        self.enable()
        token = self.log_in("ann")
        for metadata in ({"token": token}, {"authorization": token}, {"authorization": f"Bearer {token}"}):
            self.assertEqual(self.call(RequiredAccess.KEYS, metadata), "")
            self.assertEqual(self.handled[-1].caller.user, "ann")

    def test_certificates(self) -> None:
        """Without a token the common name is the user. A token, even an invalid one, has priority."""
        self.enable()
        self.assertEqual(self.call(RequiredAccess.ADMIN, name="root"), "")
        self.assertEqual(self.handled[-1].caller.user, "root")
        self.assertEqual(self.call(RequiredAccess.ADMIN, {"token": self.log_in("ann")}, name="root"), DENIED)
        self.assertEqual(self.call(RequiredAccess.ADMIN, {"token": "x"}, name="root"), INVALID)

    def test_each_connection_has_its_own_user(self) -> None:
        """Certificates identify the user even if the client sends an ``Authorization`` header without a token."""
        self.enable()
        for metadata in ({}, {"authorization": "Bearer "}):
            for name in ("ann", "root", "ann"):
                self.assertEqual(self.call(RequiredAccess.KEYS, metadata, name), "")
                self.assertEqual(self.handled[-1].caller.user, name)

    def test_callers_are_cached_briefly(self) -> None:
        """Tokens are not verified for each call, but still expire, and a new password revokes them at once."""
        self.enable()
        token = {"token": self.log_in("ann")}
        verified: list[str] = []
        owner = self.member.tokens.owner
        self.patch(self.member.tokens, "owner", lambda text, state: verified.append(text) or owner(text, state))
        for _ in range(3):
            self.assertEqual(self.call(RequiredAccess.KEYS, token), "")
        self.assertEqual(len(verified), 1)
        self.member.clock.advance(REMEMBERED_S)
        self.assertEqual(self.call(RequiredAccess.KEYS, token), "")
        self.assertEqual(len(verified), 2)
        self.member.answer("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann", password="x"), "root")
        self.assertEqual(self.call(RequiredAccess.KEYS, token), INVALID)

    def test_no_timer_starts_after_the_stop(self):
        """A read that has outlived its connection identifies its caller again if the roles have changed."""
        self.enable()
        call = self.begin(RequiredAccess.KEYS, name="ann")
        self.access.stop()
        timers = list(self.member.clock.getDelayedCalls())
        self.assertEqual(self.access.identify(call).user, "ann")
        self.assertEqual(self.member.clock.getDelayedCalls(), timers)

    def test_a_token_that_this_member_has_not_seen_yet(self) -> None:
        """The call waits until the member has applied the login. The token has the index of the entry before that."""
        self.enable()
        index = self.member.applier.applied_index
        call = self.begin(RequiredAccess.KEYS, {"token": f"abc.{index}"})
        self.assertEqual((call.done, self.handled), (False, []))
        self.assertEqual(self.log_in("ann"), f"abc.{index}")
        self.assertEqual(self.handled, [call])

    def use_signed_tokens(self):
        self.access.tokens = SignedTokens(lambda: 2.0**33, "HS256", bytes(32), bytes(32), 60)
        connect_tokens(self.member.applier, self.access.tokens)
        self.enable()

    def test_a_signed_token_ends_with_its_password_for_every_method(self):
        """Other changes leave it valid for administrative calls, so that one login is enough for several of them."""
        self.use_signed_tokens()
        root, ann = ({"token": self.log_in(name)} for name in ("root", "ann"))
        self.member.answer("UserDelete", pb.AuthUserDeleteRequest(name="ann"), "root")
        self.assertEqual(
            (self.call(RequiredAccess.ADMIN, root), self.call(RequiredAccess.IDENTITY, ann)), ("", INVALID)
        )
        self.member.answer("UserChangePassword", pb.AuthUserChangePasswordRequest(name="root", password="x"), "root")
        self.assertEqual(self.call(RequiredAccess.ADMIN, root), INVALID)

    def test_a_signed_token_of_a_password_that_this_member_has_not_seen_yet(self):
        """The call waits until the member has applied the new password and the login."""
        self.use_signed_tokens()
        applier, change = self.member.applier, pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="bmV3")
        ahead = SimpleNamespace(auth=SimpleNamespace(revision=99, find=lambda _: User(password=b"new")), series="")
        token = self.access.tokens.issue("ann", f".{applier.applied_index + 1}", ahead)
        call = self.begin(RequiredAccess.KEYS, {"authorization": f"Bearer {token}"})
        self.member.answer("UserChangePassword", change, "root")
        self.assertEqual((call.done, self.handled), (False, []))
        self.log_in("ann")
        self.assertEqual(self.handled, [call])

    def test_tokens_with_an_index_that_is_never_reached(self) -> None:
        """The oldest calls are refused at the limit, a true token still works, and nothing is kept for long."""
        self.enable()
        self.patch(earlycalls, "MAX_EARLY_BYTES", 10_000)
        calls = [self.begin(RequiredAccess.KEYS, {"token": f"abc.{1_000_000 + number}"}) for number in range(5)]
        true_call = self.begin(RequiredAccess.KEYS, {"token": f"abc.{self.member.applier.applied_index}"})
        self.assertEqual([str(call.error) for call in calls[:4]], 4 * [INVALID])
        self.log_in("ann")
        self.assertEqual((self.handled, calls[-1].done), ([true_call], False))
        self.member.clock.advance(earlycalls.LOGIN_WAIT_S)
        self.log_in("ann")
        self.assertEqual(
            (self.member.access.early_calls.size_bytes, len(self.member.member.requests.apply_wait)), (0, 0)
        )

    def test_a_token_whose_login_never_comes_is_refused(self) -> None:
        """Calls with a token whose login is never applied are refused after a while. Nothing is kept for each call."""
        self.enable()
        calls = [self.begin(RequiredAccess.KEYS, {"token": "abc.999999"}) for _ in range(3)]
        self.member.answer("Put", pb.PutRequest(key=b"k"), "root")
        self.assertEqual([call.done for call in calls], [False] * 3)
        self.assertEqual(len(self.member.member.requests.apply_wait), 1)
        self.member.clock.advance(earlycalls.LOGIN_WAIT_S)
        self.assertEqual([str(call.error) for call in calls], [INVALID] * 3)

    def test_token_is_still_unknown_after_the_wait(self) -> None:
        """If the token is still unknown, the call is refused."""
        self.enable()
        call = self.begin(RequiredAccess.KEYS, {"token": f"abc.{self.member.applier.applied_index}"})
        self.assertFalse(call.done)
        self.member.answer("Put", pb.PutRequest(key=b"k"), "root")
        self.assertEqual(str(call.error), INVALID)


class EarlyCallTests(SynchronousTestCase):
    """Requests that arrive before the member has applied their client's login are handled exactly once."""

    def setUp(self):
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=60))
        self.member.enable_auth()
        self.token = f"abc.{self.member.applier.applied_index}"

    def apply_login(self):
        self.member.propose(authenticate=InternalAuthenticateRequest(name="root", simple_token="abc"))
        self.member.turn()

    def responses(self, method, *requests):
        # A request that arrives in pieces takes the same path as a stream.
        client = H2Client(table=self.member.table, cut=lambda data: (bytes([byte]) for byte in data))
        stream_id = client.send(method.path, *(each.SerializeToString() for each in requests), token=self.token)
        client.pump()
        self.assertEqual(client.answers, {})
        self.apply_login()
        client.pump()
        return [method.response.FromString(each) for each in client.answers[stream_id].messages]

    def test_watch(self):
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
        found = [(each.watch_id, each.created) for each in self.responses(WATCH, create, create)]
        self.assertEqual(found, [(0, True), (1, True)])

    def test_keep_alive(self):
        self.assertEqual([each.TTL for each in self.responses(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=7))], [60])

    def test_put(self):
        self.assertEqual(len(self.responses(PUT, pb.PutRequest(key=b"k"))), 1)
        self.assertEqual(self.member.answer("Range", pb.RangeRequest(key=b"k"), "root").kvs[0].version, 1)

    def test_keep_alive_in_json(self):
        member, writer = self.member, RecordingWriter()
        gateway = JSONGateway(member.table, member.clock, 4096, self.fail, Counts(), member.member.host.slicer)
        handler = gateway.find("POST", "/v3/lease/keepalive", (("authorization", self.token),))
        handler.serve(b'{"ID": 7}', CallPeer("192.0.2.7", 4711, None, True), writer)
        self.apply_login()
        self.assertEqual(([json.loads(each)["result"]["TTL"] for each in writer.pieces], writer.ended), (["60"], True))
