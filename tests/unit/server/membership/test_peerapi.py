"""Requests to the peer port that are not for Raft, answered like etcd 3.5."""

from functools import partial

from twisted.internet.defer import Deferred, succeed

from tests.support.members.membercase import PlayedCase, learner, started, waiting
from twistedkv.protocols.http import ERROR_TEXT, PAGE_NOT_FOUND, CompleteResponse
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.peersite import MAX_BODY_BYTES, PeerRequest
from twistedkv.server.tasks.background import peer_site
from twistedkv.state.cluster.downgrade import Downgrade

ME, LEARNER = 1, 9
CLUSTER = (b"X-Etcd-Cluster-Id", b"9")


class PeerSiteCase(PlayedCase):
    """A leader with a follower and a learner."""

    def setUp(self) -> None:
        self.play(started(ME), started(2), learner(LEARNER))
        self.site = peer_site(self.member, Reconfiguration(self.member, self.clock.seconds))

    def ask(self, method: str, path: str, body: bytes = b"") -> CompleteResponse:
        return self.successResultOf(self.site.answer(method, path, body))

    def check(
        self, answer: CompleteResponse, status: int, body: bytes, fields: tuple[tuple[bytes, bytes], ...]
    ) -> None:
        self.assertEqual((answer.status, answer.body, answer.fields.pairs), (status, body, fields))

    def refused(self, answer: CompleteResponse, status: int, text: bytes) -> None:
        """Check an error in Go's format, with the cluster id in the header."""
        self.check(answer, status, text + b"\n", (*ERROR_TEXT.pairs, CLUSTER))


class PathTests(PeerSiteCase):
    """Routing of requests."""

    def test_unknown_paths(self) -> None:
        """Unknown paths return 404 for every method."""
        for path in ("/", "/nothing", "/members/", "/members/x", "/downgrade", "/downgrade/enabled/", "", "/lease"):
            for method in ("GET", "POST"):
                self.assertIs(self.ask(method, path), PAGE_NOT_FOUND, path)

    def test_large_bodies(self) -> None:
        """A request with a body that is far too large is refused."""
        self.assertEqual(self.ask("POST", "/members/promote/1", bytes(MAX_BODY_BYTES + 1)).status, 413)

    def test_other_methods(self) -> None:
        """The response to a wrong method names the right one."""
        for method, path, right in (("GET", "/members/promote/1", b"POST"), ("POST", "/downgrade/enabled", b"GET")):
            answer = self.ask(method, path)
            self.check(answer, 405, b"Method Not Allowed\n", ((b"Allow", right), *ERROR_TEXT.pairs))

    def test_paths_of_others(self) -> None:
        """A handler gets the requests to its path and, if that ends with a slash, to all paths below it."""
        seen: list[tuple[str, PeerRequest]] = []

        def take(name: str, request: PeerRequest) -> Deferred[CompleteResponse]:
            seen.append((name, request))
            return succeed(PAGE_NOT_FOUND)

        for name, path in (("x", "/x/"), ("y", "/y")):
            self.site.add("POST", path, partial(take, name))
        for path in ("/x/", "/x/y/a%20b", "/x", "/y", "/y/"):
            self.ask("POST", path, b"body")
        self.assertEqual([name for name, _ in seen], ["x", "x", "y"])
        self.assertEqual(seen[1][1], ("/x/y/a b", b"body"))

    def test_a_failing_handler_passes_on_its_exception(self) -> None:
        """The exception of a failing handler is passed to the connection, which logs it and responds."""

        def broken(request: PeerRequest) -> Deferred[CompleteResponse]:
            raise LookupError("broken")

        self.site.add("GET", "/broken", broken)
        self.failureResultOf(self.site.answer("GET", "/broken", b""), LookupError)


