"""Warns of a change that breaks a value in JSON or YAML. A warning never quotes the value, which may be a secret."""

from __future__ import annotations

import json
import re
from codecs import BOM_UTF8
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

# Larger or deeper values are not checked, because a member may have to do it between two requests.
MAX_JSON_BYTES: Final = 2 << 20
MAX_YAML_BYTES: Final = 128 << 10
MAX_YAML_DEPTH: Final = 100

_JSON_START: Final = re.compile(rb"\s*[{\[]")
_YAML_SIGN: Final = re.compile(rb":\s|:$|^[ \t]*-\s", re.MULTILINE)  # each mapping or list of lines has one
_UNTIL_CONSTANT: Final = re.compile(r'(?:[^"NI]++|"(?:[^"\\]++|\\.)*+")*+')  # NaN or Infinity, outside of strings
_NO_STRUCTURE: Final = "line 1: it is neither a mapping nor a list"


class _UncheckedError(Exception):
    """The value is too large or too deep to be checked."""


def broken_format(key: bytes, before: bytes | None, after: bytes) -> str:
    """A warning if ``before`` is a JSON or YAML document with a structure, and ``after`` is invalid; otherwise ""."""
    if not before or before == after:
        return ""
    if before.startswith(BOM_UTF8):  # so its readers accept one
        before, after = before.removeprefix(BOM_UTF8), after.removeprefix(BOM_UTF8)
    is_named_yaml = key.lower().endswith((b".yaml", b".yml"))
    try:
        if _JSON_START.match(before):
            mistake = _json_mistake(after)
            if not mistake:
                return ""
            if not is_named_yaml and not _json_mistake(before):
                return f"no longer valid JSON: {mistake}"
        return _broken_yaml(before, after, is_named_yaml)
    except (_UncheckedError, RecursionError):
        return ""


def _broken_yaml(before: bytes, after: bytes, is_named_yaml: bool) -> str:
    if len(before) > MAX_YAML_BYTES or not (is_named_yaml or _YAML_SIGN.search(before)):
        return ""
    mistake = _yaml_mistake(after)
    if mistake == _NO_STRUCTURE and not is_named_yaml and b"\n" not in before:
        return ""  # "Note: closed today" is a mapping only by accident
    if not mistake or _yaml_mistake(before):
        return ""
    return f"no longer valid YAML: {mistake}"


def _refuse_constant(name: str) -> None:
    raise ValueError(name)


# Numbers are not converted, because that is slow for long ones.
_DECODER: Final = json.JSONDecoder(parse_int=len, parse_float=len, parse_constant=_refuse_constant)


def _json_mistake(value: bytes) -> str:
    if len(value) > MAX_JSON_BYTES:
        raise _UncheckedError
    try:
        text = value.decode()
    except UnicodeDecodeError as error:
        return f"{_line_at(value, error.start)}: it is not UTF-8"
    try:
        _DECODER.decode(text)
    except json.JSONDecodeError as error:
        reason = error.msg.removesuffix(" at").removesuffix(" starting")
        return f"line {error.lineno}, column {error.colno}: {reason[:1].lower()}{reason[1:]}"
    except ValueError:
        valid = _UNTIL_CONSTANT.match(text)
        line = text.count("\n", 0, valid.end() if valid else 0) + 1
        return f"line {line}: JSON has no NaN and no Infinity"
    return ""


def _line_at(value: bytes, offset: int) -> str:
    line = value.count(b"\n", 0, offset) + 1
    return f"line {line}"


def _yaml_mistake(value: bytes) -> str:
    import yaml

    if len(value) > MAX_YAML_BYTES:
        raise _UncheckedError
    try:
        # Events only: nothing is built, so aliases are not expanded.
        return _structure_mistake(yaml.parse(value, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)))
    except yaml.reader.ReaderError as error:
        return f"{_line_at(value, error.position)}: a character is not allowed"
    except yaml.MarkedYAMLError as error:
        # The parser's own message may quote the value.
        place = _place(error.problem_mark)
        if error.context_mark and _place(error.context_mark) != place:
            return f"{place}, in the part that begins in line {error.context_mark.line + 1}"
        return place
    except (ValueError, OverflowError):  # PyYAML does not check the escapes in tags and strings
        return "an escape stands for no character"


def _place(mark: Any) -> str:
    return f"line {mark.line + 1}, column {mark.column + 1}"


@dataclass(slots=True)
class _Collection:
    """A mapping or list whose end has not been read yet."""

    is_mapping: bool
    nodes: int = 0  # in a mapping, names and values take turns
    names: set[str] = field(default_factory=set)


def _structure_mistake(events: Iterable[Any]) -> str:
    """The first mistake that YAML's grammar allows, but that programs refuse."""
    import yaml

    anchors: set[str] = set()
    stack = [_Collection(is_mapping=False)]
    has_structure = False
    for event in events:
        if isinstance(event, yaml.CollectionEndEvent):
            stack.pop()
        if not isinstance(event, yaml.NodeEvent):
            continue
        parent = stack[-1]
        is_name = parent.is_mapping and parent.nodes % 2 == 0
        parent.nodes += 1
        if isinstance(event, yaml.AliasEvent) and event.anchor not in anchors:
            return f"{_place(event.start_mark)}: the alias is not defined"
        if event.anchor:
            anchors.add(event.anchor)
        if isinstance(event, yaml.CollectionStartEvent):
            has_structure = True
            stack.append(_Collection(is_mapping=isinstance(event, yaml.MappingStartEvent)))
            if len(stack) > MAX_YAML_DEPTH:
                raise _UncheckedError
        elif is_name and isinstance(event, yaml.ScalarEvent) and event.value != "<<":
            if event.value in parent.names:
                return f"{_place(event.start_mark)}: the mapping has this name twice"
            parent.names.add(event.value)
    return "" if has_structure else _NO_STRUCTURE
