"""The cluster's authentication covers the v2 API."""

import json
from base64 import b64encode

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.server.auth.tokens import SignedTokens

_NEW_MEMBER = b'{"peerURLs":["http://new:2380"]}'
_CHANGES_OF_MEMBERS = (
    ("POST", "members", _NEW_MEMBER),
    ("PUT", f"members/{ME:x}", _NEW_MEMBER),
    ("DELETE", "members/b", b""),
)


def basic(user, password="pw"):
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


ROOT, SHOP = basic("root"), basic("shop")


class RootCase(SynchronousTestCase):
    """A member with the v2 key /a. It has the users shop, who may use all v3 keys, and ops, who has the role root."""

    def start(self, audited=False, **options):
        self.member = ServingMember(started(ME), started(0xB), strict_reconfig_check="false", **options)
        self.addCleanup(self.member.stop)
        self.audited = []
        self.site = self.member.v2_site((lambda _, user, __: self.audited.append(user)) if audited else None)
        self.member.add_user("shop", Permission(permType=Permission.READWRITE, key=b"\0", range_end=b"\0"))
        self.member.add_user("ops")
        self.change("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ops", role="root"))
        self.assertEqual(self.status("PUT", "keys/a", b"value=1"), 201)

    def change(self, name, request):
        self.member.answer(name, request, "root")

    def token(self, user):
        return self.member.answer("Authenticate", pb.AuthenticateRequest(name=user, password="pw")).token

    def send(self, method, target, body=b"", login="", certificate=None):
        """Send a request as a connection does, so that those for keys take the fast path."""
        path, _, query = target.partition("?")
        fields = (("content-type", FORM_TYPE if path.startswith("keys") else "application/json"),)
        handler = self.site.find(method, f"/v2/{path}", query, (*fields, *[("authorization", login)] * bool(login)))
        writer = RecordingWriter()
        handler.serve(body, PEER._replace(common_name=certificate), writer)
        self.member.turn()
        return writer

    def status(self, *request, **client):
        (answer,) = self.send(*request, **client).answers
        return answer.status

    def enable_own_users(self):
        """Add the v2 users root and bob with the password v2. Only bob may write /a, and guests may do nothing."""
        for path, body in (
            ("users/root", {"user": "root", "password": "v2"}),
            ("roles/guest", {"role": "guest"}),
            ("roles/a", {"role": "a", "permissions": {"kv": {"read": ["/a"], "write": ["/a"]}}}),
            ("users/bob", {"user": "bob", "password": "v2", "roles": ["a"]}),
            ("enable", {}),
        ):
            self.assertIn(self.status("PUT", f"auth/{path}", json.dumps(body).encode()), (200, 201))

    def assert_only_root_changes_members(self, *others):
        members = self.member.applier.membership.members
        before = dict(members)
        for login in ("", SHOP, *others):
            for request in _CHANGES_OF_MEMBERS:
                self.assertEqual(self.status(*request, login=login), 401, (request, login))
        self.assertEqual(members, before)
        self.assertEqual(self.status("POST", "members", _NEW_MEMBER, login=ROOT), 201)


