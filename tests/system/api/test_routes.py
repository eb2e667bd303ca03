"""What a client without a user, and a user with one prefix, can do at every route of every port of a member.

SECURITY.md has the result as a table. Methods and the console's routes are taken from the member's own tables, so a new
one is tried, too. It fails these tests unless it requires the role root or is listed here.
"""

import json
import ssl
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection

import grpc
from google.protobuf.json_format import ParseDict

from tests.support.clients.v3 import TIMEOUT_S, connect_http, to_json
from tests.support.members.services import ServingMember
from tests.support.servers.cases.console import CHEAP_PASSWORDS, PASSWORD, ConsoleCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.processes import free_ports
from tests.support.servers.launchers.production import AUTHENTICATION, QUOTAS
from twistedkv.api.http.gateway import PREFIXES
from twistedkv.console.actions.routes import ACTIONS, STREAMS
from twistedkv.console.forwarding import METHODS
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

# The user shop has the prefix shop/. The prefix blog/ belongs to another user.
_SECRET = "the blog's secret"
_LEASES = {"shop": 1, "blog": 2}
_DENIALS = ("permission denied", "not have permission", "user name is empty", "needs the certificate of an invitation")

_FOR_ANYONE = {
    *("Health/Check", "Health/List", "Health/Watch", "ServerReflection/ServerReflectionInfo"),
    *("Auth/Authenticate", "Auth/AuthStatus", "Certificates/Renew"),
}
_FOR_USERS = {
    *("Cluster/MemberList", "Maintenance/Status", "Maintenance/Alarm", "Diagnosis/Inspect", "History/Times"),
    *("Lease/LeaseGrant", "Quotas/List"),
}
# LeaseLeases is missing, because it needs the permissions for the keys of all leases.
_FOR_OWNERS = {
    *(
        "KV/Range",
        "KV/RangeStream",
        "KV/Put",
        "KV/DeleteRange",
        "KV/Txn",
        "Watch/Watch",
    ),
    *("History/Authors", "History/Changes"),
    *("Lease/LeaseRevoke", "Lease/LeaseKeepAlive", "Lease/LeaseTimeToLive", "Lock/Lock", "Lock/Unlock"),
    *("Election/Campaign", "Election/Proclaim", "Election/Leader", "Election/Observe", "Election/Resign"),
    *("Auth/UserGet", "Auth/RoleGet"),
}

_HEALTH = (
    *("/health", "/metrics", "/livez", "/livez/serializable_read", "/readyz", "/readyz/data_corruption"),
    *("/readyz/serializable_read", "/readyz/linearizable_read", "/readyz/non_learner"),
)
_V2 = {
    "/v2/keys/a": ("GET", "HEAD", "PUT", "POST", "DELETE"),
    "/v2/keys/?recursive=true&quorum=true": ("GET",),
    "/v2/keys/a?wait=true&waitIndex=1": ("GET",),
    "/v2/members": ("GET", "POST"),
    "/v2/members/leader": ("GET",),
    "/v2/members/1": ("PUT", "DELETE"),
    "/v2/machines": ("GET", "HEAD"),
    **dict.fromkeys(("/v2/stats/self", "/v2/stats/leader", "/v2/stats/store"), ("GET",)),
    **dict.fromkeys(("/v2/auth/users", "/v2/auth/roles"), ("GET",)),
    **dict.fromkeys(("/v2/auth/enable", "/v2/auth/users/root", "/v2/auth/roles/root"), ("GET", "PUT", "DELETE")),
}
# These actions return no error if a user asks about the prefix of another.
_CONSOLE_FOR_USERS = {
    # They are about the cluster or the session.
    *("check-cluster", "cluster", "compare-members", "health", "verify-backup", "has-v2-keys", "v2-warning"),
    *("leases-left", "made-changes", "quotas", "revision-at", "rights", "session", "times", "users"),
    # They leave out the keys for which the user has no permission.
    *("earlier-changes", "latest", "search", "bring-back", "edit", "import", "restore"),
    *("services", "service-changes", "earlier-service-changes", "queues"),
}


