"""The v2 API in a cluster of etcd and twistedkv: the keys are the same on every member, whichever leads."""

import http.client
import json
from typing import Any, NamedTuple

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerProcess, TwistedkvProcess

FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class V2Answer(NamedTuple):
    """A response."""

    status: int
    index: str
    body: Any


def ask(member: ServerProcess, method: str, key: str, form: str = "") -> V2Answer:
    """Send a request for a key."""
    connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=HANG_S)
    try:
        connection.request(method, f"/v2/keys/{key}", form or None, FORM if form else {})
        answer = connection.getresponse()
        return V2Answer(answer.status, answer.headers["X-Etcd-Index"], json.load(answer))
    finally:
        connection.close()


class MixedTests(ServerCase):
    """Two members of etcd, and one of ours that has joined."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(EtcdProcess, EtcdProcess, options=("--enable-v2=true",), secure=False)
        self.cluster.start()

    def trees(self) -> set[str]:
        """Return all keys and the index from each member."""
        return {repr(ask(each, "GET", "?recursive=true&sorted=true")) for each in self.cluster.members}

    def assert_one_tree(self) -> None:
        until("all members have the same tree", lambda: len(self.trees()) == 1)

    def test_one_tree(self) -> None:
        """Every member applies all requests in the same way, before ours joins and until it is the leader."""
        cluster = self.cluster
        etcd, other = cluster.members
        ask(etcd, "PUT", "before/ours", "value=%C3%A9%FF%3C")
        ask(etcd, "PUT", "short", "value=1&ttl=1")
        until("a key has expired", lambda: ask(etcd, "GET", "short").status == 404)
        ours = cluster.join(TwistedkvProcess)
        self.assert_one_tree()
        for number, member in enumerate(cluster.members):
            directory = f"d{number}"
            created = ask(member, "POST", directory, f"value={number}")
            self.assertEqual(created.status, 201)
            ask(member, "PUT", f"{directory}/a", "value=x&prevExist=false")
            self.assertEqual(ask(member, "PUT", f"{directory}/a", "value=y&prevValue=x").status, 200)
            self.assertEqual(ask(member, "PUT", f"{directory}/a", "value=y&prevValue=x").status, 412)
            self.assertEqual(ask(member, "PUT", f"{directory}/a/b", "value=y").status, 400)
            ask(member, "PUT", f"{directory}/sub/c", "value=1")
            self.assertEqual(ask(member, "DELETE", f"{directory}/sub?recursive=true").status, 200)
        self.assert_one_tree()
        cluster.make_leader(ours)
        made = ask(other, "PUT", "gone", "dir=true&ttl=1")
        seen = ask(etcd, "GET", f"gone?wait=true&waitIndex={int(made.index) + 1}")
        self.assertEqual((seen.status, seen.body["action"]), (200, "expire"))
        self.assert_one_tree()
