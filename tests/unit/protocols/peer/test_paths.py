"""Requests to the peer port outside of Raft: members, versions, clocks, and bad input."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory
from twisted.logger import ILogObserver, formatEvent, globalLogPublisher
from zope.interface import provider

from tests.support.members.peernet import CLUSTER, Network, answer_later
from tests.support.protocols.fakes import Recorder
from tests.unit.protocols.peer.network import NetworkCase, append, snapshot
from twistedkv.config.urls import MemberURL
from twistedkv.protocols.http import JSON, CompleteResponse, HeaderFields
from twistedkv.protocols.http1.bodies import LAST_CHUNK, chunk
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.msgappv2 import MessageEncoder


class PathTests(NetworkCase):
    def ask(self, request: bytes) -> bytes:
        """Send a request to member 1 on a new connection; returns the response."""
        client = Recorder()
        self.network.reactor.connectTCP("127.0.0.1", 1, Only(client))
        self.network._connect()
        assert client.transport is not None
        client.transport.write(request)
        self.network.settle()
        self.client = client
        return client.received

    def test_plain_paths(self) -> None:
        """Member list, version and probe are served, several on one connection."""
        answers = self.ask(
            b"GET /members HTTP/1.1\r\nHost: x\r\n\r\nGET /version HTTP/1.1\r\nHost: x\r\n\r\n"
            b"GET /raft/probing HTTP/1.1\r\nHost: x\r\n\r\nGET /nothing HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        self.assertEqual(answers.count(b"HTTP/1.1 200 OK"), 3)
        self.assertIn(b"X-Etcd-Cluster-Id: c1", answers)
        self.assertIn(b'{"OK":true,"Now":"1970-01-01T00:00:00Z"}\n', answers)
        self.assertTrue(answers.endswith(b"404 page not found\n"))

    def test_cluster_of_its_own(self) -> None:
        """A member that founded a cluster by mistake logs once how to join the other one.

        A member with peers is never told to remove its data.
        """
        said: list[str] = []

        @provider(ILogObserver)
        def observe(event: dict[str, Any]) -> None:
            said.append(formatEvent(event))

        globalLogPublisher.addObserver(observe)
        self.addCleanup(globalLogPublisher.removeObserver, observe)
        network = Network()
        network.add(1, cluster=7).set_peer(2, [network.url(2)])
        network.add(2, cluster=8)
        network.run(5)
        (refused,) = [text for text in said if text.startswith("refused")]
        self.assertIn("cluster 7: cluster ID mismatch; this member is the only one of its cluster", refused)
        (lost,) = [text for text in said if text.startswith("no message stream")]
        for text in (refused, lost):
            self.assertIn("remove its data directory, and start it with --initial-cluster-state=existing", text)

        said.clear()
        network.peers[2].set_peer(1, [network.url(1)])
        network.run(5)
        (refused,) = [text for text in said if text.startswith("refused")]
        self.assertTrue(refused.endswith("of cluster 8: cluster ID mismatch"), refused)

    def test_another_history(self) -> None:
        """Streams, posts and snapshots pass only while the receiver admits what the sender announces."""
        self.first.history = "1=a"
        self.one.set_peer(2, [self.network.url(2)])
        self.two.set_peer(1, [self.network.url(1)])
        for history, is_admitted in (("1=b", False), ("1=a", True)):
            self.second.history = history
            self.two.send([append(1, 2, 7)])
            self.two.send_snapshot(snapshot(1, 2), lambda: iter([b"data"]), 0)
            self.network.run(5)
            self.assertEqual(len(self.first.messages), 2 * is_admitted)
            self.assertEqual(self.one.version(2) is not None, is_admitted)

    def test_other_paths(self) -> None:
        """Other paths are handled by the member; a request waits for the response to the previous one."""
        asked: list[tuple[str, str, bytes, Deferred[CompleteResponse]]] = []
        self.one.serve(answer_later(asked))
        request = b"POST /leases HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
        chunked = (
            b"GET /members/hashkv?a=b HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nde\r\n0\r\n\r\n"
        )
        self.ask(request + chunked)
        self.assertEqual([each[:3] for each in asked], [("POST", "/leases", b"abc")])
        asked[0][3].callback(CompleteResponse(200, JSON, b"first"))
        self.network.settle()
        self.assertEqual(asked[1][:3], ("GET", "/members/hashkv", b"de"))
        asked[1][3].errback(ValueError("crash"))
        self.network.settle()
        self.assertIn(b"first", self.client.received)
        self.assertIn(b"HTTP/1.1 500", self.client.received)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)

    def test_connections_are_kept_for_the_next_burst_of_requests(self) -> None:
        """A new connection would cost two more round trips."""
        asked: list[tuple[str, str, bytes, Deferred[CompleteResponse]]] = []
        self.one.serve(answer_later(asked))
        self.network.introduce()
        for new_connections in (50, 0):
            dials = len(self.network.dials)
            replies = [self.two.ask(1, "POST", "/leases") for _ in range(50)]
            self.network.settle()
            while asked:
                asked.pop()[3].callback(CompleteResponse(200, JSON, b""))
            self.network.settle()
            self.assertEqual([self.successResultOf(each).status for each in replies], [200] * 50)
            self.assertEqual(len(self.network.dials) - dials, new_connections)

    def test_other_clusters(self) -> None:
        """Members of different clusters refuse each other's requests, because an address may be reused."""
        asked: list[tuple[str, str, bytes, Deferred[CompleteResponse]]] = []
        self.network.add(9, 0xC2).serve(answer_later(asked))
        self.one.set_peer(9, [self.network.url(9)])
        for path in ("/members/hashkv", "/leases", "/version", "/members"):
            answer = self.one.ask(9, "GET", path)
            self.network.settle()
            self.assertIn("cluster c2", str(self.failureResultOf(answer, ConnectionError).value))
        self.assertEqual(asked, [])

    def test_answers_that_name_another_cluster(self) -> None:
        """Members of older releases answer every request; a response that names another cluster is an error."""
        asked: list[tuple[str, str, bytes, Deferred[CompleteResponse]]] = []
        self.network.add(9).serve(answer_later(asked))
        self.one.set_peer(9, [self.network.url(9)])
        for cluster, error in ((b"c1", None), (b"c2", ConnectionError)):
            answer = self.one.ask(9, "GET", "/members/hashkv")
            self.network.settle()
            asked.pop()[3].callback(CompleteResponse(200, HeaderFields([(b"X-Etcd-Cluster-Id", cluster)]), b"{}"))
            self.network.settle()
            if error is None:
                self.assertEqual(self.successResultOf(answer).body, b"{}")
            else:
                self.failureResultOf(answer, error)

    def test_malformed_requests_are_refused(self) -> None:
        """Ambiguous requests give 400 and close the connection."""
        for request in (
            b"GET nonsense\r\n\r\n",
            b"POST /raft HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
            b"GET /members HTTP/1.1\r\n" + b"A: b\r\n" * 5000,
            b"POST /leases HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        ):
            self.one.serve(answer_later([]))
            self.assertRegex(self.ask(request), rb"^HTTP/1.1 4\d\d ")
            self.assertEqual(len(self.client.lost), 1, request)

    def test_refused_body(self) -> None:
        """A request that is refused by its header gets the response before the end of its body."""
        head = b"POST /raft HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.assertIn(b"412 Precondition Failed", self.ask(head + chunk(bytes(100_000)) * 5))
        self.assertEqual(len(self.client.lost), 1)

    def test_body_over_the_limit(self) -> None:
        """A request with a longer body than allowed gets the response before the body."""
        self.assertIn(
            b" 413 ", self.ask(b"POST /leases HTTP/1.1\r\nHost: x\r\nContent-Length: 100000000000\r\n\r\nabc")
        )
        self.assertEqual(len(self.client.lost), 1)

    def test_connection_goes_on_after_a_failed_snapshot(self) -> None:
        """The next request is answered, even if the rest of the database was not read."""
        self.first.slow_sinks = True
        url = MemberURL("http", "x", 1)
        request = PeerIdentity(2, CLUSTER, "3.5.1", ("http://x",)).snapshot_request(url, 0)
        self.ask(request + chunk(MessageEncoder().encode(snapshot(1, 2))) + chunk(b"some"))
        assert self.client.transport is not None
        for data in (chunk(b"more") + LAST_CHUNK, b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"):
            self.client.transport.write(data)
            self.network.settle()
        (sink,) = self.first.sinks
        self.assertEqual((sink.content, self.client.received), (b"some", b""))
        assert sink.waiting is not None
        sink.waiting.errback(OSError("disk full"))
        self.network.settle()
        self.assertRegex(self.client.received, rb"(?s)^HTTP/1.1 500 .*disk full.*HTTP/1.1 200 OK")
        self.assertTrue(sink.aborted)

    def test_idle_and_slow_connections_are_closed(self) -> None:
        """A request must be complete within a minute, and an idle connection is closed after five.

        Members of etcd also keep connections that they have not used yet.
        """
        self.ask(b"GET /memb")
        self.network.run(80)
        self.assertEqual(len(self.client.lost), 1)
        for request in (b"", b"GET /members HTTP/1.1\r\nHost: x\r\n\r\n"):
            self.ask(request)
            self.network.run(290)
            self.assertEqual(len(self.client.lost), 0)
            self.network.run(30)
            self.assertEqual(len(self.client.lost), 1)


class Only(ClientFactory):
    """Returns a single protocol."""

    def __init__(self, protocol: Recorder) -> None:
        self._protocol = protocol

    def buildProtocol(self, addr: object) -> Recorder:
        return self._protocol
