"""Warns of a change that breaks a value in JSON or YAML. A warning never quotes the value, which may be a secret."""

import json
import re
from codecs import BOM_UTF8
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from twistedkv.keyspace.yamlloader import YAMLNode

# Larger or deeper values are not checked, because a member may have to do it between two requests.
MAX_JSON_BYTES: Final = 2 << 20
MAX_YAML_BYTES: Final = 128 << 10
MAX_YAML_DEPTH: Final = 100

_JSON_START: Final = re.compile(rb"\s*[{\[]")
# Every mapping or list in block style has one of these.
_YAML_SIGN: Final = re.compile(rb":\s|:$|^[ \t]*-\s", re.MULTILINE)
# Matches the text up to NaN or Infinity outside of strings.
_UNTIL_CONSTANT: Final = re.compile(r'(?:[^"NI]++|"(?:[^"\\]++|\\.)*+")*+')
_NO_STRUCTURE: Final = "line 1: it is neither a mapping nor a list"


class _UncheckedError(Exception):
    """The value is too large or too deep to be checked."""


def broken_format(key: bytes, before: bytes | None, after: bytes) -> str:
    """A warning if ``before`` is a JSON or YAML document with a structure, and ``after`` is invalid; otherwise ""."""
    if not before or before == after:
        return ""
    if before.startswith(BOM_UTF8):  # The old value has a byte order mark, so its readers accept one.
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
    except _UncheckedError, RecursionError:
        return ""


def _broken_yaml(before: bytes, after: bytes, is_named_yaml: bool) -> str:
    if len(before) > MAX_YAML_BYTES or not (is_named_yaml or _YAML_SIGN.search(before)):
        return ""
    mistake = _yaml_mistake(after)
    if mistake == _NO_STRUCTURE and not is_named_yaml and b"\n" not in before:
        return ""  # "Note: closed today" is a mapping only by accident.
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

    from twistedkv.keyspace.yamlloader import load_nodes

    if len(value) > MAX_YAML_BYTES:
        raise _UncheckedError
    anchors, has_structure = set[str](), False
    try:
        for root in load_nodes(value):
            if mistake := _structure_mistake(root, anchors, depth=1):
                return mistake
            has_structure |= root.kind in ("sequence", "mapping")
        return "" if has_structure else _NO_STRUCTURE
    except yaml.reader.ReaderError as error:
        return f"{_line_at(value, error.position)}: a character is not allowed"
    except yaml.MarkedYAMLError as error:
        # The parser's own message may quote the value.
        position = _position(error.problem_mark)
        if error.context_mark and _position(error.context_mark) != position:
            return f"{position}, in the part that begins in line {error.context_mark.line + 1}"
        return position
    except ValueError, OverflowError:  # PyYAML does not check the escapes in tags and strings.
        return "an escape stands for no character"


def _position(mark: Any) -> str:
    return f"line {mark.line + 1}, column {mark.column + 1}"


def _structure_mistake(node: YAMLNode, anchors: set[str], depth: int) -> str:
    """The first mistake in a node that YAML's grammar allows, but that programs refuse."""
    if node.kind == "alias" and node.anchor not in anchors:
        return f"line {node.line}, column {node.column}: the alias is not defined"
    if node.anchor:
        anchors.add(node.anchor)
    if depth >= MAX_YAML_DEPTH and node.kind in ("sequence", "mapping"):
        raise _UncheckedError
    names = set()
    for position, child in enumerate(node.children):
        if node.kind == "mapping" and position % 2 == 0 and child.kind == "scalar" and child.text != "<<":
            if child.text in names:
                return f"line {child.line}, column {child.column}: the mapping has this name twice"
            names.add(child.text)
        if mistake := _structure_mistake(child, anchors, depth + 1):
            return mistake
    return ""
