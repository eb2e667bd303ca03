"""Parses JSON and YAML for ``import``, and leaves the meaning to ``records.py``.

Values keep the text that they have in the file: ``1.10``, ``010`` and ``no`` are strings.
"""

import base64
import json
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, TextIO

from twistedkv.files.lines import CONTROL_CHARACTER
from twistedkv.keyspace.parsing import WRONG_SPACE, ParsedItem, RecordError, Unquoted, character_at, repeated_name

if TYPE_CHECKING:
    from twistedkv.keyspace.yamlloader import YAMLNode

CHUNK: Final = 1 << 18
# The length of the longest JSON token other than a string or a number, which is a pair of escaped surrogates.
_LONGEST_TOKEN: Final = 12
_PUNCTUATION: Final = re.compile(r"[\s,:]*")
_NAME_OR_BRACE: Final = re.compile(r'("(?:[^"\\]++|\\.)*+")(\s*:)?|[{}]')
_STANDARD_TAGS: Final = "tag:yaml.org,2002:"
_BINARY: Final = f"{_STANDARD_TAGS}binary"


class _RepeatedNameError(Exception):
    """An object in JSON has a name twice."""


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(content := dict(pairs)) < len(pairs):
        raise _RepeatedNameError
    return content


_DECODER: Final = json.JSONDecoder(
    parse_int=Unquoted, parse_float=Unquoted, parse_constant=Unquoted, object_pairs_hook=_object
)


def members(source: str) -> Iterator[tuple[str, str]]:
    """The name and the text of each member of a valid JSON object."""
    at = 1
    while source[at := _after_punctuation(source, at)] != "}":
        name, at = _DECODER.raw_decode(source, at)
        start = _after_punctuation(source, at)
        _, at = _DECODER.raw_decode(source, start)
        yield name, source[start:at]


def _after_punctuation(text: str, at: int) -> int:
    found = _PUNCTUATION.match(text, at)
    return found.end() if found else at


def read_json(file: TextIO) -> Iterator[ParsedItem]:
    """Parse JSON values that are in an array, or that follow each other."""
    text, at, number = "", 0, 0
    open_lists = 0
    first_line = 1  # The number of the line at which ``text`` begins.
    problem = ""
    while True:
        while at < len(text) and text[at] in " \t\n,[]":
            open_lists += {"[": 1, "]": -1}.get(text[at], 0)
            at += 1
        if at < len(text):
            try:
                value, end = _DECODER.raw_decode(text, at)
            except _RepeatedNameError:
                raise repeated_name(*(first_line + text.count("\n", 0, each) for each in _repeat(text, at))) from None
            except json.JSONDecodeError as error:
                reason = error.msg.removesuffix(" at").removesuffix(" starting")
                is_comment = text.startswith(("//", "/*", "#"), error.pos)
                cause = "remove the comment" if is_comment else reason + character_at(text, error.pos)
                problem = f"line {first_line + error.lineno - 1}: invalid JSON: {cause}"
                if error.pos < len(text) - _LONGEST_TOKEN and not reason.startswith("Unterminated"):
                    break  # The next chunk cannot complete this record.
            else:
                number += 1
                yield ParsedItem(value, f"record {number}", open_lists > 0, text[at:end])
                at = end
                continue
        # All keys of a response of etcd are in one value. Doubling the text keeps the time to parse it linear.
        chunk = file.read(max(CHUNK, len(text) - at))
        first_line += text.count("\n", 0, at)
        text, at = text[at:] + chunk, 0
        if not chunk:
            break
    if text:
        raise RecordError(f"{problem}, in record {number + 1}" if number else problem)
    if open_lists > 0:
        raise RecordError(
            f"line {first_line}: the file is incomplete: it ends after record {number}, without the ] of its list"
        )


def _repeat(text: str, at: int) -> tuple[int, int]:
    """The two positions of the first name that an object has twice. The decoder does not tell them."""
    objects: list[dict[str, int]] = []
    for token in _NAME_OR_BRACE.finditer(text, at):
        if token[0] == "{":
            objects.append({})
        elif token[0] == "}":
            objects.pop()
        elif token[2] and (first := objects[-1].setdefault(json.loads(token[1]), token.start())) < token.start():
            return first, token.start()
    raise AssertionError("no name is repeated")


