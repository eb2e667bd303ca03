"""The fast path for requests for keys gives the same responses as the usual one."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.api.v2.fastpath import _Reads, _Sets
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.protocols.http import RequestHandler
from twistedkv.state.v2.tree import MAX_DEPTH

METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH")
PATHS = ("", "/", "/a", "/a/", "/d/k", "/d", "/é", "/_hidden", "/e" * (MAX_DEPTH + 1))
READING = ("recursive=true", "sorted=true&recursive=true", "quorum=true", "wait=true", "wait=true&waitIndex=1")
OTHERS = ("waitIndex=x", "dir=true", "dir=maybe", "value=q", "prevExist=true", "ttl=5", "%zz", "a;b")
QUERIES = ("", "", "", *READING, *OTHERS)
TYPES = (FORM_TYPE, FORM_TYPE, FORM_TYPE, f"{FORM_TYPE}; charset=utf-8", "text/plain", "/", "")
VALUES = (b"1", b"2", b"", b"a=b", b"a+b", b"%C3%A9", b"\xc3\xa9", b"\xff", b"1&ttl=5", b"a;b", b"%", b'<"\\>')
BODIES = (*(b"value=" + value for value in VALUES), b"ttl=5", b"value", b"", b"values=1")


class Side:
    """A member, and what its clients have received."""

    def __init__(self, *, audited: bool) -> None:
        self.member = ServingMember()
        self.site = self.member.v2_site((lambda request, user, answer: None) if audited else None)
        self.writers: list[RecordingWriter] = []

    def find(self, method: str, path: str, query: str, content_type: str) -> RequestHandler:
        """What answers the requests with a head."""
        fields = (("host", "x"), ("content-type", content_type)) if content_type else (("host", "x"),)
        return self.site.find(method, f"/v2/keys{path}", query, fields)

    def sent(self, number: int) -> Any:
        """What the client with this number has received."""
        writer = self.writers[number]
        answers = [(answer.status, answer.fields.pairs, answer.body) for answer in writer.answers]
        return answers, [fields.pairs for fields in writer.begun], writer.pieces, writer.ended


class HeadTests(SynchronousTestCase):
    def test_all_heads_and_bodies(self) -> None:
        """Whether the head is evaluated once or for each request makes no difference, to clients or to the log."""
        dice = Random(20261224)
        sides = Side(audited=False), Side(audited=True)
        for side in sides:
            self.addCleanup(side.member.stop)
        kinds = set()
        for _ in range(1_000):
            head = dice.choice(METHODS), dice.choice(PATHS), dice.choice(QUERIES), dice.choice(TYPES)
            body = dice.choice(BODIES)
            cancels = []
            for side in sides:
                handler = side.find(*head)
                kinds.add(type(handler).__name__)
                side.writers.append(RecordingWriter())
                cancels.append(handler.serve(body, PEER, side.writers[-1]))
                side.member.clock.advance(0.125)
            self.assertEqual(*(cancel is None for cancel in cancels), (head, body))
            if cancels[0] is not None and dice.random() < 0.5:
                for cancel in cancels:
                    cancel()
            self.assertEqual(*(side.sent(-1) for side in sides), (head, body))
        for number in range(len(sides[0].writers)):  # polls have got their events meanwhile
            self.assertEqual(*(side.sent(number) for side in sides))
        self.assertEqual(*(side.member.take_v2_requests() for side in sides))
        self.assertEqual(*(side.member.applier.v2.counters.counts for side in sides))
        self.assertEqual(kinds, {"_Reads", "_Sets", "_Requests"})

    def test_permissions(self) -> None:
        """If authentication is enabled after a head was seen, requests with this head need a permission, too."""
        side = Side(audited=False)
        self.addCleanup(side.member.stop)
        read, write = side.find("GET", "/a", "", ""), side.find("PUT", "/a", "", FORM_TYPE)
        self.assertIsInstance(read, _Reads)
        self.assertIsInstance(write, _Sets)
        for handler, status in ((write, 201), (read, 200)):
            handler.serve(b"value=1", PEER, writer := RecordingWriter())
            side.member.turn()
            self.assertEqual([answer.status for answer in writer.answers], [status])
        side.member.applier.v2.set("/2/enabled", False, "true")
        for handler in (write, read):
            handler.serve(b"value=2", PEER, writer := RecordingWriter())
            side.member.turn()
            self.assertEqual([answer.status for answer in writer.answers], [401])
        self.assertEqual(side.member.applier.v2.get("/1/a").node.value, "1")
