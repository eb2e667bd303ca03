"""Who may use the HTTP API: users, permissions and origins."""

from base64 import b64encode

from tests.support.members.rest import STREAM, Connection, RestCase, basic
from tests.support.selection import slow
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.server.auth.tokens import DEFAULT_TTL_S

ANN = basic("ann")
REQUESTS = (  # One request of each kind, for a prefix.
    ("GET", "/kv/{}/a", (), ""),
    ("GET", "/kv/{}/a?at=now", (), ""),
    ("GET", "/kv/{}/", (), ""),
    ("GET", "/kv/{}/?wait=9", (), ""),
    ("HEAD", "/kv/{}/", (STREAM,), ""),
    ("PUT", "/kv/{}/a", (), ""),
    ("PUT", "/kv/{}/a", ("If-Match: *",), ""),
    ("PUT", "/kv/{}/a?ttl=9", (), ""),
    ("PUT", "/kv/{}/a?ttl=9", (), ""),
    ("POST", "/txn", (), '{{"then": [{{"op": "get", "key": "{}/a"}}]}}'),
    ("DELETE", "/kv/{}/a", (), ""),
    ("DELETE", "/kv/{}/?recursive", (), ""),
)


def permission(prefix: str, kind: Permission.Type.ValueType) -> Permission:
    return Permission(permType=kind, key=f"{prefix}/".encode(), range_end=f"{prefix}0".encode())


def event_names(stream: Connection) -> list[str]:
    return [each.name for each in stream.events() if each.name]


class UserTests(RestCase):
    def setUp(self) -> None:
        super().setUp()
        for prefix in ("own", "other", "read"):
            self.put(f"/kv/{prefix}/a")
        kinds = {"own": Permission.READWRITE, "read": Permission.READ, "write": Permission.WRITE}
        self.member.add_user("ann", *(permission(prefix, kind) for prefix, kind in kinds.items()))
        self.member.enable_auth()

    def statuses(self, prefix: str, *credentials: str, user: str | None = None) -> list[int]:
        return [
            self.http(
                method, target.format(prefix), *headers, *credentials, body=body.format(prefix).encode(), user=user
            ).status
            for method, target, headers, body in REQUESTS
        ]

    def test_credentials(self) -> None:
        """A password, a token and a certificate each give the user's permissions, and no more."""
        token = self.member.answer("Authenticate", pb.AuthenticateRequest(name="ann", password="pw")).token
        for headers, user in (((ANN,), "root"), ((f"Authorization: bearer {token}",), None), ((), "ann")):
            self.http("PUT", "/kv/own/a", user="root")
            self.assertLess(max(self.statuses("own", *headers, user=user)), 300, headers)
            self.assertEqual(set(self.statuses("other", *headers, user=user)), {403})
            last = self.member.audited[-1]
            self.assertEqual((last["user"], last["result"]), ("ann", "PERMISSION_DENIED"))

    def test_wrong_credentials_are_refused_despite_a_certificate(self) -> None:
        """A request with wrong credentials is refused, even if it comes with a valid certificate."""
        self.assertEqual(set(self.statuses("own")), {401})
        wrong = ("Authorization: Bearer x", "Authorization: Basic !", "Authorization: Basic /zr/")
        for header in (basic("ann", "no"), basic("nobody"), basic(""), *wrong):
            self.assertEqual(set(self.statuses("own", header, user="root")), {401}, header)
        self.assertIn("Basic", self.get("/kv/own/a").headers["www-authenticate"])
        self.assertIn(("nobody", "Auth/Authenticate"), [(each["user"], each["method"]) for each in self.member.audited])

    def test_password_is_checked_once(self) -> None:
        """Further requests need neither bcrypt nor a log entry."""
        self.get("/kv/own/a", ANN)
        before = self.member.threads.runs, self.member.node.log.last_index
        self.pass_time(1)
        self.assertEqual(self.get("/kv/own/a", ANN).status, 200)
        self.assertEqual((self.member.threads.runs, self.member.node.log.last_index), before)

    def test_one_permission(self) -> None:
        """Writing without reading works. A reader's attempts leave no lease, and renew none."""
        self.assertEqual([self.put("/kv/write/a", b"", ANN).status for _ in range(2)], [201, 200])
        self.assertEqual(self.put("/kv/write/a", b"", ANN, "If-Match: *").status, 403)
        self.assertEqual(self.http("DELETE", "/kv/write/a", ANN).status, 204)
        self.assertEqual((self.put("/kv/read/a?ttl=9", b"", ANN).status, len(self.member.lessor)), (403, 0))
        self.http("PUT", "/kv/read/a?ttl=9", user="root")
        self.assertEqual(self.put("/kv/read/a?ttl=9", b"", ANN).status, 403)

    def test_change_of_users_during_a_write(self) -> None:
        """The write is checked again instead of being refused."""
        self.get("/kv/own/a", ANN)
        self.member.begin("RoleAdd", pb.AuthRoleAddRequest(name="new"), "root")
        self.assertEqual(self.put("/kv/own/a", b"", ANN).status, 200)

    def test_revocations_end_polls_and_streams(self) -> None:
        """Revocations end the user's polls and streams before the next change, but not another user's equal poll."""
        for name, request, status in (
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann", password="new"), 401),
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="ann"), 403),
            ("UserDelete", pb.AuthUserDeleteRequest(name="ann"), 401),
        ):
            self.setUp()
            roots, poll, stream = self.connect("root"), self.connect(), self.connect()
            roots.send("GET", "/kv/own/b?wait=9", 'If-None-Match: "0"')
            self.assertIsNone(poll.send("GET", "/kv/own/b?wait=9", 'If-None-Match: "0"', ANN))
            stream.send("GET", "/kv/own/", STREAM, ANN)
            self.member.begin(name, request, "root")
            self.member.begin("Put", pb.PutRequest(key=b"own/b", value=b"secret"), "root")
            self.member.turn()
            self.http("PUT", "/kv/own/b", body=b"secret", user="root")
            self.assertEqual((poll.response().status, roots.response().body), (status, b"secret"), name)
            _ready, last = stream.events()
            self.assertEqual((last.name, last.data["status"], stream.has_ended), ("problem", status, True), name)

    def test_latin_1(self) -> None:
        """Python's requests and aiohttp encode a name and a password in this way."""
        for name, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="jörg", password="grün")),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="jörg", role="ann")),
        ):
            self.member.answer(name, request, "root")
        for encoding in ("latin-1", "utf-8"):
            field = f"Authorization: Basic {b64encode('jörg:grün'.encode(encoding)).decode()}"
            self.assertEqual(self.get("/kv/own/a", field).status, 200, encoding)