class PromoteTests(PeerSiteCase):
    """/members/promote/."""

    def test_a_learner_is_promoted(self) -> None:
        """The response has all members, in the same format as /members."""
        answer = self.ask("POST", f"/members/promote/{LEARNER}")
        body = (
            b'[{"id":1,"peerURLs":["http://m1:2380"],"name":"m1","clientURLs":["http://m1:2379"]},'
            b'{"id":2,"peerURLs":["http://m2:2380"],"name":"m2","clientURLs":["http://m2:2379"]},'
            b'{"id":9,"peerURLs":["http://m9:2380"],"name":"m9"}]\n'
        )
        self.check(answer, 200, body, ((b"Content-Type", b"application/json"), CLUSTER))

    def test_invalid_ids(self) -> None:
        """The error has the invalid id, decoded."""
        for text in ("", "zz", "1/2", "+9", "-1", "9 "):
            answer = self.ask("POST", f"/members/promote/{text}")
            self.refused(answer, 404, f"member {text} not found in cluster".encode())
        self.refused(self.ask("POST", "/members/promote/a%20b"), 404, b"member a b not found in cluster")
        self.refused(
            self.ask("POST", "/members/promote/" + "9" * 5000), 404, b"member %b not found in cluster" % (b"9" * 5000)
        )

    def test_ids(self) -> None:
        """Ids are decimal."""
        for text in ("77", "%37%37"):
            self.refused(self.ask("POST", f"/members/promote/{text}"), 404, b"membership: ID not found")

    def test_refusals(self) -> None:
        """Two status codes, and texts for which etcd's members search."""
        self.refused(self.ask("POST", f"/members/promote/{ME}"), 412, b"membership: can only promote a learner member")
        self.node.progress[LEARNER].match = 0
        text = b"etcdserver: can only promote a learner member which is in sync with leader"
        self.refused(self.ask("POST", f"/members/promote/{LEARNER}"), 412, text)

    def test_retryable_errors(self) -> None:
        """Other errors return status 500, so that the other member retries."""
        internal = (500, b'{"message":"Internal Server Error"}', ((b"Content-Type", b"application/json"), CLUSTER))
        self.applier.membership.members[2] = waiting(2)
        self.applier.membership.members[3] = waiting(3)
        self.check(self.ask("POST", f"/members/promote/{LEARNER}"), *internal)
        self.lead_by(2)
        self.check(self.ask("POST", f"/members/promote/{LEARNER}"), *internal)
        self.assertEqual((self.changes(), self.peers.asked), ([], []))

    def test_timeouts_and_unexpected_errors(self) -> None:
        """A timeout has its own status, and unexpected errors are logged."""
        self.peers.silent = True
        answer = self.site.answer("POST", f"/members/promote/{LEARNER}", b"")
        self.time_out()
        self.assertEqual(self.successResultOf(answer).status, 408)
        self.node.progress[LEARNER].match = self.node.log.last_index
        answer = self.site.answer("POST", f"/members/promote/{LEARNER}", b"")
        self.member.requests.proposals.fail_all(LookupError("broken"))
        self.assertEqual(self.successResultOf(answer).status, 500)
        self.assertEqual(len(self.flushLoggedErrors(LookupError)), 1)


class DowngradeTests(PeerSiteCase):
    """/downgrade/enabled."""

    def test_downgrade_enabled(self) -> None:
        """The response is a plain word without a line end."""
        plain = ((b"Content-Type", b"text/plain"), CLUSTER)
        self.check(self.ask("GET", "/downgrade/enabled"), 200, b"false", plain)
        self.applier.downgrade = Downgrade("3.4.0", True)
        self.check(self.ask("GET", "/downgrade/enabled"), 200, b"true", plain)

    def test_without_a_quorum(self) -> None:
        """Without a quorum, the answer is unknown."""
        self.peers.silent = True
        answer = self.site.answer("GET", "/downgrade/enabled", b"")
        self.time_out()
        self.refused(self.successResultOf(answer), 500, b"failed linearized read: etcdserver: request timed out")
