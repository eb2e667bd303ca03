"""The changes that the console's page has missed, and the beginnings of their values."""

from base64 import b64decode

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.console.streams import StreamCase, encoded
from twistedkv.client import methods
from twistedkv.console.actions.changes import read_past_changes
from twistedkv.console.encoding import preview_of
from twistedkv.pb import rpc_pb2 as pb


class PastChangeTests(StreamCase):
    def pages(self, after, last, limit):
        """All answers for the keys below a/, from the revision ``last`` backwards."""
        answers, rest = [], {"revision": last + 1, "name": ""}
        while rest and not (answers and answers[-1]["isCompacted"]):
            parameters = {"prefix": encoded("a/"), "limit": limit, "after": after, **rest}
            answers.append(self.wait(self.begin(read_past_changes(self.session, parameters))))
            rest = answers[-1]["rest"]
        return answers

    def listed(self, answers):
        return [
            (int(each["revision"]), b64decode(each["name"]).decode()) for page in answers for each in page["changes"]
        ]

    def test_pages(self):
        """Each change of the part is listed once, also if a page ends inside a transaction."""
        after = self.write({"a/before": ""})
        expected = []
        for count in (1, 7, 3, 0, 12, 1):
            keys = [f"a/{number}" for number in reversed(range(count))]
            last = self.write(dict.fromkeys([*keys, "b"], "x"))
            expected += [(last, key) for key in keys]
        self.write({"a/later": ""})
        for limit in (1, 3, 4, 24, 100):
            answers = self.pages(after, last, limit)
            self.assertEqual(self.listed(answers), sorted(expected, reverse=True))
            self.assertEqual(len(answers), -(-len(expected) // limit))
            self.assertFalse(answers[-1]["isCompacted"])

    def test_compacted(self):
        """The changes that are left are listed before the answer says that older ones are lost."""
        revisions = [self.write({f"a/{number}": ""}) for number in range(6)]
        self.ask(methods.COMPACT, pb.CompactionRequest(revision=revisions[2]))
        answers = self.pages(0, revisions[-1], 2)
        self.assertEqual([key for _, key in self.listed(answers)], ["a/5", "a/4", "a/3"])
        self.assertEqual([each["isCompacted"] for each in answers], [False, True])
        self.assertIsNone(self.pages(revisions[2], revisions[-1], 10)[0]["rest"])


class ValueStartTests(SynchronousTestCase):
    def test_text(self):
        """The beginning of a text is text."""
        for text in ("配置" * 100, "a" + "😀" * 100, "ab" + "配置" * 100):
            start = b64decode(preview_of(text.encode()))
            self.assertTrue(text.startswith(start.decode()))
            self.assertIn(len(start), range(197, 201))

    def test_binary(self):
        """A value that ends inside a character is not made to look like text."""
        for value in (b"a\xe9", b"\xff" * 300):
            self.assertEqual(b64decode(preview_of(value)), value[:200])
