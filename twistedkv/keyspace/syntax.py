"""Finds the syntax of a file for ``import``, parses JSON, YAML and ``.env``, and leaves the meaning to ``records.py``.

Values keep the text that they have in the file: ``1.10``, ``010`` and ``no`` are strings.
"""

import base64
import io
import json
import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable, Iterator
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TextIO

from twistedkv.files.lines import CONTROL_CHARACTER
from twistedkv.keyspace.decoding import ENCODING_ADVICE, decode_properties
from twistedkv.keyspace.formats import explain_failure, refuse_foreign
from twistedkv.keyspace.parsing import WRONG_INDENTATION, RecordError, Unquoted, Warn
from twistedkv.keyspace.settings import read_ini, read_properties, read_toml

if TYPE_CHECKING:
    from twistedkv.keyspace.yamlloader import YAMLNode

CHUNK: Final = 1 << 18
# The length of the longest JSON token other than a string or a number, which is a pair of escaped surrogates.
_LONGEST_TOKEN: Final = 12
_DECODER: Final = json.JSONDecoder(parse_int=Unquoted, parse_float=Unquoted, parse_constant=Unquoted)
_PUNCTUATION: Final = re.compile(r"[\s,:]*")
_STANDARD_TAGS: Final = "tag:yaml.org,2002:"
_BINARY: Final = f"{_STANDARD_TAGS}binary"

_COMMENTS: Final = re.compile(r"(?:\s|#.*)*")
_ASSIGNMENT: Final = r"(?:export[ \t]+)?(?P<name>[\w./-]+)[ \t]*="
_VARIABLE: Final = re.compile(
    _ASSIGNMENT
    + r"""(?: [ \t]* '(?P<literal>[^']*)' | [ \t]* "(?P<escaped>(?:[^"\\]|\\[\s\S])*)"
            | (?![ \t]*['"]) (?P<bare>(?:[^ \t\n]|[ \t]+(?![ \t\#]))*) (?![^ \t\n]) )
          [ \t]* (?:\#.*)? $""",
    re.VERBOSE | re.MULTILINE,
)
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$"}
_YAML_KEY: Final = re.compile(r"""[^\s"']*:(\s|$)""")  # A key in YAML may contain an equals sign.

_INI_COMMENTS: Final = re.compile(r"(?:\s|[#;].*)*")
_SECTION: Final = re.compile(r"""^[ \t]*\[\[?(?!\s*["\d-].*,)[^][{}\n]+\]\]?[ \t\r]*(?:[#;].*)?$""", re.MULTILINE)
# These constructs are rare in INI.
_TOML_ONLY: Final = re.compile(r"""^[ \t]*(?:\[\[|[^#;=\n]+=[ \t]*["'[{])""", re.MULTILINE)
_INI_SUFFIXES: Final = (".cfg", ".conf", ".cnf")  # Such files may also have any other syntax.
_YAML_SUFFIXES: Final = (".yaml", ".yml")
_UNDECODED: Final = re.compile("\N{REPLACEMENT CHARACTER}")
_HEAD_BYTES: Final = 4096  # Other formats are recognized by this many bytes at the start of a file.


class ParsedItem(NamedTuple):
    """An item of the file's outermost list, or a whole document that is not a list."""

    content: Any
    where: str  # The item's position in the file, for messages.
    is_listed: bool
    source: str = ""  # The item's text, if it is JSON.
    has_types: bool = True  # Whether the syntax distinguishes strings from numbers.


def read_items(file: io.BufferedReader, name: str, warn: Warn) -> Iterator[ParsedItem]:
    """Parse a file into items. Its name and its beginning tell the syntax.

    The file is in UTF-8, or in UTF-16 as PowerShell writes it. Java's properties may also be in Latin-1.
    """
    head = file.peek(1)
    encoding = "utf-16" if head.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig"
    start = re.sub(r"\r\n?", "\n", head.decode(encoding, "ignore")).lstrip()
    path = PurePath(name.lower())
    sample = (start.encode() if encoding == "utf-16" else head.removeprefix(BOM_UTF8))[:_HEAD_BYTES]
    has_sections = _has_sections(path, start)
    is_json = _is_json(path, start)
    refuse_foreign(sample, "" if is_json else path.suffix)
    may_be_latin_1 = path.suffix == ".properties" and encoding != "utf-16"
    try:
        with decode_properties(file.read(), warn) if may_be_latin_1 else io.TextIOWrapper(file, encoding) as text:
            yield from _read_text(text, path, start, warn)
    except RecordError:
        if not (is_json or has_sections or path.suffix in (*_YAML_SUFFIXES, ".toml", ".ini", ".env")):
            explain_failure(re.sub(rb"\r\n?", b"\n", sample), path.suffix)
        raise


def _read_text(text: io.TextIOWrapper, path: PurePath, start: str, warn: Warn) -> Iterator[ParsedItem]:
    """Parse an open file that begins with ``start`` into items."""
    has_sections = _has_sections(path, start)
    try:
        if _is_json(path, start):
            yield from _read_json(text)
        elif has_sections or path.suffix in (".toml", ".ini", ".properties") or _is_env(path, start):
            settings = _read_settings(text.read(), path.suffix, has_sections, warn)
            if isinstance(settings, dict):
                yield ParsedItem(settings, "the file", is_listed=False)
            else:
                yield from (ParsedItem(content, "the file", is_listed=False, has_types=False) for content in settings)
        elif path.suffix in (".csv", ".tsv"):  # A value with a colon would make such a file valid YAML.
            explain_failure(b"", path.suffix)
        else:
            yield from _read_yaml(text, warn)
    except UnicodeDecodeError:
        raise RecordError(f"line {_first_line_with(_UNDECODED, text)} is not UTF-8; {ENCODING_ADVICE}") from None


