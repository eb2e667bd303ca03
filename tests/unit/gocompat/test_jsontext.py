"""JSON output like Go's."""

import json

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.gocompat.jsontext import quoted


class QuotedTests(SynchronousTestCase):
    """Encoding strings."""

    def test_escapes_are_gos(self) -> None:
        """Every character is escaped like in Go."""
        self.assertEqual(quoted("ä\U0001f600 /'\x7f"), '"ä\U0001f600 /\'\x7f"')
        self.assertEqual(quoted('"\\\n\r\t\x00\x08\x0c<>&\u2028\u2029'), _ESCAPED)

    def test_invalid_utf8_is_restored(self) -> None:
        """Surrogates, which represent invalid UTF-8, are escaped, and our parser restores the original bytes."""
        self.assertEqual(quoted("a\udcff"), '"a\\udcff"')
        self.assertEqual(json.loads(quoted("\udcff\udc80").encode()), "\udcff\udc80")

    @given(st.lists(st.sampled_from('a/ \x7f\xe9\u20ac\U0001f600"\\<>&\n\0\x1f\u2028\udcff')).map("".join))
    @settings(max_examples=60)
    def test_characters_are_escaped_one_by_one(self, text: str) -> None:
        """The encoding of a string consists of those of its characters."""
        escaped = "".join(quoted(character)[1:-1] for character in text)
        self.assertEqual(quoted(text), f'"{escaped}"')

    @given(st.text())
    def test_read_back(self, text: str) -> None:
        """Any string can be encoded and parsed again."""
        self.assertEqual(json.loads(quoted(text)), text)


_ESCAPED = r'"\"\\\n\r\t\u0000\b\f\u003c\u003e\u0026\u2028\u2029"'
