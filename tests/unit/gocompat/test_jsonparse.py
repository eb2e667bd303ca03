"""Parsing JSON as leniently as Go."""

import json
import sys

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.gocompat.jsonparse import MAX_DEPTH, IncompleteJSONError, JSONError, next_value
from twistedkv.gocompat.jsontext import loads

# The parser of the standard library fails on these levels, and leaves them to the one without recursion.
DEPTH = 2_000

values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=4),
    max_leaves=20,
)


class NextValueTests(SynchronousTestCase):
    """Reading values from a stream."""

    def test_values_in_a_row(self) -> None:
        """Each call returns a value and its end; None at the end of the text."""
        text = ' {"a":1}[2] null\n'
        position = 0
        found = []
        while step := next_value(text, position):
            value, position = step
            found.append(value)
        self.assertEqual(found, [{"a": 1}, [2], None])

    def test_incomplete_values(self) -> None:
        """Text that ends between the tokens of a value is reported as incomplete, other errors are not."""
        for text in ("{", "[", '{"a" ', '{"a":\n', '{"a":1', "[1, ", '[{"a":[1]\n'):
            self.assertRaises(IncompleteJSONError, next_value, text)
            self.assertRaises(IncompleteJSONError, next_value, "[" * DEPTH + text)
        for text in ("x", "[1 2", "{5", "[tru\n", "[NaN"):
            error = self.assertRaises(JSONError, next_value, text)
            self.assertNotIsInstance(error, IncompleteJSONError)

    def test_depth_is_limited(self) -> None:
        """Go's limit for nested arrays and objects is ours."""
        self.assertIsNotNone(next_value("[" * MAX_DEPTH + "]" * MAX_DEPTH))
        self.assertRaises(JSONError, next_value, "[" * (MAX_DEPTH + 1) + "]" * (MAX_DEPTH + 1))

    def test_depth_is_limited_without_a_recursion_error(self) -> None:
        """The limit also holds although Python's decoder can go deeper. It does not limit the width."""
        self.addCleanup(sys.setrecursionlimit, sys.getrecursionlimit())
        sys.setrecursionlimit(2 * MAX_DEPTH)
        deepest = '[{"a":' * (MAX_DEPTH // 2) + "1" + "}]" * (MAX_DEPTH // 2)
        self.assertIsNotNone(next_value(deepest[:-1] + ",[]]"))
        self.assertRaises(JSONError, next_value, f"[{deepest}]")
        self.assertEqual(next_value(f"[{'[],' * MAX_DEPTH}[]]")[0], [[]] * (MAX_DEPTH + 1))


class LoadsTests(SynchronousTestCase):
    """Parsing."""

    def test_any_depth(self) -> None:
        """Forty thousand nested levels can be parsed."""
        depth = 20_000
        found = loads('{"a":[' * depth + "7" + "]}" * depth)
        for _ in range(depth):
            (found,) = found["a"]
        self.assertEqual(found, 7)

    @given(values, st.sampled_from((None, 2)))
    @settings(max_examples=40)
    def test_same_result_as_the_standard_library(self, value: object, indent: int | None) -> None:
        """The parser without recursion returns the same as the standard library's."""
        text = json.dumps(value, indent=indent)
        self.assertEqual(_in_lists(f" {text}\n"), value)

    @given(st.text(alphabet='{}[]",:1a\\ -.e', max_size=12))
    @settings(max_examples=80)
    def test_same_errors_as_the_standard_library(self, text: str) -> None:
        """The parser rejects the same input as the standard library's parser."""
        try:
            wanted = json.loads(text)
        except ValueError:
            self.assertRaises(ValueError, _in_lists, text)
        else:
            self.assertEqual(_in_lists(text), wanted)

    def test_syntax_errors(self) -> None:
        """Every kind of syntax error is detected."""
        for text in ("", "{", "[", "[1", "[1,", "[1 2]", "{1:2}", '{"a"}', '{"a" 1}', '{"a":1,}', "[]]", "1 1", "tru"):
            self.assertRaises(ValueError, _in_lists, text)
        self.assertRaises(ValueError, loads, "[" * 20_000)


def _in_lists(text: str) -> object:
    """Parse ``text`` within so many arrays that the parser without recursion has to do it."""
    found = loads("[" * DEPTH + text + "]" * DEPTH)
    for _ in range(DEPTH):
        (found,) = found
    return found
