"""What a member makes of the responses at the peer URLs of another one."""

import ssl
from types import SimpleNamespace

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import founder
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.server.diagnosis.links import LinkTester

_NOT_FOUND = PeerReply(404, {}, b"404 page not found")


class LinkTesterTests(SynchronousTestCase):
    def setUp(self):
        self.responses, self.round_trips_s, self.clock = [], [], Clock()
        members = SimpleNamespace(listed=lambda: [founder(1), founder(2)])
        self.tester = LinkTester(SimpleNamespace(member_id=1, membership=members, peers=self), self.clock)

    def ask(self, member_id, method, path, timeout_s):
        if not self.round_trips_s:
            return fail(ConnectionDone())
        self.clock.advance(self.round_trips_s.pop(0))
        return succeed(PeerReply(200, {}, b""))

    def ask_anew(self, member_id, url, path):
        response = self.responses.pop(0)
        return response if isinstance(response, Deferred) else succeed(response)

    def error_after(self, *responses):
        self.responses += responses
        (link,) = self.successResultOf(self.tester.test())
        self.assertEqual((link.member, link.url), (2, founder(2).peer_urls[0]))
        return link.error

    def test_responder_must_be_the_expected_member(self):
        """The responder must be the expected member, or one that only tells the ID of the cluster, as etcd does."""
        self.assertEqual(self.error_after(PeerReply(200, {}, b"2")), "")
        self.assertEqual(self.error_after(_NOT_FOUND, PeerReply(200, {"x-etcd-cluster-id": "c"}, b"[]")), "")
        self.assertIn("member 3a", self.error_after(PeerReply(200, {}, b"3a")))
        self.assertIn("not the peer port", self.error_after(*[PeerReply(200, {}, b"<html>")] * 2))

    def test_round_trip(self):
        """The shortest one counts, but never the first, which may include a handshake."""
        for round_trips_s, expected_s in (([0.75, 0.5, 0.25], 0.25), ([0.75, 0.5], 0.5), ([0.75], 0)):
            self.responses, self.round_trips_s = [PeerReply(200, {}, b"2")], round_trips_s
            (link,) = self.successResultOf(self.tester.test())
            self.assertEqual((link.round_trip_seconds, link.error), (expected_s, ""))

    def test_no_response(self):
        """Each error has a reason, because an empty one means success."""
        alert = ssl.SSLError()
        alert.reason = "SSLV3_ALERT_CERTIFICATE_EXPIRED"
        for error, reason in ((alert, "certificate expired"), (ConnectionDone(), "closed"), (OSError(), "OSError")):
            self.assertIn(reason, self.error_after(succeed(None).addCallback(self.throw, error)))

    def throw(self, _, error):
        raise error

    def test_callers_share_a_round(self):
        """Many callers do not cause many connections."""
        response = Deferred()
        self.responses.append(response)
        first, second = self.tester.test(), self.tester.test()
        response.callback(PeerReply(200, {}, b"2"))
        self.assertEqual([link.error for each in (first, second) for link in self.successResultOf(each)], ["", ""])
