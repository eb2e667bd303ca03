"""Removes the lines of a template that have only tags from its output, without joining other lines.

Jinja2's ``trim_blocks`` drops the line end after every block tag and comment, also if text comes before it on the line.
So such tags get Jinja2's own sign to keep it, ``+%}``, before the template is compiled. No line changes its number.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from jinja2 import Environment

END_LINE: Final = "_end_line"  # The name under which the Jinja2 environment must have the filter end_line.

_BEGINS: Final = ("block_begin", "comment_begin", "raw_begin", "raw_end")
_ENDS: Final = ("block_end", "comment_end", "raw_begin", "raw_end")
_DELIMITER_LENGTH: Final = 2  # The length of {% and %}, and of {# and #}.


@dataclass(slots=True)
class _Tag:
    """A block tag or a comment.

    Attributes:
        start, end: positions in the source.
        words: the names and operators of a block tag.
        joins: it ends with ``-%}``, which removes a line end.
        opening: for an ``endblock`` that is written where it stands, its ``block``.
    """

    start: int
    end: int = 0
    joins: bool = False
    opening: _Tag | None = None
    words: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return self.words[0] if self.words else ""

    @property
    def captures(self) -> bool:
        """Whether this tag begins a macro or a ``set`` block, whose text is stored instead of written."""
        first_sign = next((word for word in self.words if word in ("=", "|")), "")
        return self.name == "macro" or (self.name == "set" and first_sign != "=")


@dataclass(slots=True)
class _Line:
    """The text and the tags of a template's line, as far as it has been scanned."""

    has_text: bool = False
    tags: list[_Tag] = field(default_factory=list)


def with_whole_lines(source: str, filename: str) -> str:
    """The source to compile with ``trim_blocks`` and ``lstrip_blocks``. Raises TemplateSyntaxError."""
    # Normalize line ends as Jinja2 does. It writes the line ends that its environment specifies.
    source = re.sub(r"\r\n?", "\n", source)
    insertions = _Insertions(source)
    for part in _parts(source, filename):
        if isinstance(part, _Tag):
            insertions.add_tag(part)
        else:
            insertions.add_text(part)
    return insertions.applied()


def end_line(text: str, line_end: str) -> str:
    """Add the last line end to an included file or a block that lacks it."""
    return text if not text or text.endswith("\n") else text + line_end


def _parts(source: str, filename: str) -> Iterator[_Tag | str]:
    """The tags, and the text between them, in which ``{{`` stands for an expression."""
    position = 0
    tag: _Tag | None = None
    for _, kind, token in Environment(keep_trailing_newline=True).lex(source, filename, filename):
        start = source.index(token, position)  # The lexer skips the white space before {%-.
        position = start + len(token)
        if kind in _BEGINS:
            tag = _Tag(start)
        if tag is None:
            if kind in ("data", "variable_begin"):
                yield token
            elif kind == "variable_end" and "\n" in token:
                yield "\n"
        elif kind in _ENDS:
            tag.end = start + len(token.rstrip())
            tag.joins = "\n" in source[tag.end : position]
            if kind == "raw_begin":
                tag.words = ["raw"]
            yield tag
            tag = None
        elif kind in ("name", "operator"):
            tag.words.append(token)


class _Insertions:
    """Goes through a template, and collects what has to be inserted."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._texts: dict[int, str] = {}  # The texts to insert, by position.
        self._line = _Line()
        self._interrupted: list[_Line] = []  # The lines that a capturing tag has interrupted.
        self._branches: list[_Tag] = []  # The `if`, `for` and `else` tags that are open.
        self._blocks: list[_Tag] = []
        self._extends = False  # Whether the template extends another one, which then writes the outermost blocks.

    def add_text(self, text: str) -> None:
        _, line_end, rest = text.rpartition("\n")
        if line_end:
            self._line = _Line()
        self._line.has_text |= bool(rest.strip())

    def add_tag(self, tag: _Tag) -> None:
        if tag.captures:
            self._interrupted.append(self._line)
            self._line = _Line()
        elif tag.name in ("endmacro", "endset") and self._interrupted:
            self._line = self._interrupted.pop()
        elif tag.name == "extends":
            self._extends = True
        elif tag.name == "block":
            self._blocks.append(tag)
        elif tag.name == "endblock" and self._blocks:
            block = self._blocks.pop()
            tag.opening = block if self._blocks or not self._extends else None
        if tag.name in ("else", "endif", "endfor") and self._branches:
            self._separate_rounds(self._branches.pop(), tag)
        if tag.name in ("if", "for", "else"):
            self._branches.append(tag)
        self._line.tags.append(tag)
        if self._is_trimmed(tag):
            self._end_line(tag)
        elif tag.joins:
            self._line = _Line()

    def applied(self) -> str:
        pieces, start = [], 0
        for position, text in sorted(self._texts.items()):
            pieces += [self._source[start:position], text]
            start = position
        return "".join(pieces) + self._source[start:]

    def _separate_rounds(self, first: _Tag, last: _Tag) -> None:
        """Keep the line end after a ``for`` tag if the loop ends within a line: nothing else separates its rounds."""
        is_joined_on_purpose = self._sign_before(last) == "-" and self._sign_before(first) != "-"
        if first.name == "for" and self._line.has_text and not is_joined_on_purpose:
            self._keep_line_end(first)

    def _end_line(self, last: _Tag) -> None:
        if self._line.has_text:
            self._keep_line_end(last)
            self._keep_indentation(self._line.tags[0])
            return
        # Start the next line now, because a {%- may hide the line end from add_text.
        tags, self._line = self._line.tags, _Line()
        for tag in reversed(tags):
            first = tag if tag.name == "include" else tag.opening
            if first is not None:
                self._complete_lines(first, tag)
                return

    def _complete_lines(self, first: _Tag, last: _Tag) -> None:
        """Wrap an ``include`` or a ``block`` in the filter :func:`end_line`.

        The tags are on lines of their own, so their output must end with a line end, which the included text may lack.
        """
        opening = self._source.index(first.name, first.start)
        self._texts[opening] = self._texts.get(opening, "") + f"filter {END_LINE} %}}{{% "
        closing = last.end - _DELIMITER_LENGTH
        if self._source[closing - 1] in "+-":
            closing -= 1
        self._texts[closing] = " %}{% endfilter "

    def _keep_line_end(self, tag: _Tag) -> None:
        if self._is_trimmed(tag):
            self._texts[tag.end - _DELIMITER_LENGTH] = "+"

    def _keep_indentation(self, tag: _Tag) -> None:
        if not self._sign_before(tag):
            self._texts[tag.start + _DELIMITER_LENGTH] = "+"

    def _is_trimmed(self, tag: _Tag) -> bool:
        has_sign = self._source.endswith(("+%}", "-%}", "+#}", "-#}"), 0, tag.end)
        return self._source.startswith("\n", tag.end) and not has_sign and tag.name != "raw"

    def _sign_before(self, tag: _Tag) -> str:
        sign = self._source[tag.start + _DELIMITER_LENGTH]
        return sign if sign in "+-" else ""
