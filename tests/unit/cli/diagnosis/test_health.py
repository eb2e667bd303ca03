"""What doctor finds out about members whose calls fail."""

import json
from dataclasses import replace
from datetime import UTC, datetime

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member
from twistedkv.admin.facts import ClusterFacts, MemberFacts, Severity
from twistedkv.cli.diagnosis import health
from twistedkv.cli.diagnosis.doctor import diagnose
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.http import HTTPResponse
from twistedkv.errors import AuthFailedError, Code, RPCError

_A, _B, _C = (Endpoint.parse(f"http://127.0.0.1:{port}") for port in (1, 2, 3))
_STUCK = "STUCK:the member cannot write its log; tkv doctor says why"
_TIMEOUT = RPCError(Code.DEADLINE_EXCEEDED, "no reply within 5 s")
_SILENT = MemberFacts("b", 2, endpoints=[_B], error=_TIMEOUT.text)


class FailingChannel(Channel):
    """All calls time out, except that the server C rejects the password."""

    async def unary(self, method, request, timeout_s=None):
        raise AuthFailedError() if self.endpoints == (_C,) else _TIMEOUT


class HealthTests(SynchronousTestCase):
    def setUp(self):
        self.pages = pages = {}  # by endpoint and path

        class FakeHTTPClient:
            def __init__(self, channel, endpoint, timeout_s):
                self.endpoint = endpoint

            async def request(self, method, path, fields=None):
                if (self.endpoint, path) not in pages:
                    raise RPCError(Code.UNAVAILABLE, "refused")
                return HTTPResponse(503, json.dumps(pages[self.endpoint, path]).encode(), None, None)

        self.patch(health, "HTTPClient", FakeHTTPClient)
        self.channel = FailingChannel([_A], Clock())

    def lines(self, finding_them):
        """The findings that are not OK, with their advice."""
        findings = self.successResultOf(Deferred.fromCoroutine(finding_them))
        lines = [f"{each.text} → {each.advice}" for each in findings if each.level is not Severity.OK]
        self.assertNotIn("doctor", "".join(lines))
        return lines

    def examine(self, silent):
        facts = ClusterFacts(datetime.now(UTC), [member(1), silent, member(3)], unreachable={_B: silent.error})
        return self.lines(health.diagnose_with_health(self.channel, facts))

    def list_members(self):
        members = [{"name": name, "clientURLs": [url.text]} for name, url in zip("abc", (_A, _B, _C), strict=True)]
        self.pages[_A, "/v2/members"] = {"members": members}

    def test_running_member(self):
        """A member that answers /health is not to be started or replaced."""
        for reason, expected in (
            (_STUCK, '"b" is stuck.*cannot write its log → Do not restart or replace'),
            ("HEALING:fetching", '"b" is repairing its database.* → Wait, and do not restart or replace it'),
            ("RAFT NO LEADER", '"b" runs, but has no leader'),
            ("NO COMMITS:too few; tkv doctor names them", '"b" runs, but too few members'),
            ("ALARM NOSPACE", '"b" runs, .* ALARM NOSPACE'),
            ("", '"b" passes its health check'),
        ):
            self.pages[_B, "/health"] = {"reason": reason}
            (line,) = self.examine(_SILENT)
            self.assertRegex(line, expected)

    def test_other_failures(self):
        """A member that is down, an unknown page and a missing permission are reported as without /health."""
        self.assertIn('"b" does not respond', self.examine(_SILENT)[0])
        self.pages[_B, "/health"] = "Bad Gateway"
        self.assertIn('"b" does not respond', self.examine(_SILENT)[0])
        self.pages[_B, "/health"] = {"reason": ""}
        self.assertIn("permissions", self.examine(replace(_SILENT, refuses=True))[0])

    def test_no_quorum(self):
        """If the login fails for lack of a leader, doctor says so, and names the members that are down."""
        self.pages[_A, "/health"] = {"reason": "RAFT NO LEADER"}
        self.list_members()
        found = "\n".join(self.lines(diagnose(self.channel, production=False)))
        self.assertRegex(
            found, '^"a" runs, but has no leader.*\n"b" does not respond.*\n"c" does not .*\nthe other checks'
        )

    def test_no_answer(self):
        """A server that accepts connections and answers nothing is a finding, too."""
        self.assertIn(f"{_A} does not respond", self.lines(diagnose(self.channel, production=False))[0])

    def test_login_at_healthy_member(self):
        """If the endpoint is stuck, doctor logs in at a healthy member."""
        self.pages[_A, "/health"] = {"reason": _STUCK}
        self.pages[_C, "/health"] = {"reason": ""}
        self.list_members()
        self.failureResultOf(Deferred.fromCoroutine(diagnose(self.channel, production=False)), AuthFailedError)

    def test_explained(self):
        """The endpoint commands add the reason to a timeout, but not to a refusal of the user."""
        self.pages[_A, "/health"] = {"reason": _STUCK}
        for error, expected in (
            (_TIMEOUT, "no reply within 5 s; /health says STUCK:the member cannot write its log"),
            (AuthFailedError(), AuthFailedError.text),
        ):
            text = self.successResultOf(Deferred.fromCoroutine(health.explained(self.channel, error)))
            self.assertEqual(text, expected)