def read_yaml(file: TextIO) -> Iterator[ParsedItem]:
    """Parse the only document of a file."""
    from yaml import MarkedYAMLError
    from yaml.reader import ReaderError

    from twistedkv.keyspace.yamlloader import load_nodes, misindented_line

    anchors: dict[str, Any] = {}

    def content_of(node: YAMLNode) -> Any:
        """The string, list or dictionary of a node."""
        _check_tag(node)
        content: Any
        match node.kind:
            case "alias" if node.anchor in anchors:
                return anchors[node.anchor]
            case "alias":
                raise RecordError(f"line {node.line}: the alias is not defined; put text that begins with * in quotes")
            case "scalar":
                content = _scalar(node)
            case "sequence":
                content = [content_of(item) for item in node.children]
            case "mapping":
                content = {}
                lines: dict[Any, int] = {}  # The names that a merge has added may be repeated.
                for key in node.children:
                    name = content_of(key)
                    _add_member(content, key, name, content_of(next(node.children)))
                    if name in lines and name in content:
                        raise repeated_name(lines[name], key.line)
                    lines[name] = key.line
        if node.anchor:
            anchors[node.anchor] = content
        return content

    try:
        if line := misindented_line(file):
            raise RecordError(f"line {line}: {WRONG_SPACE}, or put the text in quotes")
        documents = (root for root in load_nodes(file) if root.kind != "scalar" or content_of(root))
        for root in documents:
            if root.kind == "sequence":
                _check_tag(root)
                for item in root.children:
                    yield ParsedItem(content_of(item), f"the record in line {item.line}", is_listed=True)
            elif root.kind == "mapping":
                yield ParsedItem(
                    content_of(root),
                    f"the mapping in line {root.line}",
                )
            else:
                raise RecordError(f"line {root.line}: expected a name, a colon and a space, as in `host: db1`")
            if other := next(documents, None):
                problem = f"documents begin in line {root.line} and in line {other.line}"
                raise RecordError(f"{problem}; put each into a file of its own")
    except ReaderError:
        file.seek(0)
        line = next((number for number, text in enumerate(file, 1) if CONTROL_CHARACTER.search(text)), 1)
        raise RecordError(f"line {line} has a control character") from None
    except MarkedYAMLError as error:
        problem = f"line {error.problem_mark.line + 1 if error.problem_mark else 1}: invalid YAML: {error.problem}"
        if problem.endswith("cannot start any token"):
            problem += "; indent with spaces instead of tabs, and put text that begins with @, ` or % in quotes"
        elif error.context_mark:
            problem += f", {error.context} that begins in line {error.context_mark.line + 1}"
        raise RecordError(problem) from None


def _check_tag(node: YAMLNode) -> None:
    """Refuse a tag of another program, such as ``!Ref``, because the value means something else without it."""
    # The tag "!" only says that the value is a string.
    if node.tag not in ("", "!") and not node.tag.startswith(_STANDARD_TAGS):
        # A password that begins with ! is read as a tag, so the tag is not shown.
        advice = "put text that begins with ! in quotes"
        raise RecordError(f"line {node.line}: tags such as !Ref are not supported; {advice}")


def _add_member(mapping: dict[Any, Any], key: YAMLNode, name: Any, value: Any) -> None:
    """Add what a YAML mapping has under ``name``, which is the content of ``key``."""
    if not isinstance(name, str | bytes):
        raise RecordError(f"line {key.line}: a name must be text; put values such as {{{{ x }}}} in quotes")
    merged = value if isinstance(value, list) else [value]
    if name == "<<" and key.is_plain and all(isinstance(source, dict) for source in merged):
        for source in merged:  # yaml.org/type/merge.html
            mapping.update(source | mapping)
    else:
        mapping[name] = value


def _scalar(node: YAMLNode) -> str | bytes:
    if node.tag != _BINARY:
        return node.text if node.is_string else Unquoted(node.text)
    try:
        return base64.b64decode("".join(node.text.split()), validate=True)
    except ValueError as error:
        raise RecordError(f"line {node.line}: invalid base64: {error}") from None
