"""The base class for tests that send requests for keys to the v2 API of one member."""

import json
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.protocols.http import CompleteResponse
from twistedkv.state.cluster.members import MemberInfo

NOW_S = 1_795_634_000.5
FORM = (("content-type", FORM_TYPE),)


class KeysCase(SynchronousTestCase):
    """A member, and requests to it. As in etcd, each member of the cluster has raised the store's index by one."""

    members: tuple[MemberInfo, ...] = (started(ME),)

    def setUp(self) -> None:
        self.clock = Clock()
        self.clock.rightNow = NOW_S
        self.member = ServingMember(*self.members, clock=self.clock)
        self.addCleanup(self.member.stop)
        self.site = self.member.v2_site()

    def send(self, method: str, target: str, body: str | None = None, writer: RecordingWriter | None = None) -> Any:
        """Serve one request; its writer, and what is to be called when the client goes."""
        path, _, query = target.partition("?")
        fields = () if body is None else FORM
        request = V2Request(method, "/v2/keys" + path, query, fields, (body or "").encode("latin-1"), PEER)
        writer = writer or RecordingWriter()
        cancel = self.site.serve(request, writer)
        self.member.turn()
        return writer, cancel

    def answer(self, method: str, target: str, body: str | None = None) -> CompleteResponse:
        """The answer, which comes at once."""
        writer, _ = self.send(method, target, body)
        answer: CompleteResponse
        (answer,) = writer.answers
        return answer

    def body(self, method: str, target: str, body: str | None = None) -> Any:
        """Its body, parsed."""
        return json.loads(self.answer(method, target, body).body)

    def watch(self, target: str, writer: RecordingWriter | None = None) -> tuple[RecordingWriter, Any]:
        """A watch that has begun to be answered."""
        writer, cancel = self.send("GET", target, None, writer)
        self.assertEqual((len(writer.begun), writer.answers), (1, []))
        return writer, cancel