class DefaultTests(RootCase):
    def setUp(self):
        self.start()

    def test_who_is_served(self):
        """A user with the role root is served by password, token or certificate, and nobody else is."""
        self.change("UserAdd", pb.AuthUserAddRequest(name="invited", options={"no_password": True}))
        self.change("UserGrantRole", pb.AuthUserGrantRoleRequest(user="invited", role="root"))
        self.member.enable_auth()
        for client, expected in (
            ({"login": ROOT}, 200),
            ({"login": basic("ops")}, 200),
            ({"login": self.token("ops")}, 200),
            ({"login": f"Bearer {self.token('ops')}"}, 200),
            ({"certificate": "invited"}, 200),
            ({}, 401),
            ({"login": SHOP}, 401),
            ({"login": self.token("shop")}, 401),
            ({"certificate": "shop"}, 401),
            ({"certificate": "unknown"}, 401),
            ({"login": basic("root", "wrong")}, 401),
            ({"login": basic("invited", "")}, 401),
            ({"login": basic("", "")}, 401),
            ({"login": "Basic !"}, 401),
            ({"login": "unknown.1"}, 401),
            ({"login": SHOP, "certificate": "root"}, 401),
        ):
            self.member.take_v2_requests()
            for request in (("GET", "keys/a"), ("PUT", "keys/a", b"value=2"), ("GET", "machines")):
                self.assertEqual(self.status(*request, **client), expected, (request, client))
            self.assertEqual(len(self.member.take_v2_requests()), expected == 200, client)

    def test_refusal_names_the_option(self):
        """The refusal has the form that clients of the v2 API expect."""
        self.member.enable_auth()
        for_key, for_members = (json.loads(self.send("GET", path).answers[0].body) for path in ("keys/a", "members"))
        self.assertEqual(for_key["errorCode"], 110)
        self.assertIn("--enable-v2=true", for_key["cause"])
        self.assertIn("--enable-v2=true", for_members["message"])

    def test_members(self):
        self.member.enable_auth()
        self.assert_only_root_changes_members()

    def test_own_users_do_not_apply(self):
        """The v2 API's users are refused, and root may manage them."""
        self.enable_own_users()
        self.member.enable_auth()
        for request in (("GET", "keys/a"), ("GET", "auth/users"), ("DELETE", "auth/enable")):
            statuses = [self.status(*request, login=login) for login in (basic("root", "v2"), basic("bob", "v2"), ROOT)]
            self.assertEqual(statuses, [401, 401, 200], request)

    def test_open_again_without_authentication(self):
        self.member.enable_auth()
        self.change("AuthDisable", pb.AuthDisableRequest())
        self.assertEqual(self.status("GET", "keys/a"), 200)
        self.assertEqual(self.status("POST", "members", _NEW_MEMBER), 201)

    def test_watch_from_before(self):
        """A watch that began without a user ends instead of getting an event."""
        watch = self.send("GET", "keys/a?wait=true&stream=true")
        self.member.enable_auth()
        self.status("PUT", "keys/a", b"value=2", login=ROOT)
        self.assertEqual((watch.pieces, watch.ended), ([], True))

    def test_watch_of_a_former_root(self):
        """A watch survives other changes of users, but not the loss of its role, its password or its user."""
        for name, request in (
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ops", role="root")),
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ops", password="new")),
            ("UserDelete", pb.AuthUserDeleteRequest(name="ops")),
        ):
            self.start()
            self.member.enable_auth()
            watch = self.send("GET", "keys/a?wait=true&stream=true", login=basic("ops"))
            self.member.add_user("other")
            self.status("PUT", "keys/a", b"value=2", login=ROOT)
            self.change(name, request)
            self.status("PUT", "keys/a", b"value=3", login=ROOT)
            self.assertEqual((len(watch.pieces), watch.ended), (1, True), name)

    def test_change_while_a_password_is_checked(self):
        """A request is decided by the users at the end of the check."""
        self.enable_own_users()
        self.member.add_user("root")
        for login, name, request in (
            (basic("bob", "v2"), "AuthEnable", pb.AuthEnableRequest()),
            (basic("ops"), "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ops", role="root")),
        ):
            self.member.threads.held = []
            waiting = self.send("GET", "keys/a", login=login)
            self.change(name, request)
            self.member.threads.release()
            self.assertEqual([answer.status for answer in waiting.answers], [401], name)

    def test_signed_token_of_an_earlier_password(self):
        self.member.enable_auth()
        tokens = self.member.access.tokens = SignedTokens(lambda: 2.0**33, "HS256", b"k" * 32, b"k" * 32, 60)
        token = tokens.issue("ops", "", self.member.applier)
        self.assertEqual(self.status("GET", "keys/a", login=token), 200)
        self.change("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ops", password="new"))
        self.assertEqual(self.status("GET", "keys/a", login=token), 401)

    def test_token_that_is_not_known_yet(self):
        """A member waits for the log entry of a login at another member, but only if it does not have that entry."""
        self.member.enable_auth()
        self.member.peers.silent = True
        self.assertEqual(self.status("GET", "keys/a", login="expired.1"), 401)
        token = f"new.{self.member.applier.applied_index}"
        waiting = self.send("GET", "keys/a", login=token)
        self.member.tokens.issue("ops", token, self.member.applier)
        self.member.confirm()
        self.assertEqual([answer.status for answer in waiting.answers], [200])

    def test_password_needs_no_quorum(self):
        self.member.enable_auth()
        self.member.lose_leader()
        self.assertEqual(self.status("GET", "members", login=ROOT), 200)

    def test_audit_log_has_the_user(self):
        self.start(audited=True)
        self.member.enable_auth()
        for client in ({"login": SHOP}, {"login": self.token("ops")}, {"certificate": "root"}, {"login": "unknown.1"}):
            self.send("PUT", "keys/a", b"value=2", **client)
        self.assertEqual(self.audited, ["", "shop", "ops", "root", ""])


class ExplicitlyEnabledTests(RootCase):
    """The member has --enable-v2=true."""

    def setUp(self):
        self.start(enable_v2="true")
        self.member.enable_auth()

    def test_without_own_users(self):
        """Every client may use the keys and list the members, but only root may change them."""
        for request in (("GET", "keys/a"), ("PUT", "keys/a", b"value=2"), ("GET", "members"), ("GET", "stats/self")):
            self.assertEqual(self.status(*request), 200, request)
        self.assert_only_root_changes_members()

    def test_with_own_users(self):
        """They decide about the keys. Any client can create the v2 user root, so it may not change members."""
        self.enable_own_users()
        bob = basic("bob", "v2")
        self.assertEqual([self.status("GET", "keys/a", login=login) for login in (bob, "", SHOP)], [200, 401, 401])
        self.assertEqual(self.status("PUT", "keys/b", b"value=1", login=bob), 401)
        self.assert_only_root_changes_members(bob, basic("root", "v2"))
