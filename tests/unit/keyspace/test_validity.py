"""The warning for a change that breaks JSON or YAML."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.validity import MAX_JSON_BYTES, MAX_YAML_BYTES, broken_format

JSON = b'{"a": 1}'
YAML = b"a: 1\nb: 2\n"


class BrokenFormatTests(SynchronousTestCase):
    def test_invalid_escape(self) -> None:
        """PyYAML raises none of its own errors for it."""
        self.assertIn("YAML", broken_format(b"k", YAML, b"a: !%C0%80 b\n"))

    def test_broken(self) -> None:
        """The warning names the format and the line, and quotes nothing."""
        for before, after, kind, line in (
            (JSON, b'{\n"a": 1\n"hunter2": 2}', "JSON", 3),
            (b" [1]", b"", "JSON", 1),
            (JSON, b"hunter2: 1\n", "JSON", 1),
            (JSON, b'["NaN",\nNaN]', "JSON", 2),
            (JSON, b'[\n"\xff"]', "JSON", 2),
            (JSON, b"\xef\xbb\xbf" + JSON, "JSON", 1),
            (b"\xef\xbb\xbf" + JSON, b"\xef\xbb\xbf{", "JSON", 1),
            (YAML, b"a: 1\nb: hunter2: x\n", "YAML", 2),
            (YAML, b"a:\n\tb: hunter2\n", "YAML", 2),
            (YAML, b"a: 1\nb: *hunter2\n", "YAML", 2),
            (YAML, b"hunter2: 1\nb: {c: 1}\nhunter2: 2\n", "YAML", 3),
            (YAML, b"a: 1\nb: \0", "YAML", 2),
            (b"- a\n- b", b"hunter2", "YAML", 1),
            (b"a: 1", b"a: 'hunter2", "YAML", 1),
        ):
            warning = broken_format(b"k", before, after)
            self.assertRegex(warning, rf"{kind}: line {line}\b", after)
            self.assertNotIn("hunter", warning)

    def test_not_broken(self) -> None:
        """There is no warning if the new value is valid, or if the old one had no structure."""
        for before, after in (
            (None, b"{"),
            (JSON, b"[" + b"1" * 10_000 + b"]"),
            (JSON, b"null"),
            (b"42", b"{"),
            (b"{", b"{{"),
            (b"plain words\nand more", b"a: b: c"),
            (b"Note: closed today", b"open"),
            (b"http://a:80", b"["),
            (b"[db]\nhost: a\n", b"[db"),
            (YAML, JSON),
            (YAML, b"a: &x {b: !Ref c}\nd: {<<: *x, b: b}\n---\na: 1\n"),
        ):
            self.assertEqual(broken_format(b"k", before, after), "", after)

    def test_named_yaml(self) -> None:
        """The name of a key tells that its value is YAML, even if it happens to be JSON too."""
        self.assertEqual(broken_format(b"a.yaml", JSON, YAML), "")
        self.assertIn("YAML", broken_format(b"a.yaml", JSON, b"{"))
        self.assertIn("YAML", broken_format(b"a.yml", b"a: 1", b"a"))

    def test_limits(self) -> None:
        """Aliases are not expanded, and what is too deep or too large is not checked."""
        bomb = b"a0: &a0 [x]\n" + b"".join(b"a%d: &a%d [*a%d, *a%d]\n" % (n + 1, n + 1, n, n) for n in range(200))
        self.assertIn("line 202", broken_format(b"k", bomb, bomb + b"]"))
        self.assertEqual(broken_format(b"k", JSON, b"[" * 500_000 + b"]" * 500_000), "")
        self.assertEqual(broken_format(b"k", YAML, b"- " * 10_000 + b"]"), "")
        self.assertEqual(broken_format(b"k", JSON, b"x" * (MAX_JSON_BYTES + 1)), "")
        self.assertEqual(broken_format(b"k", YAML, b"x" * (MAX_YAML_BYTES + 1)), "")

    @given(st.sampled_from([JSON, YAML]), st.binary() | st.text('{}[]:,-"\\\n &*!%?|>#aNU0').map(str.encode))
    def test_any_value(self, before: bytes, after: bytes) -> None:
        """Any value gets an answer in one line."""
        self.assertTrue(broken_format(b"k", before, after).isprintable())
