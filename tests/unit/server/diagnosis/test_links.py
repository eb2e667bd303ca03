"""What a member makes of the responses at the peer URLs of another one."""

import ssl
from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionDone
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import founder
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.server.diagnosis.links import LinkTester

_NOT_FOUND = PeerReply(404, {}, b"404 page not found")


class LinkTesterTests(SynchronousTestCase):
    def setUp(self):
        self.responses = []
        members = SimpleNamespace(listed=lambda: [founder(1), founder(2)])
        self.tester = LinkTester(SimpleNamespace(member_id=1, membership=members, peers=self))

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
