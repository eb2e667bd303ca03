"""Removes the lines of a template that have only tags from its output, without joining other lines.

Jinja2's ``trim_blocks`` drops the line end after every block tag and comment, also if text comes before it on the line.
So such tags get Jinja2's own sign to keep it, ``+%}``, before the template is compiled. No line changes its number.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from jinja2 import Environment

END_LINE: Final = "_end_line"  # The name under which the Jinja2 environment must have the filter end_line.

type _Tag = re.Match[str]
# A block tag or a comment, with the signs inside its delimiters. A comment has no name.
_TAG: Final = re.compile(r"\{(?:(%)|#)(?P<before>[-+]?)(?(1)\s*(?P<name>\w*)).*?(?P<after>[-+]?)[%#]\}", re.DOTALL)
_CAPTURE: Final = re.compile(r"\{%[-+]?\s*(macro\b|set\b[^=|]*(\||\Z))")  # Such a block stores its text.
_LINE_END: Final = re.compile(r"\s*?\n")


@dataclass(slots=True)
class _Line:
    """A template's line, as far as it has been scanned."""

    has_text: bool = False
    first_tag: _Tag | None = None
    inclusion: tuple[_Tag, _Tag] | None = None  # The first and the last tag of an `include` or a `block`.


def with_whole_lines(source: str, filename: str) -> str:
    """The source to compile with ``trim_blocks`` and ``lstrip_blocks``. Raises TemplateSyntaxError."""
    source = re.sub(r"\r\n?", "\n", source)  # As in Jinja2's lexer.
    pieces = pairwise([(0, ""), *sorted(set(_insertions(source, filename))), (len(source), "")])
    return "".join(text + source[start:end] for (start, text), (end, _) in pieces)


def end_line(text: str, line_end: str) -> str:
    """Add the last line end to an included file or a block that lacks it."""
    return text if not text or text.endswith("\n") else text + line_end


def _insertions(source: str, filename: str) -> Iterator[tuple[int, str]]:
    """Each position at which a text has to be inserted, with that text."""
    line = _Line()
    interrupted: list[_Line] = []  # The lines on which a macro or a `set` block has begun.
    branches: list[_Tag] = []  # The `if`, `for` and `else` tags that are open.
    blocks: list[_Tag] = []
    extends = False  # Whether the template extends another one, which then writes the outermost blocks.
    for tag in _parts(source, filename):
        if isinstance(tag, str):
            line = _Line() if "\n" in tag else line
            line.has_text |= bool(tag.rpartition("\n")[2].strip())
            continue
        match tag["name"]:
            case "macro" | "set" if _CAPTURE.match(tag[0]):
                interrupted.append(line)
                line = _Line()
            case "endmacro" | "endset" if interrupted:
                line = interrupted.pop()
            case "extends":
                extends = True
            case "include":
                line.inclusion = tag, tag
            case "block":
                blocks.append(tag)
            case "endblock" if blocks:
                block = blocks.pop()
                line.inclusion = (block, tag) if blocks or not extends else line.inclusion
            case "else" | "endif" | "endfor" if branches:
                first = branches.pop()
                is_joined_on_purpose = tag["before"] == "-" and first["before"] != "-"
                # If a loop ends within a line, only the line end after its `for` tag separates its rounds.
                if first["name"] == "for" and line.has_text and not is_joined_on_purpose and _is_trimmed(first):
                    yield first.start("after"), "+"
        if tag["name"] in ("if", "for", "else"):
            branches.append(tag)
        line.first_tag = line.first_tag or tag
        if _is_trimmed(tag) and line.has_text:
            yield tag.start("after"), "+"
            if not line.first_tag["before"]:
                yield line.first_tag.start("before"), "+"  # This keeps the indentation.
        elif _is_trimmed(tag):
            if line.inclusion:  # Its output must end with a line end, which the included text may lack.
                yield line.inclusion[0].start("name"), f"filter {END_LINE} %}}{{% "
                yield line.inclusion[1].start("after"), " %}{% endfilter "
            line = _Line()  # A {%- on the next line may hide the line end.
        elif tag["after"] == "-" and _LINE_END.match(source, tag.end()):
            line = _Line()


def _is_trimmed(tag: _Tag) -> bool:
    return tag.string.startswith("\n", tag.end()) and not tag["after"] and tag["name"] != "raw"


def _parts(source: str, filename: str) -> Iterator[_Tag | str]:
    """The tags, and the text between them, in which ``{{`` stands for an expression."""
    position = tag_start = 0
    for _, kind, token in Environment(keep_trailing_newline=True).lex(source, filename, filename):
        start = source.index(token, position)  # The lexer skips the white space before {%-.
        position = start + len(token)
        if kind in ("block_begin", "comment_begin", "raw_begin", "raw_end"):
            tag_start = start
        if kind in ("block_end", "comment_end", "raw_begin", "raw_end"):
            yield _TAG.fullmatch(source, tag_start, start + len(token.rstrip())) or ""
        elif kind in ("data", "variable_begin"):
            yield token
        elif kind == "variable_end" and "\n" in token:
            yield "\n"
