"""Parses the dialects of INI for ``import``. An error never shows a line, because it may contain a password.

``cnf`` is MySQL's dialect, and ``python-ini`` that of ``configparser``. ``ini`` is PHP's, but refuses a line that the
others read differently. For example:

    line            ini        cnf        python-ini
    a = "x" ; y     x          refused    "x" ; y
    a = x # y       refused    x          x # y
    a = x;y         refused    x;y        x;y

``configparser`` does not tell the line of a setting, which these errors need.
"""

import re
from typing import Any, Final

from twistedkv.keyspace.parsing import UNICODE_SPACE, WRONG_SPACE, RecordError, repeated_name

_SECTION: Final = re.compile(r"\[\s*+([^][]+)\]\s*(?:[#;].*)?")
_SWITCH: Final = re.compile(r"([\w.-]+)(?:\s+[#;].*)?")  # A name without a value.
_SETTING: Final = re.compile(r"([^[=:][^=:]*)([=:])(.*)")
_MYSQL_SETTING: Final = re.compile(r"([^[=][^=]*)(=)(.*)")
_QUOTED: Final = re.compile(r"""\s*(?:"((?:[^"\\]|\\.)*+)"|'([^']*)')\s*(?:[#;].*)?""")
_BEFORE_HASH: Final = re.compile(r"""(?:[^#"']++|"(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?)*+""")
_SEMICOLON_COMMENT: Final = re.compile(r"\s;")
_UNCLEAR_COMMENT: Final = re.compile(r";|\s#")
_MYSQL_ESCAPES: Final = {"b": "\b", "t": "\t", "n": "\n", "r": "\r", "s": " ", "\\": "\\", '"': '"', "'": "'"}
_OR_PYTHON: Final = "or use --format=python-ini if a Python program reads the file"


def read_ini(text: str, dialect: str) -> list[dict[str, Any]]:
    """The settings before the first section, and the sections. Nothing is expanded or inherited from ``[DEFAULT]``."""
    sections: dict[str, dict[str, list[str]]] = {"": {}}  # Each value is a list of lines.
    first_lines: dict[tuple[str, str], int] = {}  # The name is empty for the section itself.
    section, indent = "", 0
    value: list[str] = []  # The value that an indented line would continue.
    for number, line in enumerate(text.split("\n"), 1):
        content, depth = line.strip(), len(line) - len(line.lstrip())
        if content.startswith(("#", ";")) or not (content or value):
            continue
        try:
            if not content or (value and depth > indent and dialect != "cnf"):
                if content and dialect == "ini":
                    raise ValueError(f"only some programs join an indented line to the value; align it, {_OR_PYTHON}")
                value.append(content)
                continue
            if header := _SECTION.fullmatch(content):
                section, name, value = header[1].rstrip(), "", []
                sections.setdefault(section, {})
            else:
                name, value = _setting(content, dialect)
                sections[section][name], indent = value, depth
        except ValueError as error:
            raise RecordError(f"line {number}: {error}") from None
        first = first_lines.setdefault((section, name), number)
        if first != number and (name or dialect != "cnf"):  # MySQL joins the sections of one name.
            raise repeated_name(first, number)
    joined = {section: {name: _joined(lines) for name, lines in each.items()} for section, each in sections.items()}
    return [joined.pop(""), {section: settings for section, settings in joined.items() if settings}]


def _joined(lines: list[str]) -> str:
    return "\n".join(lines).rstrip() if any(lines[1:]) else "".join(lines)


def _setting(line: str, dialect: str) -> tuple[str, list[str]]:
    """The name in a line, and a list that has its value, if there is one."""
    if switch := _SWITCH.fullmatch(line):
        return switch[1], []
    if line.startswith(("!include", ".include")):
        raise ValueError("directives such as !includedir are not followed; remove the line, and import each file")
    if UNICODE_SPACE.match(line):  # Spaces without width are not stripped.
        raise ValueError(WRONG_SPACE)
    if not (found := (_MYSQL_SETTING if dialect == "cnf" else _SETTING).fullmatch(line)):
        raise ValueError("expected [section] or name = value")
    name, separator, text = found.groups()
    if dialect == "python-ini":
        return name.rstrip(), [text.lstrip()]
    if separator == ":" and "=" in text and not text[0].isspace():
        raise ValueError(f"programs disagree on whether the name ends at : or at =; use --format=cnf, {_OR_PYTHON}")
    return name.rstrip(), [_mysql_value(text) if dialect == "cnf" else _php_value(text)]


def _php_value(text: str) -> str:
    if quoted := _QUOTED.fullmatch(text):
        return quoted[2] if quoted[1] is None else re.sub(r'\\([\\"$])', r"\1", quoted[1])
    value, *comment = _SEMICOLON_COMMENT.split(text, maxsplit=1)
    if '"' in value or value.lstrip().startswith("'"):
        advice = 'put all of it in one pair of quotes on one line, write \\" and \\\\ inside double quotes'
        raise ValueError(f"programs disagree on the quotes in this value; {advice}, {_OR_PYTHON}")
    if _UNCLEAR_COMMENT.search(value) or (comment and value.count("'") % 2):
        raise ValueError(
            f"programs disagree on whether this ; or # begins a comment; put the value in quotes, {_OR_PYTHON}"
        )
    return value.strip()


def _mysql_value(text: str) -> str:
    before = _BEFORE_HASH.match(text)
    value = before[0].strip() if before else ""
    if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"":
        value = value[1:-1]
    elif _SEMICOLON_COMMENT.search(f" {value}"):
        raise ValueError("MySQL reads ; as a part of the value; begin a comment with #, or put the value in quotes")
    return re.sub(r"\\(.)", lambda escape: _MYSQL_ESCAPES.get(escape[1], escape[0]), value)
