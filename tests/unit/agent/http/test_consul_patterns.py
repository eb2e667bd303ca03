"""Regular expressions have the meaning that they have in Go."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.agent.http.consul.catalog.filters import MAX_PROGRAM_SIZE
from twistedkv.agent.http.consul.catalog.patterns import compile_pattern

# Each pattern has a text that it matches, and one that it does not match.
CASES = (
    (r"\Aa\z", "a", "a\n"),
    ("a$", "a", "a\n"),
    ("(?m)^a$", "b\na\n", "ab"),
    ("(?s:.).", "\na", "\n\n"),
    (r"^\Q.(\E+\Q$", ".(($", "a($"),
    (r"\x{41}\x42\103\t\_", "ABC\t_", "ABCt_"),
    (r"\pL\p{^Greek}", "éa", "éλ"),
    ("[[:alpha:]][[:^alpha:]]", "aé", "é1"),
    (r"\w|\d|\s", "_", "é٣\v"),
    (r"[^\W\d]", "a", "1é"),
    (r"\ba\B", "éab", "aé"),
    ("a(?i)b|c", "C", "AB"),
    ("((?i)a)b", "Ab", "AB"),
    ("(?i)ss(?-i)a", "SSa", "ßa SSA"),
    ("(?U)^(?P<name>a+?)b*$", "aab", "b"),
    ("a{,3}", "a{,3}", "aa"),
    ("a{e<=1}", "a{e<=1}", "a"),
    ("^a{2,3}$", "aaa", "aaaa"),
    ("^[]a&&[-]+$", "]&[-", "b"),
    ("a" * 200 + "|b+$", "a" * 200, "ba"),
)


class PatternTests(SynchronousTestCase):
    def test_syntax_of_go(self):
        for pattern, *texts in CASES:
            compiled, _ = compile_pattern(pattern, MAX_PROGRAM_SIZE)
            self.assertEqual([bool(compiled.search(text)) for text in texts], [True, False], pattern)

    def test_invalid_patterns(self):
        for pattern in (
            *("(", ")", "[a", "[^]", "[b-a]", "[[:none:]]", "*", "a|*", "a{2,1}", "a{1001}", "\\"),
            *(r"\x{110000}", r"\p{None}", r"(a)\1", "(?=a)", "(?R)", "(?x)a"),
        ):
            self.assertRaises(ValueError, compile_pattern, pattern, MAX_PROGRAM_SIZE)

    def test_nesting_is_limited(self):
        for pattern in "(a{200}){200}", "((){200}){200}", "(" * 15 + "a" + ")+" * 15, "(" * 2000 + ")" * 2000:
            self.assertRaises(ValueError, compile_pattern, pattern, MAX_PROGRAM_SIZE)