def _base64(text):
    return b64encode(text.encode()).decode()


def _name_of(method):
    return method.path.rpartition(".")[2]


def _request_for(method, owner):
    """A request about the key, lease, election, user or role of ``owner``."""
    key = {"key": _base64(f"{owner}/a")}
    contender = {"name": _base64(f"{owner}/lock"), "lease": _LEASES[owner] + 10}
    leader = {"leader": {"name": _base64(f"{owner}/election"), "key": _base64(f"{owner}/election/1"), "rev": 1}}
    fields = {
        "KV/Txn": {"success": [{"request_put": key}]},
        "Watch/Watch": {"create_request": key},
        "Lease/LeaseGrant": {"TTL": 600},
        "Lock/Lock": contender,
        "Election/Campaign": contender,
        "Election/Proclaim": leader,
        "Election/Resign": leader,
        "Election/Leader": {"name": _base64(f"{owner}/election")},
        "Election/Observe": {"name": _base64(f"{owner}/election")},
        "Auth/Authenticate": {"name": "shop", "password": PASSWORD},
        "ServerReflection/ServerReflectionInfo": {"list_services": "*"},
    }.get(_name_of(method), {**key, "ID": _LEASES[owner], "keys": True, "name": owner, "user": owner, "role": owner})
    return ParseDict(fields, method.request(), ignore_unknown_fields=True)


