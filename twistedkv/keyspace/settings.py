"""Parses TOML, Java's properties and ``.env`` for ``import``. Values keep their spelling.

An error names the line, but does not show it, because it may contain a password. tomlkit and python-dotenv take more
than twice as long, and javaproperties needs quadratic time for a value with many continued lines.
"""

import re
import tomllib
from collections.abc import Iterator
from typing import Any, Final

from twistedkv.files.lines import toml_problem
from twistedkv.keyspace.parsing import UNICODE_SPACE, WRONG_SPACE, RecordError, Unquoted, character_at

_TOML_TOKEN: Final = re.compile(
    r"""(?P<string> "{3} (?:[^\\]|\\.)*? "{3,5} | '{3} .*? '{3,5} | " (?:[^"\\]|\\.)* " | '[^']*' )
      | \#[^\n]* | (?P<bare> (?:\d{4}-\d\d-\d\d\ (?=\d))? [\w:.+-]+ ) | [][{}=,]""",
    re.VERBOSE | re.DOTALL,
)
_PROPERTY_LINE: Final = re.compile(r"^(?:[ \t\f]|\\\n)*(?:[#!].*|(?P<line>(?:[^\\\n]|\\[\s\S])+))", re.MULTILINE)
_PROPERTY: Final = re.compile(r"(?P<name>(?:[^\\=: \t\f]|\\.)*)[ \t\f]*[=:]?[ \t\f]*(?P<value>.*)")
_BROKEN_ESCAPE: Final = re.compile(r"(?:[^\\]|\\.)*?\\u(?![0-9A-Fa-f]{4})")
_PROPERTY_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}
_SPRING_DOCUMENT: Final = re.compile(r"^[#!]---[ \t]*$", re.MULTILINE)
_COMMENTS: Final = re.compile(r"(?:\s|#.*)*")
_VARIABLE: Final = re.compile(
    r"""(?:export[ \t]+)? (?P<name>[\w./-]+) [ \t]* =
          (?: [ \t]* '(?P<literal>[^']*)' | [ \t]* "(?P<escaped>(?:[^"\\]|\\[\s\S])*)"
            | (?![ \t]*['"]) (?P<bare>(?:[^ \t\n]|[ \t]+(?![ \t\#]))*) (?![^ \t\n]) )
          [ \t]* (?:\#.*)? $""",
    re.VERBOSE | re.MULTILINE,
)
_VARIABLE_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$"}


def read_toml(text: str) -> dict[str, Any]:
    """Parse TOML into tables and arrays, all of whose values are strings."""
    try:
        typed = tomllib.loads(text)
    except ValueError as error:
        found = character_at(text, error.pos) if isinstance(error, tomllib.TOMLDecodeError) else ""
        raise RecordError(f"invalid TOML: {toml_problem(error, text)}{found}") from None
    return dict(_mark_unquoted(tomllib.loads(_quote_values(text)), typed))


def _mark_unquoted(content: Any, typed: Any) -> Any:
    """Mark the strings of ``content`` that are numbers or booleans in ``typed``, which has the same structure."""
    if isinstance(content, dict):
        return {name: _mark_unquoted(value, typed[name]) for name, value in content.items()}
    if isinstance(content, list):
        return list(map(_mark_unquoted, content, typed))
    return Unquoted(content) if isinstance(typed, int | float) else content


def _quote_values(text: str) -> str:
    """Put the numbers, dates and booleans of valid TOML in quotes. Otherwise ``0o755`` would become ``493``."""
    brackets: list[str] = []  # The opening brackets of the open arrays and inline tables.
    is_value = False  # Whether a value comes next.

    def rewrite(token: re.Match[str]) -> str:
        nonlocal is_value
        word = token[0]
        if word == "=":
            is_value = True
        elif word == ",":
            is_value = brackets[-1] == "["
        elif word in ("[", "{") and is_value:
            brackets.append(word)
            is_value = word == "["
        elif word in ("]", "}") and brackets:
            brackets.pop()
            is_value = False
        elif is_value and token.lastgroup:
            is_value = False
            return f"'{word}'" if token["bare"] else word
        return word

    return _TOML_TOKEN.sub(rewrite, text)


def read_properties(text: str) -> Iterator[tuple[str, str]]:
    """The names and values of a ``.properties`` file. Source: ``java.util.Properties.load``."""
    if "spring.config.activate" in text and (separator := _SPRING_DOCUMENT.search(text)):
        number = text.count("\n", 0, separator.start()) + 1
        raise RecordError(f"line {number} begins another document for Spring; put each into a file of its own")
    number, counted_to = 1, 0
    for found in _PROPERTY_LINE.finditer(text):
        number, counted_to = number + text.count("\n", counted_to, found.start()), found.start()
        line = re.sub(r"\\\n[ \t\f]*", "", found["line"] or "")
        parts = _PROPERTY.match(line)
        if _BROKEN_ESCAPE.match(line):
            raise RecordError(f"line {number}: \\u needs four hex digits; write a backslash as \\\\")
        if UNICODE_SPACE.match(line):
            raise RecordError(f"line {number}: {WRONG_SPACE}")
        if parts and line.strip(" \t\f"):
            yield _unescape(parts["name"]), _unescape(parts["value"])


def _unescape(text: str) -> str:
    if "\\" not in text:
        return text

    def character(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 16)) if escape[1] else _PROPERTY_ESCAPES.get(escape[2], escape[2])

    units = re.sub(r"\\(?:u([0-9A-Fa-f]{4})|(.))", character, text)
    # The round trip joins pairs of surrogates.
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")


def read_variables(text: str) -> Iterator[tuple[str, str]]:
    """The names and values in a ``.env`` file. References to variables are not expanded."""
    at = 0
    while (comments := _COMMENTS.match(text, at)) and (at := comments.end()) < len(text):
        found = _VARIABLE.match(text, at)
        if found is None:
            line = text.count("\n", 0, at) + 1
            problem = "expected NAME=value; a value in quotes must end with its quote"
            raise RecordError(f"line {line}: {WRONG_SPACE if UNICODE_SPACE.match(text, at) else problem}")
        if found["escaped"]:
            value = re.sub(r"\\(.)", lambda escape: _VARIABLE_ESCAPES.get(escape[1], escape[0]), found["escaped"])
        else:
            value = found["literal"] or (found["bare"] or "").strip(" \t")
        yield found["name"], value
        at = found.end()
