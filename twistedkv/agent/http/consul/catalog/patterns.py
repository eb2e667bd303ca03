"""Compiles regular expressions in the syntax of Go and RE2 with the package ``regex``, which has a timeout.

Each token is rewritten, because ``regex`` gives many of them another meaning. It also expands repetitions while it
compiles, without a limit, so the size is checked first.
"""

import re
from dataclasses import dataclass, field
from typing import Final

import regex

_MAX_REPETITIONS: Final = 1000  # As in Go.
_MEMBERS_PER_UNIT: Final = 4  # This many characters, ranges and named classes in brackets add one to the size.
# regex prepares the search for a literal string in cubic time, and ignores the timeout meanwhile. So the characters of
# a longer pattern are separated by \K, which always matches.
_MAX_LITERAL_LENGTH: Final = 128

_NAMED_CLASS: Final = r"\\[dswDSW] | \\[pP](?:\{\^?\w+\}|\w)"
_CHARACTER: Final = r"\\x\{[0-9a-fA-F]+\} | \\x[0-9a-fA-F]{2} | \\[0-7]{1,3} | \\. | ."
_MEMBER: Final = re.compile(
    rf"(?P<named> \[:\^?\w+:\] | {_NAMED_CLASS}) | (?P<low>{_CHARACTER}) (?:-(?!\])(?P<high>{_CHARACTER}))?",
    re.VERBOSE | re.DOTALL,
)
_TOKEN: Final = re.compile(
    rf"""\\Q (?P<quoted>.*?) (?:\\E|\Z)
      | (?P<open> \( (?:\?P?<\w+> | \? (?P<on>[imsU]*) (?:-(?P<off>[imsU]+))? [:)])? )
      | (?P<repeat> [*+?] | \{{ (?P<min>0|[1-9][0-9]*) (?:,(?P<max>0|[1-9][0-9]*)?)? \}} ) \??
      | (?P<set> \[\^?+ ) (?P<members> (?>{_MEMBER.pattern})+? ) \]
      | (?P<class>{_NAMED_CLASS}) | {_CHARACTER}""",
    re.VERBOSE | re.DOTALL,
)
_SYMBOLS: Final = {"^": "^", "$": r"\Z", ".": ".", r"\A": "^", r"\z": r"\Z", r"\C": "(?s:.)"}
_SYMBOLS.update({r"\b": r"(?a:\b)", r"\B": r"(?a:\B)"})
_FLAG_OF_SYMBOL: Final = {"^": "m", "$": "m", ".": "s"}
_CONTROLS: Final = dict(zip("afnrtv", "\a\f\n\r\t\v", strict=True))
_ASCII_CLASSES: Final = {
    "d": "0-9",
    "s": r"\t\n\f\r ",
    "w": "0-9A-Za-z_",
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "ascii": r"\x00-\x7f",
    "blank": r"\t ",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r"\t-\r ",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}


@dataclass(slots=True)
class _PatternGroup:
    """An open group, with its current flags, and the translation and size of each of its parts."""

    flags: set[str]
    separator: str
    parts: list[tuple[str, int]] = field(default_factory=list)

    def add(self, text: str, size: int = 1) -> None:
        self.parts.append((f"(?i:{text})" if "i" in self.flags else text, size))

    def repeat(self, token: re.Match[str]) -> None:
        """Repeat the last part. Greediness is dropped, because it does not decide whether a text matches."""
        low, high = int(token["min"] or token["repeat"] == "+"), int(token["max"] or 0)
        if not self.parts or self.parts[-1][0] == "|" or max(low, high) > _MAX_REPETITIONS:
            raise regex.error(f"{token[0]} repeats nothing, or more than {_MAX_REPETITIONS} times")
        text, size = self.parts.pop()
        self.parts.append((f"(?:{text}{token['repeat']})", size * max(low + 1, high)))

    def closed(self) -> tuple[str, int]:
        return f"(?:{self.separator.join(text for text, _ in self.parts)})", sum(size for _, size in self.parts) or 1


def compile_pattern(pattern: str, max_size: int) -> tuple[regex.Pattern[str], int]:
    """Return a pattern that tells whether a text has a match, and its size. Raises ValueError."""
    try:
        text, size = _translate(pattern)
        if size > max_size:
            raise ValueError("its patterns are too large")
        # Version 1 has nested classes. Without -f, it would match "ss" with "ß".
        return regex.compile(f"(?-f){text}", regex.VERSION1, cache_pattern=False), size
    except regex.error as error:  # Its position refers to the translation.
        raise ValueError(f"the pattern is not valid: {str(error).partition(' at position')[0]}") from None
    except RecursionError:
        raise ValueError("the pattern is nested too deeply") from None


def _translate(pattern: str) -> tuple[str, int]:
    groups = [_PatternGroup(set(), r"\K" if len(pattern) > _MAX_LITERAL_LENGTH else "")]
    for token in _TOKEN.finditer(pattern):
        text, group = token[0], groups[-1]
        if token["open"]:
            flags = group.flags.union(token["on"] or "").difference(token["off"] or "")
            if text.endswith(")"):
                group.flags = flags
            else:
                groups.append(_PatternGroup(flags, group.separator))
        elif text == ")" and len(groups) > 1:
            groups[-2].parts.append(groups.pop().closed())
        elif text in (")", "["):
            raise regex.error(f"unmatched {text}")
        elif text == "|":
            group.parts.append((text, 1))
        elif token["repeat"]:
            group.repeat(token)
        elif token["set"] or token["class"]:
            members = [_member(each) for each in _MEMBER.finditer(token["members"] or text)]
            count = sum(1 + member.count("-") for member in members)
            group.add(f"{token['set'] or '['}{''.join(members)}]", 1 + count // _MEMBERS_PER_UNIT)
        elif text in _SYMBOLS:
            flag = _FLAG_OF_SYMBOL.get(text)
            group.parts.append((f"(?{flag}:{text})" if flag in group.flags else _SYMBOLS[text], 1))
        else:
            for character in _character(text) if token["quoted"] is None else token["quoted"]:
                group.add(_literal(character))
    if len(groups) > 1:
        raise regex.error("unmatched (")
    return groups[0].closed()


def _member(member: re.Match[str]) -> str:
    """Translate a character, a range or a named class within brackets."""
    if not (text := member["named"]):
        return "-".join(_literal(_character(end)) for end in member.group("low", "high") if end)
    if text[1] in "pP":
        return text if "{" in text else f"{text[:2]}{{{text[2]}}}"
    if (ranges := _ASCII_CLASSES.get(text.strip("\\[:^]").lower())) is None:
        raise regex.error(f"unknown class {text}")
    return f"[^{ranges}]" if "^" in text or text.isupper() else ranges


def _character(token: str) -> str:
    if not token.startswith("\\"):
        return token
    name = token[1:]
    if name == "0" or len(name) > 1:
        code = int(name.strip("x{}"), 16 if name[0] == "x" else 8)
        if code <= 0x10FFFF:
            return chr(code)
    elif name in _CONTROLS or (name and not name.isalnum()):
        return _CONTROLS.get(name, name)
    raise regex.error(f"unknown escape sequence {token}")


def _literal(character: str) -> str:
    return character if character.isalnum() else f"\\{character}"
