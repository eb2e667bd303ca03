"""Members and statistics of the v2 API, compared with etcd."""

import json
import re
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.v2 import V2Request
from tests.support.clients.v2pages import JSON, ask, get
from tests.support.servers.launchers.shared import v2_pair

_HEADERS = ("content-type", "content-length", "allow", "x-content-type-options", "x-etcd-index")
_OWN = re.compile(rb'(?<="id":")[0-9a-f]+|127\.0\.0\.1:\d+|(?<=No such member: )[0-9a-f]+')


def shape(value: Any) -> Any:
    """The names in some JSON with the types of their values, in order."""
    if isinstance(value, dict):
        return [(name, shape(each)) for name, each in value.items()]
    return "number" if isinstance(value, int | float) else type(value).__name__


class BesideEtcdTests(SynchronousTestCase):
    """One member of each kind."""

    def assert_same(self, *requests: V2Request) -> None:
        """Check that both servers respond in the same way, except for ids and ports."""
        for request, *replies in zip(requests, *(ask(server, *requests) for server in v2_pair()[:2]), strict=True):
            seen = []
            for reply in replies:
                headers = [reply.all(name) for name in _HEADERS]
                if reply.status == 200:
                    headers[1] = ()  # names and ports are of different lengths
                named = "X-Etcd-Cluster-Id" in dict(reply.headers)
                seen.append((reply.status, headers, named, _OWN.sub(b"", reply.body)))
            self.assertEqual(seen[0], seen[1], str(request))

    def test_members_are_shown_and_changed_alike(self) -> None:
        """Lists of members and errors for invalid requests equal etcd's."""
        self.assert_same(
            *(V2Request("GET", path) for path in (b"/v2/members/leader", b"/v2/members/x", b"/v2/machines/")),
            *(V2Request(method, b"/v2/machines") for method in ("GET", "HEAD", "POST")),
            *(V2Request(method, b"/v2/members") for method in ("HEAD", "PATCH", "PUT", "DELETE")),
            *(V2Request("DELETE", b"/v2/members/%b" % name) for name in (b"zz", b"0012", b"%ff", b"12/3")),
            V2Request("POST", b"/v2/members", b'{"peerURLs":["http://a"]}', JSON),
            V2Request("POST", b"/v2/members", b"{}", (("Content-Type", "text/plain"),)),
            V2Request("PUT", b"/v2/members/12", b'{"peerURLs":["http://127.0.0.1:1"]}', JSON),
        )

    def test_malformed_bodies_get_the_same_status(self) -> None:
        """Malformed JSON and URLs are refused with etcd's status, and a text of our own."""
        for body in (b"", b"[]", b"{", b'{"peerURLs":["http://a:b"]}', b'{"peerURLs":3}'):
            for server in v2_pair()[:2]:
                (reply,) = ask(server, V2Request("POST", b"/v2/members", body, JSON))
                self.assertEqual((reply.status, "message" in json.loads(reply.body)), (400, True), body)

    def test_an_url_is_taken_once(self) -> None:
        """A new member cannot have the peer URL of another one."""
        for server in v2_pair()[:2]:
            taken = json.dumps({"peerURLs": get(server, b"/v2/members")["members"][0]["peerURLs"]}).encode()
            (reply,) = ask(server, V2Request("POST", b"/v2/members", taken, JSON))
            self.assertEqual((reply.status, reply.body), (409, b'{"message":"membership: peerURL exists"}'))

    def test_statistics_have_one_form(self) -> None:
        """Statistics have the same names in the same order. A single member has sent nothing."""
        for path in (b"/v2/stats/self", b"/v2/stats/leader", b"/v2/stats/store"):
            etcd, twistedkv = (get(server, path) for server in v2_pair()[:2])
            self.assertEqual(shape(etcd), shape(twistedkv))
        mine = get(v2_pair()[1], b"/v2/stats/self")
        self.assertEqual((mine["state"], mine["leaderInfo"]["leader"]), ("StateLeader", mine["id"]))
        self.assertEqual(mine["sendAppendRequestCnt"], 0)
        self.assert_same(
            *(V2Request("GET", b"/v2/stats%b" % below) for below in (b"", b"/", b"/x", b"/self/")),
            *(V2Request(method, b"/v2/stats/store") for method in ("HEAD", "POST")),
        )