class ExpiredTokenTests(RestCase):
    def begin(self) -> tuple[Connection, Connection]:
        """A poll and a stream whose token has expired."""
        self.start()
        self.member.add_user("ann", permission("own", Permission.READWRITE))
        self.member.enable_auth()
        token = self.member.answer("Authenticate", pb.AuthenticateRequest(name="ann", password="pw")).token
        bearer = f"Authorization: Bearer {token}"
        poll, stream = self.connect(), self.connect()
        self.assertIsNone(poll.send("GET", "/kv/own/a?wait=310", 'If-None-Match: "0"', bearer))
        stream.send("GET", "/kv/own/", STREAM, bearer)
        self.pass_time(DEFAULT_TTL_S + 1)
        self.assertEqual(self.get("/kv/own/a", bearer).status, 401)
        return poll, stream

    def test_poll_and_stream_outlive_their_token(self) -> None:
        """A poll and a stream whose token has expired get the next change, also after a change of other users."""
        poll, stream = self.begin()
        self.member.answer("RoleAdd", pb.AuthRoleAddRequest(name="new"), "root")
        self.http("PUT", "/kv/own/a", body=b"1", user="root")
        self.assertEqual((poll.response().body, event_names(stream)), (b"1", ["ready", "put"]))

    def test_no_change(self) -> None:
        poll, _ = self.begin()
        self.pass_time(10)
        self.assertEqual(poll.response().status, 304)

    @slow
    def test_revocations(self) -> None:
        for name, request, status in (
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann", password="new"), 401),
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="ann", role="ann"), 403),
            ("UserDelete", pb.AuthUserDeleteRequest(name="ann"), 401),
        ):
            poll, stream = self.begin()
            self.member.answer(name, request, "root")
            self.http("PUT", "/kv/own/a", body=b"secret", user="root")
            self.assertEqual((poll.response().status, event_names(stream)), (status, ["ready", "problem"]), name)


class OriginTests(RestCase):
    def test_foreign_pages(self) -> None:
        """The default of --cors lets no page of another origin read or write."""
        for headers in (
            ("Origin: https://elsewhere",),
            ("Origin: null",),
            ("Origin: *",),
            ("Sec-Fetch-Site: cross-site",),
            ("Sec-Fetch-Site: same-site",),
            ("Origin: http://x", "Sec-Fetch-Site: cross-site"),
        ):
            for method, target in (("GET", "/kv/"), ("PUT", "/kv/a"), ("POST", "/txn"), ("OPTIONS", "/kv/a")):
                response = self.http(method, target, *headers)
                self.assert_problem(response, 403, "foreign-origin")
                self.assertNotIn("access-control-allow-origin", response.headers)
        self.assertEqual(self.member.store.revision, 1)

    def test_own_pages(self) -> None:
        for headers in (("Origin: http://x",), ("Sec-Fetch-Site: none",), ("Sec-Fetch-Site: same-origin", "Origin: a")):
            self.assertEqual(self.get("/kv/", *headers).status, 200)

    def test_named_origin_may_send_credentials(self) -> None:
        """A named origin may send credentials, and read each header field and each error.

        Browsers leave out the default port.
        """
        self.start(cors="https://App.example:443")
        page = ("Origin: https://app.example", "Sec-Fetch-Site: cross-site")
        preflight = self.http("OPTIONS", "/kv/a", *page)
        self.assertIn("If-Match", preflight.headers["access-control-allow-headers"])
        for response in (
            preflight,
            self.put("/kv/a?ttl=9", b"", *page),
            self.get("/kv/a", *page),
            self.get("/kv", *page),
        ):
            headers = response.headers
            self.assertEqual(headers["access-control-allow-origin"], "https://app.example")
            self.assertEqual(headers["access-control-allow-credentials"], "true")
            exposed = headers["access-control-expose-headers"].lower().split(", ")
            self.assertEqual([name for name in headers if name.startswith("kv-") and name not in exposed], [])
        self.assertEqual(self.get("/kv/a", "Origin: https://app.example:8443").status, 403)
