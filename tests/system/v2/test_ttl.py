"""Keys of the v2 API expire within a second after their TTL, and not before, even if members fail."""

import calendar
import http.client
import json
import time
from datetime import UTC, datetime
from typing import Any

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess

LATEST_S = 1.0  # A key expires at most this long after its due time.
PATIENCE_S = HANG_S
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def now_s() -> float:
    """The current time in Unix seconds."""
    return datetime.now(UTC).timestamp()


def due_s(node: dict[str, Any]) -> float:
    """The expiry time of a node in Unix seconds."""
    moment, _, fraction = node["expiration"].rstrip("Z").partition(".")
    return calendar.timegm(time.strptime(moment, "%Y-%m-%dT%H:%M:%S")) + float(f"0.{fraction or 0}")


def put(member: ServerProcess, key: str, form: str) -> dict[str, Any]:
    """Set a key, and return its node."""
    connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=PATIENCE_S)
    try:
        connection.request("PUT", f"/v2/keys/{key}", form, FORM)
        answer = json.load(connection.getresponse())
        return dict(answer["node"])
    finally:
        connection.close()


class Expiries:
    """Watches all keys of one member from an index on, and records when each key expires."""

    def __init__(self, member: ServerProcess, since: int) -> None:
        self.seen: dict[str, float] = {}  # Unix seconds by key
        self._connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=PATIENCE_S)
        self._connection.request("GET", f"/v2/keys/?wait=true&recursive=true&stream=true&waitIndex={since}")
        self._response = self._connection.getresponse()

    def wait_for(self, keys: set[str]) -> None:
        """Wait until all of these keys have expired."""
        while not keys <= self.seen.keys():
            event = json.loads(self._response.readline())
            if event["action"] == "expire":
                self.seen[event["node"]["key"]] = now_s()

    def close(self) -> None:
        """Close the watch."""
        self._connection.close()


class TimeToLiveTests(ServerCase):
    """One member, and three."""

    def started(self, count: int) -> ClusterOfProcesses:
        options = ("--heartbeat-interval", "100", "--election-timeout", "1000")
        cluster = self.cluster_of(*[TwistedkvProcess] * count, options=options, secure=False)
        cluster.start()
        return cluster

    def assert_in_time(
        self, member: ServerProcess, nodes: dict[str, dict[str, Any]], since: int, served_s: float = 0.0
    ) -> None:
        """Check that all keys expire within a second after their TTL, or after ``served_s`` if that is later."""
        expiries = Expiries(member, since)
        self.addCleanup(expiries.close)
        expiries.wait_for(nodes.keys())
        for key, node in nodes.items():
            self.assertGreaterEqual(expiries.seen[key], due_s(node), key)
            self.assertLessEqual(expiries.seen[key], max(due_s(node), served_s) + LATEST_S, key)

    def test_across_restarts(self) -> None:
        """Files and directories expire in time, even if their member was killed or stopped in between."""
        (member,) = self.started(1).members
        first = {"/a": put(member, "a", "value=1&ttl=1"), "/d": put(member, "d", "dir=true&ttl=1")}
        since = first["/a"]["modifiedIndex"]
        self.assert_in_time(member, first, since)
        later = {"/b": put(member, "b", "value=1&ttl=4")}
        member.kill9()
        member.start()
        later["/c"] = put(member, "c", "value=1&ttl=4")
        put(member, "kept", "value=1&ttl=100")
        member.restart()
        self.assert_in_time(member, later, since, now_s())
        connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=PATIENCE_S)
        self.addCleanup(connection.close)
        connection.request("GET", "/v2/keys/?recursive=true")
        left = json.load(connection.getresponse())["node"]["nodes"]
        self.assertEqual([node["key"] for node in left], ["/kept"])

    def test_across_a_change_of_the_leader(self) -> None:
        """Keys expire in time after a change of the leader, as seen by clients of a follower."""
        cluster = self.started(3)
        leader = cluster.leader()
        nodes = {f"/k{ttl}": put(leader, f"k{ttl}", f"value=1&ttl={ttl}") for ttl in (4, 5)}
        leader.kill9()
        until("another member leads", lambda: cluster.leader() is not leader)
        led_s = now_s()
        follower = next(each for each in cluster.members if each.running and each is not cluster.leader())
        self.assert_in_time(follower, nodes, nodes["/k4"]["modifiedIndex"], led_s)
