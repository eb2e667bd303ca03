"""Loads YAML as nodes that have line numbers. Scalars stay text, and aliases are not expanded.

PyYAML is slow to import, so modules that seldom see YAML import this one only when they need it.
"""

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal, TextIO

import yaml

from twistedkv.keyspace.parsing import UNICODE_SPACE

LOADER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # Only libyaml accepts the tabs in JSON.

# Ends before a Unicode space that begins a line, or follows the colon of a name, or precedes a name, a list item, a
# comment or the end of the line.
# A line may begin with a byte order mark, as in files that were concatenated.
_MISINDENTED: Final = re.compile(
    rf"(?!\ufeff)(?:(?={UNICODE_SPACE.pattern})|[ \t-]*(?={UNICODE_SPACE.pattern}.*:(\s|$))"
    rf"|[ \t]*(?={UNICODE_SPACE.pattern}[\s\u200b]*(-\s|#|-?$))|[ \t-]*+[\w./-]++:(?={UNICODE_SPACE.pattern}))"
)
_RESOLVER: Final = yaml.resolver.Resolver()
_KINDS: Final[dict[type, Any]] = {
    yaml.ScalarEvent: "scalar",
    yaml.AliasEvent: "alias",
    yaml.SequenceStartEvent: "sequence",
    yaml.MappingStartEvent: "mapping",
}


@dataclass(slots=True)
class YAMLNode:
    """A YAML node whose children are parsed on demand, so they must be consumed before the next node."""

    kind: Literal["scalar", "alias", "sequence", "mapping"]
    line: int  # Lines and columns are counted from 1.
    column: int
    anchor: str | None  # The anchor that the node defines, or that an alias refers to.
    tag: str
    text: str  # The text of a scalar.
    is_plain: bool  # Whether the node is neither in quotes nor a block of text.
    children: Iterator[YAMLNode]  # In a mapping, names and values alternate.

    @property
    def is_string(self) -> bool:
        """Whether a scalar is neither a number, a boolean nor null."""
        tag = self.tag or _RESOLVER.resolve(yaml.ScalarNode, self.text, (self.is_plain, False))
        return not tag.endswith((":int", ":float", ":bool", ":null"))


def load_nodes(source: str | bytes | TextIO) -> Iterator[YAMLNode]:
    """The root of each document. A syntax error raises YAMLError when the iteration reaches it."""
    return _nodes(yaml.parse(source, LOADER))


def misindented_line(file: TextIO) -> int | None:
    """The first line outside quotes and block scalars that has a Unicode space as syntax. Rewinds the file."""
    lines = (part for line in file for part in line.splitlines())  # YAML also ends a line at U+0085 and U+2028.
    places = deque((number, found.end()) for number, line in enumerate(lines) if (found := _MISINDENTED.match(line)))
    file.seek(0)
    try:
        for token in yaml.scan(file, LOADER) if places else ():
            start, end = ((mark.line, mark.column) for mark in (token.start_mark, token.end_mark) if mark)
            while getattr(token, "style", "") and places and start < places[0] < end:
                places.popleft()
    except yaml.MarkedYAMLError as error:
        if places and error.problem_mark and error.problem_mark.line < places[0][0]:
            places.clear()  # The parser reports the earlier error.
    file.seek(0)
    return places[0][0] + 1 if places else None


def _nodes(events: Iterator[Any]) -> Iterator[YAMLNode]:
    for event in events:
        if kind := _KINDS.get(type(event)):
            mark, tag, text = event.start_mark, getattr(event, "tag", None) or "", getattr(event, "value", "")
            children = _nodes(events) if kind in ("sequence", "mapping") else iter(())
            is_plain = not getattr(event, "style", "")
            yield YAMLNode(kind, mark.line + 1, mark.column + 1, event.anchor, tag, text, is_plain, children)
        elif isinstance(event, yaml.CollectionEndEvent):
            return