class RouteTests(ConsoleCase):
    not_preset = (AUTHENTICATION, QUOTAS)

    def setUp(self):
        super().setUp()
        (self.metrics_port,) = free_ports(1)
        options = (CHEAP_PASSWORDS, "--enable-ui", f"--listen-metrics-urls=http://127.0.0.1:{self.metrics_port}")
        server = OwnCertificatesProcess(self.directory / "member", options=options)
        self.addCleanup(server.kill9)
        server.start()
        self.use(server)
        for owner, lease_id in _LEASES.items():
            self.grant(lease_id, [f"{owner}/a"], _SECRET if owner == "blog" else "")
            self.grant(lease_id + 10, [f"{owner}/election/1"])
        self.put("services/blog/10.0.0.1:80", json.dumps({"Addr": "10.0.0.1:80", "Tags": [_SECRET]}))
        self.assertEqual(self.send("PUT", "/v2/keys/a?value=1")[0], 201)
        self.add_users(
            **{
                owner: [Permission(permType="READWRITE", key=f"{owner}/".encode(), range_end=f"{owner}0".encode())]
                for owner in _LEASES
            }
        )
        self.tokens = {"": ""}
        for user in ("shop", "root"):
            self.act_as(user)
            self.tokens[user] = self.kv.token
        before = self.protected()
        self.addCleanup(lambda: self.assertEqual(self.protected(), before))

    def protected(self):
        """What only root or the other user may change."""
        return [
            *(self.call(pb.RangeRequest(key=key, range_end=end)).kvs for key, end in ((b"a", b"shop/"), (b"t", b"\0"))),
            self.call(pb.RangeRequest(key=b"blog/a", revision=2)).kvs,  # This fails after a compaction.
            self.call(pb.MemberListRequest()).members,
            self.call(pb.AuthStatusRequest()).authRevision,
            self.call(pb.AlarmRequest()).alarms,
            *(self.send("GET", path, "root") for path in ("/v2/keys/?recursive=true", "/v2/auth/users")),
        ]

    def send(self, method, path, user="", body=b"", fields=(), connection=None, is_endless=False):
        """Return the status and the body of a response; of an endless one, only the first line."""
        login = {"Authorization": self.tokens[user]} if user else {}
        with closing(connection or connect_http(self.server, TIMEOUT_S)) as opened:
            opened.request(method, path, body, {"Content-Type": "application/json", **login, **dict(fields)})
            response = opened.getresponse()
            self.cookie = (response.getheader("Set-Cookie") or "").partition(";")[0]
            return response.status, (response.readline() if is_endless else response.read()).decode(errors="replace")

    def methods(self):
        member = ServingMember()
        self.addCleanup(member.stop)
        return list(member.table.by_path.values())

    def assert_served(self, methods, ask, users=("", "shop")):
        """Check which methods ``ask(method, request, user)`` finds served. It returns a response or error as text."""
        names = set(map(_name_of, methods))
        for user, owner, expected in (
            ("", "blog", _FOR_ANYONE),
            ("shop", "blog", _FOR_ANYONE | _FOR_USERS),
            ("shop", "shop", _FOR_ANYONE | _FOR_USERS | _FOR_OWNERS),
        ):
            if user in users:
                answers = [(_name_of(method), ask(method, _request_for(method, owner), user)) for method in methods]
                served = [name for name, answer in answers if not any(denial in answer for denial in _DENIALS)]
                self.assertEqual(served, [name for name, _ in answers if name in expected & names], (user, owner))

    def test_grpc(self):
        client = self.client(self.server)

        def ask(method, request, user):
            client.token = self.tokens[user]
            stream = client.open(method.path, iter([request.SerializeToString()]))
            try:
                return str(method.response.FromString(next(stream)))
            except grpc.RpcError as error:
                return error.details()
            finally:
                stream.cancel()

        methods = self.methods()
        self.assertLessEqual(_FOR_ANYONE | _FOR_USERS | _FOR_OWNERS, set(map(_name_of, methods)))
        self.assert_served(methods, ask)
        client.token = self.tokens["shop"]
        self.assertIn("permission denied", client.call(pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")).text)

    def test_gateway(self):
        def ask(method, request, user):
            paths = [prefix + path for prefix in PREFIXES for path in method.json_paths]
            answers = [self.send("POST", path, user, to_json(request), is_endless=True)[1] for path in paths]
            self.assertEqual(len({any(denial in answer for denial in _DENIALS) for answer in answers}), 1, answers)
            return answers[0]

        self.assert_served([method for method in self.methods() if method.json_paths], ask)

    def test_http_api(self):
        stream = {"Accept": "text/event-stream"}
        for user, owner, expected in (("", "blog", {401}), ("shop", "blog", {403}), ("shop", "shop", {200, 204})):
            key, directory = f"/kv/{owner}/a", f"/kv/{owner}/"
            responses = [
                *(self.send(method, path, user) for method in ("GET", "HEAD") for path in (key, directory)),
                *(self.send("GET", path + query, user) for path in (key, directory) for query in ("?rev=3", "?wait=1")),
                *(self.send("GET", path, user, fields=stream, is_endless=True) for path in (key, directory)),
                self.send("POST", "/txn", user, json.dumps({"then": [{"op": "get", "key": f"{owner}/a"}]})),
                self.send("PUT", key, user),
                self.send("DELETE", key, user),
                self.send("DELETE", f"{directory}?recursive", user),
            ]
            self.assertEqual({status for status, _ in responses}, expected, responses)

    def test_v2(self):
        body = json.dumps({"peerURLs": ["https://127.0.0.1:1"], "user": "root", "password": "x"})
        for path, methods in _V2.items():
            for method in methods:
                self.assertEqual([self.send(method, path, user, body)[0] for user in ("", "shop")], [401, 401], path)
            if "GET" in methods:
                self.assertIn(self.send("GET", path, "root")[0], (200, 404), path)

    def test_open_routes(self):
        """Health, version, metrics and static files need no user. The metrics port has nothing else."""
        others = ("/version", "/openapi.json", "/ui/")
        for user in ("", "shop"):
            self.assertEqual({self.send("GET", path, user)[0] for path in (*_HEALTH, *others)}, {200})
            for path in (*_HEALTH, *others, "/kv/shop/a", "/txn", "/v3/kv/range", *_V2):
                connection = HTTPConnection("127.0.0.1", self.metrics_port, TIMEOUT_S)
                status, _ = self.send("GET", path, user, connection=connection)
                self.assertEqual(status, 200 if path in _HEALTH else 404, path)

    def test_peer_port(self):
        """A client gets no response to any request, with or without its certificate. A member does."""

        def members(certificate, user):
            context = ssl.create_default_context(cafile=self.server.pki / "ca.crt")
            if certificate:
                context.load_cert_chain(*(self.server.pki / f"{certificate}.{kind}" for kind in ("crt", "key")))
            connection = HTTPSConnection("127.0.0.1", self.server.peer_port, timeout=TIMEOUT_S, context=context)
            return self.send("GET", "/members", user, connection=connection)

        self.assertEqual(members("peer", "")[0], 200)
        for certificate in ("", "client"):
            for user in ("", "shop"):
                self.assertRaises((ssl.SSLError, ConnectionError), members, certificate, user)

    def console_of(self, user):
        """Sign in. Returns a function that sends a request of the page."""
        fields = {"X-TwistedKV-Console": "1"}
        if user:
            self.send("POST", "/ui/login", "", json.dumps({"user": user, "password": PASSWORD}), fields)
            fields["Cookie"] = self.cookie
        return lambda name, body: self.send(
            "POST", f"/ui/{name}", "", body, fields, None, name in ("changes", "cluster")
        )

    def test_console_without_a_user(self):
        post = self.console_of("")
        self.assertEqual(post("login", "{}")[0], 400)
        self.assertEqual({post(name, "{}")[0] for name in (*METHODS, *ACTIONS, *STREAMS)}, {401})

    def test_console_methods(self):
        post = self.console_of("shop")
        self.assert_served(
            list(dict.fromkeys(METHODS.values())),
            lambda method, request, user: post(f"v3/{method.json_paths[0]}", to_json(request))[1],
            users=("shop",),
        )

    def test_console_actions(self):
        """No action shows or changes the keys of another user, although each gets the parameters that it needs."""
        member_id = f"{self.call(pb.MemberListRequest()).members[0].ID:x}"
        blog, revision = _base64("blog/"), self.call(pb.StatusRequest()).header.revision
        parameters = {
            **dict.fromkeys(("prefix", "otherPrefix", "from"), blog),
            **dict.fromkeys(("revision", "otherRevision"), revision),
            "key": _base64("blog/a"),
            "to": _base64("shop/copy/"),
            "isLevel": True,
            "part": _base64("blog"),
            "name": "blog",
            "user": "blog",
            "service": "blog",
            "address": "10.0.0.1:80",
            "services": ["blog"],
            "id": member_id,
            "ids": [2],
            "names": [blog],
            "prefixes": [blog],
            "peerURLs": ["https://127.0.0.1:1"],
            "revisions": [revision],
            "limit": 9,
            "order": "name",
            "isDescending": False,
            "time": 2_000_000_000,
            "isInvited": False,
            "plan": "none",
            "job": "none",
            "edits": [{"name": _base64("a"), "value": ""}],
        }
        special = {
            "defragment": {"ids": [member_id]},
            "import": {"name": "a.json", "content": _base64('{"a": "1"}'), "from": "", "to": blog},
            "matching-keys": {"words": _base64("blog"), "names": [_base64("blog/a")]},
            "past-changes": {"after": 0, "name": ""},
            "set-quota": {"kind": "prefix", "name": blog, "limits": {"keys": "1"}, "allowsPartialName": True},
            "v2": {"key": "/a"},
        }

        def answers(user, names):
            post = self.console_of(user)
            return {name: post(name, json.dumps(parameters | special.get(name, {}))) for name in names}

        def showing_secret(found):
            forms = (_SECRET, _base64(_SECRET))
            return {name for name, (_, text) in found.items() if any(form in text for form in forms)}

        found = answers("shop", (*ACTIONS, *STREAMS))
        self.assertEqual([text for _, text in found.values() if "the parameter" in text], [])
        self.assertEqual(showing_secret(found), set())
        served = {name for name, (status, text) in found.items() if status == 200 and '"code":' not in text}
        self.assertEqual(served, _CONSOLE_FOR_USERS)
        readers = {"history", "past-changes", "table", "export", "services", "value-at"}
        self.assertEqual(showing_secret(answers("root", readers)), readers)
