"""Parses TOML, INI and Java's properties for ``import``. Values keep their spelling.

An error names the line, but does not show it, because it may contain a password.
"""

from __future__ import annotations

import configparser
import re
import tomllib
from typing import Any, Final

from twistedkv.keyspace.formats import RecordError

_TOML_TOKEN: Final = re.compile(
    r"""(?P<string> "{3} (?:[^\\]|\\.)*? "{3,5} | '{3} .*? '{3,5} | " (?:[^"\\]|\\.)* " | '[^']*' )
      | \#[^\n]* | (?P<bare> (?:\d{4}-\d\d-\d\d\ (?=\d))? [\w:.+-]+ ) | [][{}=,]""",
    re.VERBOSE | re.DOTALL,
)
_NO_SECTION: Final = "\0"  # has the settings before the first section
_SWITCH: Final = re.compile(r"[\w.-]+")  # a name without a value, as in my.cnf
_PROPERTY_LINE: Final = re.compile(r"^(?:[ \t\f]|\\\n)*(?:[#!].*|(?P<line>(?:[^\\\n]|\\[\s\S])+))", re.MULTILINE)
_PROPERTY: Final = re.compile(r"(?P<name>(?:[^\\=: \t\f]|\\.)*)[ \t\f]*[=:]?[ \t\f]*(?P<value>.*)")
_BROKEN_ESCAPE: Final = re.compile(r"(?:[^\\]|\\.)*?\\u(?![0-9A-Fa-f]{4})")
_PROPERTY_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}


def read_toml(text: str) -> dict[str, Any]:
    """Tables and arrays, all of whose values are strings."""
    try:
        tomllib.loads(text)
    except ValueError as error:
        raise RecordError(f"invalid TOML: {error}") from None
    return tomllib.loads(_quote_values(text))


def _quote_values(text: str) -> str:
    """Put the numbers, dates and booleans of valid TOML in quotes. Otherwise ``0o755`` would become ``493``."""
    brackets: list[str] = []  # of the open arrays and inline tables
    is_value = False  # whether a value comes next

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


def read_ini(text: str) -> list[dict[str, Any]]:
    """The settings before the first section, and the sections. Nothing is expanded or inherited from ``[DEFAULT]``."""
    parser = _CaseSensitiveParser(interpolation=None, strict=False, allow_no_value=True, default_section="")
    try:
        parser.read_string(f"[{_NO_SECTION}]\n{text}")
    except (configparser.ParsingError, AttributeError) as error:
        errors = getattr(error, "errors", None)
        if not errors:  # an AttributeError, or since Python 3.13 a MultilineContinuationError
            raise RecordError("invalid INI: an indented line follows a name without a value") from None
        number, _ = errors[0]
        raise RecordError(f"invalid INI: line {number - 1}: expected [section] or name = value") from None
    sections: dict[str, dict[str, str]] = {}
    for section in parser.sections():
        for name, value in parser.items(section):
            if value is None and not _SWITCH.fullmatch(name):
                number = [line.strip() for line in text.split("\n")].index(name) + 1
                raise RecordError(f"invalid INI: line {number}: expected [section] or name = value")
            sections.setdefault(section, {})[name] = value or ""
    return [sections.pop(_NO_SECTION, {}), sections]


class _CaseSensitiveParser(configparser.ConfigParser):
    def optionxform(self, optionstr: str) -> str:
        return optionstr


def read_properties(text: str) -> dict[str, str]:
    """The names and values of a ``.properties`` file. Source: ``java.util.Properties.load``."""
    properties = {}
    for found in _PROPERTY_LINE.finditer(text):
        line = re.sub(r"\\\n[ \t\f]*", "", found["line"] or "")
        parts = _PROPERTY.match(line)
        if _BROKEN_ESCAPE.match(line):
            number = text.count("\n", 0, found.start()) + 1
            raise RecordError(
                f"invalid properties: line {number}: \\u needs four hex digits; write a backslash as \\\\"
            )
        if parts and line.strip(" \t\f"):
            properties[_unescape(parts["name"])] = _unescape(parts["value"])
    return properties


def _unescape(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 16)) if escape[1] else _PROPERTY_ESCAPES.get(escape[2], escape[2])

    units = re.sub(r"\\(?:u([0-9A-Fa-f]{4})|(.))", character, text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")  # joins pairs of surrogates
