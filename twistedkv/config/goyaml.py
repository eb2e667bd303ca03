"""Reads YAML as etcd does, with the rules of go-yaml 2 for scalars.

Unlike PyYAML's loader, it has no dates and no numbers in base 60, ignores unknown tags, lets an anchor be defined
again, and reads only the first document.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

import yaml
from twisted.logger import Logger

from twistedkv.config.types import parse_integer

_TAG: Final = "tag:yaml.org,2002:"
_RESOLVED_TAGS: Final = {_TAG + name for name in ("null", "bool", "int", "float")}
_WORDS: Final = {
    spell(word): value
    for value, words in ((None, ("", "~", "null")), (True, ("true", "yes", "on")), (False, ("false", "no", "off")))
    for word in words
    for spell in (str.lower, str.title, str.upper)
}
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")

_log = Logger()


class PlainScalar(str):
    """Text without quotes. ``y`` or ``1e4`` stays text unless the option takes a boolean or a number."""

    def as_bool(self) -> bool | str:
        """The boolean that ``y`` or ``n`` stands for, or else the text."""
        return {"y": True, "n": False}.get(self.lower(), self)

    def as_integer(self) -> int | str:
        """The whole number in ``1e4``, ``10000.0`` or ``09``, or else the text."""
        digits = self.replace("_", "")
        return int(float(digits)) if _FLOAT.fullmatch(digits) and float(digits).is_integer() else self


def load(text: str, file_name: str) -> object:
    """The first document, with its keys in lower case, because Go ignores their case.

    Raises:
        yaml.YAMLError: ``text`` is not YAML.
    """
    events = yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))  # Only libyaml takes tabs between tokens.
    nodes = (event for event in events if isinstance(event, yaml.NodeEvent))
    first = next(nodes, None)
    document = first and _Reader(events, file_name).value(first)
    if any(getattr(event, "value", True) for event in nodes):
        _log.warn("{file} has several documents; as in etcd, only the first one counts", file=file_name)
    return document


class _Reader:
    def __init__(self, events: Iterator[Any], file_name: str) -> None:
        self._events = events
        self._file_name = file_name
        self._anchors: dict[str, object] = {}

    def value(self, event: Any, group: str = "") -> object:
        """Read the value that begins with ``event``. ``group`` is its place in the document, for messages."""
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _fault("found an undefined alias", event)
            return self._anchors[str(event.anchor)]
        if isinstance(event, yaml.ScalarEvent):
            value = _scalar(event)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self.value(item, group) for item in self._items()]
        else:
            value = self._mapping(group)
        if event.anchor:
            self._anchors[event.anchor] = value
        return value

    def _items(self) -> Iterator[Any]:
        return takewhile(lambda event: not isinstance(event, yaml.CollectionEndEvent), self._events)

    def _mapping(self, group: str) -> dict[str, object]:
        own: dict[str, object] = {}
        merged: dict[str, object] = {}
        for event in self._items():
            if not isinstance(written := self.value(event), str | int):
                raise _fault("found a key that is not text", event)
            key = str(written).lower()
            value = self.value(next(self._events), f"{group}{key}.")
            if key == "<<":
                for mapping in reversed(value) if isinstance(value, list) else [value]:
                    if not isinstance(mapping, dict):
                        raise _fault("expected a mapping to merge", event)
                    merged |= mapping
                continue
            if key in own:
                _log.warn(
                    "{file} sets {key} more than once; using the value in line {line}",
                    file=self._file_name,
                    key=group + key,
                    line=event.start_mark.line + 1,
                )
            own[key] = value
        return merged | own


def _scalar(event: yaml.ScalarEvent) -> object:
    """Resolve a scalar to its type. Source: go-yaml ``resolve.go``."""
    text = event.value
    if event.tag == _TAG + "binary":
        try:
            return b64decode(text).decode()
        except ValueError as error:
            raise _fault("expected text in base64", event) from error
    if event.tag not in _RESOLVED_TAGS and (event.tag or event.style):
        return text
    if text in _WORDS:
        return _WORDS[text]
    with suppress(ValueError):
        return parse_integer(text[:1] + text[1:].replace("_", ""))
    return PlainScalar(text)


def _fault(problem: str, event: Any) -> yaml.YAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=event.start_mark)
