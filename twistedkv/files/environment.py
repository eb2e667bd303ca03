"""Reads a file of variables as ``EnvironmentFile=`` in systemd.exec(5) does.

systemd starts a service even if it ignores a line, or takes shell syntax literally. Such lines are refused here.
"""

from __future__ import annotations

import re
from typing import Final

# Before version 254, systemd continues a comment that ends with a backslash. That matters only before an assignment.
_COMMENTS: Final = re.compile(r"(?:[ \t\r\n]|[#;][^\r\n\0]*(?![^\r\n\0]|(?<=\\)\n[ \t]*\w))*")
# A byte order mark makes systemd ignore the first line, which does no harm if that line sets nothing.
_HARMLESS_MARK: Final = re.compile(r"\A\ufeff(?=(?:[#;][^=\r\n]*)?(?:[\r\n]|\Z))")
_ASSIGNMENT: Final = re.compile(
    r"""(?P<name>[A-Za-z_][A-Za-z0-9_]*) [ \t]* = [ \t]*
        (?: '(?P<single>[^']*)' | "(?P<double>(?:[^"\\]|\\.)*)"
          | (?!['"]) (?P<bare>(?:[ \t]* (?:[^ \t\r\n\\]|\\.?))*) )?
        [ \t]* (?P<rest>[^\r\n]*)""",
    re.VERBOSE | re.DOTALL,
)
_BARE_ESCAPE: Final = re.compile(r"\\(?:\n|(.)|\Z)")
_QUOTED_ESCAPE: Final = re.compile(r'\\(?:\n|(["\\`$]))')
# A dollar sign before other text is more likely a part of a password.
_EXPANSION: Final = re.compile(r"\$[{(]|\$[A-Z][A-Z0-9_]+\b|\A\$[a-z_]+\Z|`.+`")
# systemd ignores the whole file if a value has invalid UTF-8 or one of Unicode's noncharacters.
_PLANE_ENDS: Final = "".join(chr(plane << 16 | end) for plane in range(17) for end in (0xFFFE, 0xFFFF))
_NOT_TEXT: Final = re.compile(rf"[\0\ud800-\udfff\ufdd0-\ufdef{_PLANE_ENDS}]")

_ENCODING: Final = "systemd requires UTF-8 without a byte order mark; save the file in that encoding"
_OR_QUOTE: Final = "or, if it belongs to the value, put the whole value in single quotes"


def parse_environment(data: bytes) -> dict[str, str]:
    """Return the variables that systemd gives a service.

    Raises:
        ValueError: a line is refused. The message has its number and the correction, but none of its text, which may
            be a password.
    """
    text = _HARMLESS_MARK.sub("", data.decode("utf-8", "surrogateescape"))
    variables: dict[str, str] = {}
    at = 0
    while (at := _after_comments(text, at)) < len(text):
        found = _ASSIGNMENT.match(text, at)
        mistake = _mistake_in(found) if found else _why_ignored(text[at:].partition("\n")[0])
        if mistake or not found:
            line = text.count("\n", 0, at) + 1
            raise ValueError(f"line {line}: {mistake}")
        variables[found["name"]] = _value(found)
        at = found.end()
    return variables


def _after_comments(text: str, at: int) -> int:
    found = _COMMENTS.match(text, at)
    return found.end() if found else at


def _value(found: re.Match[str]) -> str:
    if found["double"]:
        return _QUOTED_ESCAPE.sub(r"\1", found["double"])
    return found["single"] or _BARE_ESCAPE.sub(r"\1", found["bare"] or "")


def _why_ignored(line: str) -> str:
    if line.startswith(("#", ";")):
        return "systemd may continue this comment on the next line; remove the backslash at its end"
    if line.startswith("\ufeff") or _NOT_TEXT.search(line):
        return _ENCODING
    if re.match(r"export\s", line):
        return "systemd ignores a line that begins with `export`; remove that word, and write NAME=value"
    return "systemd ignores this line; write NAME=value, with only letters, digits and _ in the name"


def _mistake_in(found: re.Match[str]) -> str:
    """Why an assignment probably does not do what its author meant; empty if it does."""
    # Escaped punctuation is meant literally, so it is masked.
    masked = re.sub(r"\\[^\w\r\n]", "-", found[0].partition("=")[2])
    bare = masked if found["bare"] else ""
    expandable = "" if found["single"] else masked.strip(' \t"')
    is_command = found["name"].endswith("_COMMAND")  # Its value may have a script for `sh -c`.
    rules = (
        (_NOT_TEXT.search(found[0]), _ENCODING),
        (
            found["rest"].startswith(("#", ";")) or re.search(r"\s#" if is_command else r"\s[#;]", bare),
            f"systemd reads the comment as a part of the value; move it to a line of its own, {_OR_QUOTE}",
        ),
        (found["rest"], "a value that begins with a quote must end with it; put one pair of quotes around all of it"),
        ("\\\r" in expandable, "systemd does not continue a line that ends with CRLF; write the value on one line"),
        (re.search(r"\\\w", bare), f"systemd drops the backslash; remove it, {_OR_QUOTE}"),
        (
            not is_command and _EXPANSION.search(expandable),
            f"systemd does not expand a variable or a command; replace it with its result, {_OR_QUOTE}",
        ),
        (
            not is_command and re.search(r"\S\s+[A-Z]+_[A-Z0-9_]+=", bare),
            f"systemd reads the next variable as a part of this value; move it to a line of its own, {_OR_QUOTE}",
        ),
    )
    return next((message for applies, message in rules if applies), "")