def _first_line_with(pattern: re.Pattern[str], text: io.TextIOWrapper) -> int:
    """Read a file again to find a character, because it was read in pieces whose lines were not counted."""
    text.seek(0)
    text.reconfigure(errors="replace")
    return next((number for number, line in enumerate(text, 1) if pattern.search(line)), 1)


def _is_json(path: PurePath, start: str) -> bool:
    return start.startswith(("[", "{")) and not _has_sections(path, start)


def _has_sections(path: PurePath, start: str) -> bool:
    """Whether a file begins like INI or TOML, and not like a list in JSON or YAML."""
    first = _SECTION.match(start[_skip(_INI_COMMENTS, start, 0) :])
    if first is None:
        return start.startswith(";")
    try:
        json.loads(first[0])
    except ValueError:
        return path.suffix not in _YAML_SUFFIXES
    return "=" in start  # [1] and ["a"] can be both a section header and a list.


def _read_settings(text: str, suffix: str, has_sections: bool, warn: Warn) -> dict[str, Any] | Iterable[dict[str, Any]]:
    """The document of a TOML file, or else a mapping for each setting, because a name may occur twice."""
    if suffix == ".toml":
        return read_toml(text)
    if suffix == ".ini":
        return read_ini(text, warn)
    if suffix == ".properties" and not has_sections:
        return [{name: value} for name, value in read_properties(text, warn)]
    if not has_sections:
        try:
            return [{name: value} for name, value in read_variables(text)]
        except RecordError:
            if suffix == ".env" or not _SECTION.search(text):
                raise
    try:
        return read_toml(text)
    except RecordError as error:
        # If it were read as INI, its values would keep their quotes.
        if suffix not in _INI_SUFFIXES and _TOML_ONLY.search(text):
            raise RecordError(f"{error}; if the file is INI, give it a name that ends with .ini") from None
    return read_ini(text, warn)


def members(source: str) -> Iterator[tuple[str, Any, str]]:
    """The name, value and text of each member of a valid JSON object."""
    at = 1
    while source[at := _skip(_PUNCTUATION, source, at)] != "}":
        name, at = _DECODER.raw_decode(source, at)
        start = _skip(_PUNCTUATION, source, at)
        value, at = _DECODER.raw_decode(source, start)
        yield name, value, source[start:at]


def _skip(pattern: re.Pattern[str], text: str, at: int) -> int:
    found = pattern.match(text, at)
    return found.end() if found else at


def _read_json(file: TextIO) -> Iterator[ParsedItem]:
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
            except json.JSONDecodeError as error:
                reason = error.msg.removesuffix(" at").removesuffix(" starting")
                problem = f"line {first_line + error.lineno - 1}: invalid JSON: {reason}"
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


def _read_yaml(file: io.TextIOWrapper, warn: Warn) -> Iterator[ParsedItem]:
    from yaml import YAMLError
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
                raise RecordError(f"line {node.line}: *{node.anchor} is not defined; put text with a * in quotes")
            case "scalar":
                content = _scalar(node)
            case "sequence":
                content = [content_of(item) for item in node.children]
            case "mapping":
                content = {}
                names = set()  # These names do not include those that a merge has added.
                for key in node.children:
                    name = content_of(key)
                    _add_member(content, key, name, content_of(next(node.children)))
                    if name in names and name in content:
                        warn(f"line {key.line} repeats a name of its mapping, so only the last value counts")
                    names.add(name)
        if node.anchor:
            anchors[node.anchor] = content
        return content

    try:
        if file.seekable() and (line := misindented_line(file)):
            raise RecordError(f"line {line} {WRONG_INDENTATION}, or put the text in quotes")
        for root in load_nodes(file):
            if root.kind == "sequence":
                _check_tag(root)
                for item in root.children:
                    yield ParsedItem(content_of(item), f"the record in line {item.line}", is_listed=True)
            elif root.kind == "mapping":
                yield ParsedItem(content_of(root), f"the mapping in line {root.line}", is_listed=False)
            elif content_of(root):  # A document may be empty.
                raise RecordError(f"line {root.line}: expected JSON, YAML, TOML, INI, or lines of NAME=value")
    except ReaderError:
        raise RecordError(f"line {_first_line_with(CONTROL_CHARACTER, file)} has a control character") from None
    except YAMLError as error:
        raise RecordError(" ".join(str(error).split())) from None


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


def _is_env(path: PurePath, start: str) -> bool:
    if path.suffix in _YAML_SUFFIXES:
        return False
    first = start[_skip(_COMMENTS, start, 0) :]
    is_named = "env" in path.name.split(".")
    return bool(re.match(_ASSIGNMENT, first)) and (is_named or not _YAML_KEY.match(first))


def read_variables(text: str) -> Iterator[tuple[str, str]]:
    """The names and values in a ``.env`` file. References to variables are not expanded."""
    at = 0
    while (at := _skip(_COMMENTS, text, at)) < len(text):
        found = _VARIABLE.match(text, at)
        if found is None:
            line = text.count("\n", 0, at) + 1  # The line's text may be a password, so it is not shown.
            raise RecordError(f"line {line}: expected NAME=value; a value in quotes must end with its quote")
        if found["escaped"]:
            value = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), found["escaped"])
        else:
            value = found["literal"] or (found["bare"] or "").strip(" \t")
        yield found["name"], value
        at = found.end()
