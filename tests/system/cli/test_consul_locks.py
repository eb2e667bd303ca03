"""Sessions, flags and transactions on two agents have the same results as on a real Consul."""

import json
from base64 import b64encode
from collections.abc import Iterable
from random import Random
from typing import Any, Final

import consul

from tests.support.servers.launchers import production
from tests.support.servers.launchers.consul import start_consul
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess, free_ports
from tests.support.servers.launchers.serving import ServeCase, request
from twistedkv.admin.users.teams import TeamGrant, team_grants
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

_KEYS: Final = ("app/a", "app/a/b", "app/a/c", "app/é +", "db")
_TREES: Final = ("", "app/", "app/a", "app/a/")
_VERBS: Final = (
    *("set", "set", "cas", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree"),
    *("get", "get-tree", "check-index", "check-session", "check-not-exists"),
)
_SESSIONS: Final = (
    {"LockDelay": "0s"},
    {"lockdelay": 0, "behavior": "delete", "ttl": "1h", "name": "é"},
    {"LockDelay": 0, "Checks": [], "TTL": "600.0s"},
    {"LockDelay": "0s", "NodeChecks": [], "Behavior": "delete"},
    {"LockDelay": 60, "Checks": ["serfHealth"]},
    {"LockDelay": "2m", "Behavior": "delete", "TTL": "0s"},
)
_NO_SESSION: Final = "00000000-0000-0000-0000-000000000000"


class Store:
    """Consul or the agents. Sessions are described by their number, and indexes by the request that produced them."""

    def __init__(self, *ports: int) -> None:
        self.ports = ports
        self.sessions = [_NO_SESSION]
        self.entries: dict[str, Any] = {}
        self._sent = 0
        self._producers: dict[int, int] = {}

    def send(self, method: str, target: str, body: object = None) -> dict[str, object]:
        """Send a request to the next agent, and return its result and the state that the other one then has."""
        self._sent += 1
        port, other = (self.ports[(self._sent + offset) % len(self.ports)] for offset in (0, 1))
        response = request(port, f"/v1/{target}", method, body)
        facts: dict[str, object] = {"status": response.status}
        if target == "session/create" and response.status == 200:
            self.sessions.append(response.json["ID"])
        if response.status in (200, 409):
            facts["body"] = json.loads(response.body, object_hook=self._described)
        listing = request(other, "/v1/kv/?recurse")
        self.entries = {each["Key"]: each for each in (listing.json if listing.status == 200 else ())}
        sessions = map(self._described, request(other, "/v1/session/list").json)
        facts["sessions"] = sorted(sessions, key=lambda each: each["ID"])
        return facts | {"entries": list(map(self._described, self.entries.values()))}

    def _described(self, fields: dict[str, Any]) -> dict[str, Any]:
        described = {name: value for name, value in fields.items() if name != "What"}
        for name in fields.keys() & {"CreateIndex", "ModifyIndex"}:
            described[name] = self._producers.setdefault(fields[name], self._sent)
        for name in fields.keys() & {"ID", "Session"}:
            described[name] = self.sessions.index(fields[name])
        return described

    def random_request(self, random: Random) -> tuple[str, str, object]:
        """A request that depends only on ``random`` and on what all stores have in common."""
        key, choice = random.choice(_KEYS), random.choice
        session, flags = self._session(random, key), choice(("", "&flags=0", "&flags=7", f"&flags={2**64 - 1}"))
        path, value = "kv/" + key.replace("é +", "%C3%A9%20%2B"), choice((b"", b"one", b"two"))
        weighted = (
            (3, "PUT", "session/create", random.choices(_SESSIONS, (9, 9, 9, 9, 1, 1))[0]),
            (2, "PUT", f"session/destroy/{session}", None),
            (1, "PUT", f"session/renew/{session}", None),
            (1, "GET", f"session/info/{session.upper()}", None),
            (8, "PUT", f"{path}?acquire={session}{flags}", value),
            (3, "PUT", f"{path}?release={session}{flags}", value),
            (3, "PUT", f"{path}?{choice(('', f'cas={self._index(random, key)}'))}{flags}", value),
            (2, "DELETE", f"{path}?{choice(('', f'cas={self._index(random, key)}', 'recurse'))}", None),
            (12, "PUT", "txn", self._operations(random)),
        )
        ((_, method, target, body),) = random.choices(weighted, [each[0] for each in weighted])
        return method, target, body

    def _operations(self, random: Random) -> list[object]:
        operations: list[object] = []
        deleted: list[str] = []
        for verb in random.choices(_VERBS, k=random.choice((1, 1, 2, 3, 5))):
            key = random.choice(_TREES if verb.endswith("tree") else _KEYS)
            if verb == "delete-tree" and operations:  # That makes Consul 1.7 crash later.
                continue
            fields = {"Index": self._index(random, key), "Session": self._session(random, key)}
            # Each value is new. For the same one, Consul 1.7 reports a new index that it does not store.
            value, flags = b64encode(random.randbytes(4)).decode(), random.choice((0, 0, 7))
            # A deliberate difference: a key that one transaction deletes and sets again keeps its CreateIndex.
            if verb in ("set", "cas", "lock") and key in self.entries and key.startswith(tuple(deleted)):
                continue
            deleted += [key] if verb.startswith("delete") else []
            operations.append({"KV": {"Verb": verb, "Key": key, "Value": value, "Flags": flags, **fields}})
        return operations

    def _session(self, random: Random, key: str) -> str:
        recent = random.choice(self.sessions[-4:])
        return str(random.choice((recent, self.entries.get(key, {}).get("Session", recent))))

    def _index(self, random: Random, key: str) -> int:
        current = self.entries.get(key, {}).get("ModifyIndex", 0)
        return int(random.choice((current, current, current, 0, 1)))


class DifferentialTests(ServeCase):
    seeds = range(2)
    maxDiff = None

    def test_results(self) -> None:
        """Random and unusual requests have equal results and effects."""
        (self.server,) = self.start(TwistedkvProcess)
        for self.port in (ports := free_ports(2)):
            self.serve("--consul-kv=app/", "--consul-kv=db", "--node=n1")
        stores = Store(start_consul(self, node="n1")), Store(*ports)
        for method, target, body in (
            *(("PUT", "session/create", {"TTL": ttl}) for ttl in ("9s", "25h", 10)),
            *(("PUT", "session/create", body) for body in (None, b"null", b"x", {"LockDelay": "0.001s"})),
            *(("PUT", f"session/{route}/", None) for route in ("renew", "destroy")),
            *(("GET", target, None) for target in ("txn", "session/create", "session/info/", "session/node/n2")),
            *(("PUT", "txn", body) for body in (None, {}, [], [{"KV": {"Verb": "x", "Key": "db"}}])),
            ("PUT", "txn", [{"KV": {"Verb": "set", "Key": ""}}]),
        ):
            self.assertEqual(*(store.send(method, target, body) for store in stores), f"{method} {target} {body}")
        for seed in self.seeds:
            randoms = Random(seed), Random(seed)
            for number in range(150):
                requests = [store.random_request(random) for store, random in zip(stores, randoms, strict=True)]
                theirs, ours = (store.send(*each) for store, each in zip(stores, requests, strict=True))
                if theirs["status"] == ours["status"] == 409 and theirs["body"] != ours["body"]:
                    self.assert_early_errors(requests[0][2], theirs.pop("body"), ours.pop("body"))
                self.assertEqual(theirs, ours, f"seed {seed}, request {number}: {requests[0]}")

    def assert_early_errors(self, operations: Any, theirs: Any, ours: Any) -> None:
        """A deliberate difference: after a lock delay or a missing key name, Consul reports no other errors."""
        for error in theirs["Errors"]:
            operation = operations[error["OpIndex"]]["KV"]
            self.assertTrue(
                error in ours["Errors"] and (operation["Verb"] == "lock" or not operation["Key"]), operations
            )


class InvitedAgentTests(ServeCase):
    not_preset = (production.AUTHENTICATION,)
    server: ServerProcess

    def add_user(self, name: str, grants: Iterable[TeamGrant]) -> None:
        call = self.client(self.server).call
        call(pb.AuthUserAddRequest(name=name, password="secret"))
        call(pb.AuthRoleAddRequest(name=name))
        call(pb.AuthUserGrantRoleRequest(user=name, role=name))
        for grant in grants:
            permission = Permission(permType=grant.kind, key=grant.keys[0], range_end=grant.keys[1])
            call(pb.AuthRoleGrantPermissionRequest(name=name, perm=permission))

    def serve_as(self, user: str) -> Any:
        (self.port,) = free_ports(1)
        self.serve("--consul-kv=app/", f"--node={user}", f"--user={user}:secret")
        return self.py_consul()

    def test_py_consul(self) -> None:
        """Two invited agents share a lock. One with the permissions of release 1.1 works, but refuses locks."""
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        for node in ("n1", "n2"):
            self.add_user(node, team_grants(["app/", f"consul/agents/{node}/"], []))
        self.add_user("n3", [grant for grant in team_grants(["app/"], []) if not grant.prefix.startswith(b"consul/")])
        self.add_user("root", [])
        self.tkv("auth", "enable")
        first, second = self.serve_as("n1"), self.serve_as("n2")
        holder, other = first.session.create("job", lock_delay=0, ttl=60), second.session.create(behavior="delete")
        self.assertTrue(first.kv.put("app/lock", "first", acquire=holder, flags=7))
        self.assertFalse(second.kv.put("app/lock", "second", acquire=other))
        self.assertEqual(second.session.renew(holder)["Name"], "job")
        self.assertEqual([each["ID"] for each in second.session.node("n1")[1]], [holder])

        earlier = self.serve_as("n3")
        self.assertEqual((earlier.kv.put("app/a", "1"), earlier.kv.get("app/a")[1]["Value"]), (True, b"1"))
        self.assertIsNone(earlier.txn.put([{"KV": {"Verb": "delete", "Key": "app/a"}}])["Errors"])
        self.assertRaises(consul.ACLPermissionDenied, earlier.session.create)
        self.assertRaises(consul.ACLPermissionDenied, earlier.kv.put, "app/lock", "third", acquire=other)
        self.assertRaises(consul.ACLPermissionDenied, earlier.kv.put, "app/a", "1", flags=7)

        self.assertTrue(second.session.destroy(holder))
        self.assertRaises(consul.NotFound, first.session.renew, holder)
        self.assertTrue(second.kv.put("app/lock", "second", acquire=other))
        self.assertEqual(first.kv.get("app/lock")[1]["Session"], other)
