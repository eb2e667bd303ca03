"""Reads a file of variables as ``EnvironmentFile=`` in systemd.exec(5) does.

systemd starts a service even if it ignores a line, or takes shell syntax literally. Such lines are reported here.
"""

import re
from typing import Final

# Before version 254, systemd continues a comment that ends with a backslash. That matters only before an assignment.
_COMMENTS: Final = re.compile(r"(?:[ \t\r\n]|[#;][^\r\n\0]*(?![^\r\n\0]|(?<=\\)\n[ \t]*\w))*")
# A byte order mark makes systemd ignore the first line, which does no harm if that line sets nothing.
_HARMLESS_MARK: Final = re.compile(r"\A\ufeff(?=(?:[#;][^=\r\n]*)?(?:[\r\n]|\Z))")
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_QUOTED: Final = re.compile(r"""(?:'([^']*)'?|"((?:[^"\\]|\\.?)*)"?)[ \t]*""", re.DOTALL)
# A value is any number of quoted parts, and then bare text. A quote that is not closed takes the rest of the file.
_STATEMENT: Final = re.compile(
    rf"""[#;][^\r\n]* | (?P<name>.[^=\r\n]*)
        (?: = [ \t]* (?P<quoted>(?:{_QUOTED.pattern})*) (?P<bare>(?:[ \t]* (?:[^ \t\r\n\\]|\\.?))*) )?""",
    re.VERBOSE | re.DOTALL,
)
_ONE_PAIR: Final = re.compile(r"""(?:'[^']*'|"(?:[^"\\]|\\.)*")[ \t]*""", re.DOTALL)
_BARE_ESCAPE: Final = re.compile(r"\\(?:[\r\n]|(.)|\Z)")
_QUOTED_ESCAPE: Final = re.compile(r'\\(?:\n|(["\\`$])|\Z)')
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
        ValueError: a value is not text, or a line is doubtful. The message has the line's number and the correction,
            but none of its text, which may be a password.
    """
    text = _HARMLESS_MARK.sub("", data.decode("utf-8", "surrogateescape"))
    variables: dict[str, str] = {}
    at = 0
    while found := _STATEMENT.match(text, _after_comments(text, at)):
        at, name = found.end(), (found["name"] or "").rstrip(" \t")
        if found["bare"] is not None and _NAME.fullmatch(name):
            variables[name], mistake = _value(found), _mistake_in(name, found)
        else:
            mistake = _why_ignored(found[0])
        is_unreadable = _NOT_TEXT.search(found[0])
        if mistake or is_unreadable:
            line = text.count("\n", 0, found.start()) + 1
            raise ValueError(f"line {line}: {_ENCODING if is_unreadable else mistake}")
    return variables


def _after_comments(text: str, at: int) -> int:
    found = _COMMENTS.match(text, at)
    return found.end() if found else at


def _value(found: re.Match[str]) -> str:
    parts = [single + _QUOTED_ESCAPE.sub(r"\1", double) for single, double in _QUOTED.findall(found["quoted"])]
    return "".join(parts) + _BARE_ESCAPE.sub(r"\1", found["bare"])


def _why_ignored(line: str) -> str:
    if line.startswith(("#", ";")):
        return "systemd may continue this comment on the next line; remove the backslash at its end"
    if line.startswith("\ufeff"):
        return _ENCODING
    if re.match(r"export\s", line):
        return "systemd ignores a line that begins with `export`; remove that word, and write NAME=value"
    return "systemd ignores this line; write NAME=value, with only letters, digits and _ in the name"


def _mistake_in(name: str, found: re.Match[str]) -> str:
    """Why an assignment probably does not do what its author meant; empty if it does."""
    quoted, rest = found["quoted"], found["bare"]
    # Escaped punctuation is meant literally, so it is masked.
    masked = re.sub(r"\\[^\w\r\n]", "-", found[0].partition("=")[2])
    bare = "" if quoted else masked
    expandable = "" if quoted.startswith("'") else masked.strip(' \t"')
    is_command = name.endswith("_COMMAND")  # Its value may have a script for `sh -c`.
    rules = (
        (
            (quoted and rest.startswith(("#", ";"))) or re.search(r"\s#" if is_command else r"\s[#;]", bare),
            f"systemd reads the comment as a part of the value; move it to a line of its own, {_OR_QUOTE}",
        ),
        (
            quoted and not _ONE_PAIR.fullmatch(quoted + rest),
            "a value that begins with a quote must end with it; put one pair of quotes around all of it",
        ),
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
