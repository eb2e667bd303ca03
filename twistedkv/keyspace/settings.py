"""Parses TOML, INI and Java's properties for ``import``. Values keep their spelling.

An error names the line, but does not show it, because it may contain a password.
"""

import re
import tomllib
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from twistedkv.files.lines import toml_problem
from twistedkv.keyspace.parsing import UNICODE_SPACE, WRONG_INDENTATION, RecordError, Unquoted, Warn

_TOML_TOKEN: Final = re.compile(
    r"""(?P<string> "{3} (?:[^\\]|\\.)*? "{3,5} | '{3} .*? '{3,5} | " (?:[^"\\]|\\.)* " | '[^']*' )
      | \#[^\n]* | (?P<bare> (?:\d{4}-\d\d-\d\d\ (?=\d))? [\w:.+-]+ ) | [][{}=,]""",
    re.VERBOSE | re.DOTALL,
)
_INI_SECTION: Final = re.compile(r"\[(.+)\]")
# A header or a setting, but not a==1 or http://a.
_INI_STATEMENT: Final = re.compile(r"\[[^][,]+\]\s*(?:[#;].*)?$|[\w.-][\w .\t[\]-]*(?:=(?!=)|:\s)")
_INI_COMMAND_OPTION: Final = re.compile(r"(?:[^=]* )?-")  # An option of a command, as in "pytest --cov=app".
_INI_OPEN_VALUE: Final = re.compile(r"[^=:]*[=:]")
_SWITCH: Final = re.compile(r"[\w.-]+")  # A name without a value, as in my.cnf.
PROPERTY_LINE: Final = re.compile(r"^(?:[ \t\f]|\\\n)*(?:[#!].*|(?P<line>(?:[^\\\n]|\\[\s\S])+))", re.MULTILINE)
_PROPERTY: Final = re.compile(r"(?P<name>(?:[^\\=: \t\f]|\\.)*)[ \t\f]*[=:]?[ \t\f]*(?P<value>.*)")
_BROKEN_ESCAPE: Final = re.compile(r"(?:[^\\]|\\.)*?\\u(?![0-9A-Fa-f]{4})")
_PROPERTY_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}


def read_toml(text: str) -> dict[str, Any]:
    """Parse TOML into tables and arrays, all of whose values are strings."""
    try:
        typed = tomllib.loads(text)
    except ValueError as error:
        raise RecordError(f"invalid TOML: {toml_problem(error, text)}") from None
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


def read_ini(text: str, warn: Warn) -> Iterator[dict[str, Any]]:
    """Each setting, in its section if it has one. Nothing is expanded or inherited from ``[DEFAULT]``."""
    section = None
    for number, (first, *more) in _ini_statements(text, warn):
        if header := _INI_SECTION.match(first):
            section = header[1]
            continue
        name, *values = (part.strip() for part in re.split("[=:]", first, maxsplit=1))
        if not (name if values else _SWITCH.fullmatch(name)):
            raise RecordError(f"invalid INI: line {number}: expected [section] or name = value")
        if re.match(UNICODE_SPACE, name):  # Spaces without width are not stripped.
            raise RecordError(f"invalid INI: line {number} {WRONG_INDENTATION}")
        if any(more) and not values:
            raise RecordError(f"invalid INI: line {number}: an indented line follows a name without a value")
        setting = {name: "\n".join([*values, *more]).rstrip()}
        yield setting if section is None else {section: setting}


def _ini_statements(text: str, warn: Warn) -> Iterator[tuple[int, list[str]]]:
    """For each section header and each setting, the number of its first line, and its lines without indentation.

    A line that is indented further than a setting continues its value, unless it is a setting or a header itself. After
    ``name =`` or a final comma it always does, because ``setup.cfg`` and supervisord have lists of settings there.
    """
    lines: list[str] = []
    start = indent = 0
    for number, line in enumerate(text.split("\n"), 1):
        content = line.strip()
        if content.startswith(("#", ";")) or not (content or lines):
            continue
        depth = len(line.expandtabs()) - len(line.expandtabs().lstrip())
        continues = not content or (bool(lines) and depth > indent and not _INI_SECTION.match(lines[0]))
        if continues and _INI_STATEMENT.match(content):
            if _INI_OPEN_VALUE.fullmatch(lines[0]):
                if not any(islice(lines, 1, None)):
                    warn(f"line {number} is indented further than line {start}, so it is a part of that value")
            elif not (lines[-1].endswith((",", "\\")) or _INI_COMMAND_OPTION.match(content)):
                continues = False
                if not (_INI_SECTION.match(content) or _SWITCH.fullmatch(lines[0])):
                    warn(f"line {number} is indented further than line {start}, but is read as a setting of its own")
        if continues:
            lines.append(content)
        else:
            if lines:
                yield start, lines
            start, lines, indent = number, [content], depth
    if lines:
        yield start, lines


def read_properties(text: str, warn: Warn = lambda text: None) -> Iterator[tuple[str, str]]:
    """The names and values of a ``.properties`` file. Source: ``java.util.Properties.load``."""
    number, counted_to = 1, 0
    for found in PROPERTY_LINE.finditer(text):
        number, counted_to = number + text.count("\n", counted_to, found.start()), found.start()
        line = re.sub(r"\\\n[ \t\f]*", "", found["line"] or "")
        parts = _PROPERTY.match(line)
        if _BROKEN_ESCAPE.match(line):
            raise RecordError(
                f"invalid properties: line {number}: \\u needs four hex digits; write a backslash as \\\\"
            )
        if re.match(UNICODE_SPACE, line):
            if line.strip():
                raise RecordError(f"invalid properties: line {number} {WRONG_INDENTATION}")
            warn(f"line {number} looks empty, but has a Unicode space, which becomes the name of a key")
        if parts and line.strip(" \t\f"):
            yield _unescape(parts["name"]), _unescape(parts["value"])


def _unescape(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 16)) if escape[1] else _PROPERTY_ESCAPES.get(escape[2], escape[2])

    units = re.sub(r"\\(?:u([0-9A-Fa-f]{4})|(.))", character, text)
    # The round trip joins pairs of surrogates.
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
