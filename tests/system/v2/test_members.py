"""Members and statistics of the v2 API in a cluster of three."""

import json

from tests.support.clients.v2 import V2Request, V2Response, form
from tests.support.clients.v2pages import JSON, ask, get
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess

URLS = b'{"peerURLs":["http://127.0.0.1:%d"]}'
OPTIONS = ("--strict-reconfig-check=false",)  # With this option, members need not have been connected for five seconds.


def change(server: ServerProcess, request: V2Request) -> V2Response:
    """Send a request that changes members. It is repeated while slow members count as unhealthy."""
    replies: list[V2Response] = []
    until("the cluster is healthy", lambda: bool(replies.extend(ask(server, request)) or replies[-1].status != 500))
    return replies[-1]


class ThreeMembersTests(ServerCase):
    """A cluster of three members of ours."""

    def test_the_leader_knows_its_followers(self) -> None:
        """The leader's statistics count messages to each follower. A follower counts what it received, and names the
        leader."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=OPTIONS, secure=False)
        cluster.start()
        leader = cluster.leader()
        followers = [each for each in cluster.members if each is not leader]
        ask(leader, *(form("PUT", b"/v2/keys/k", b"value=%d" % each) for each in range(20)))
        until("both followers got the writes", lambda: min(self.successes(leader).values(), default=0) >= 20)
        stats = get(leader, b"/v2/stats/leader")
        self.assertEqual(len(stats["followers"]), 2)
        for follower in stats["followers"].values():
            latency = follower["latency"]
            self.assertGreater(latency["minimum"], 0)
            self.assertLessEqual(latency["minimum"], latency["average"])
            self.assertLessEqual(latency["average"], latency["maximum"])
        mine = get(leader, b"/v2/stats/self")
        self.assertEqual((mine["state"], mine["id"]), ("StateLeader", stats["leader"]))
        self.assertGreaterEqual(mine["sendAppendRequestCnt"], 40)
        self.assertGreater(mine["sendPkgRate"], 0)
        for each in followers:
            (reply,) = ask(each, V2Request("GET", b"/v2/stats/leader"))
            self.assertEqual((reply.status, reply.body), (403, b'{"message":"not current leader"}'))
            its = get(each, b"/v2/stats/self")
            self.assertEqual((its["state"], its["leaderInfo"]["leader"]), ("StateFollower", stats["leader"]))
            self.assertGreaterEqual(its["recvAppendRequestCnt"], 20)
            self.assertEqual(get(each, b"/v2/members/leader")["id"], stats["leader"])
        machines = ask(leader, V2Request("GET", b"/v2/machines"))[0].body.decode().split(", ")
        self.assertEqual(machines, sorted(each.endpoint for each in cluster.members))

        self.change_members(followers[0])

    def change_members(self, server: ServerProcess) -> None:
        """Add, change and remove a fourth member that never starts."""
        added, again = (change(server, V2Request("POST", b"/v2/members", URLS % 2, JSON)) for _ in range(2))
        self.assertEqual([added.status, again.status], [201, 409])
        member = json.loads(added.body)
        self.assertEqual(member, {**member, "name": "", "peerURLs": ["http://127.0.0.1:2"], "clientURLs": []})
        path = b"/v2/members/%b" % member["id"].encode()
        moved = V2Request("PUT", path, URLS % 3, JSON)
        replies = [change(server, request) for request in (moved, *[V2Request("DELETE", path)] * 2)]
        self.assertEqual([reply.status for reply in replies], [204, 204, 410])
        self.assertEqual(replies[-1].body.decode(), f'{{"message":"Member permanently removed: {member["id"]}"}}')
        self.assertEqual(len(get(server, b"/v2/members")["members"]), 3)

    def successes(self, leader: ServerProcess) -> dict[str, int]:
        """The number of appends that each follower has received."""
        followers = get(leader, b"/v2/stats/leader")["followers"]
        return {each: figures["counts"]["success"] for each, figures in followers.items()}
