"""Opens a file for ``import`` in the format that its name or ``--format`` says."""

import io
import re
from collections.abc import Iterator
from functools import partial
from pathlib import PurePath
from tempfile import SpooledTemporaryFile
from typing import Any, BinaryIO, Final, TextIO

from twistedkv.files.decoding import DecodingError, decode_pieces
from twistedkv.keyspace.ini import read_ini
from twistedkv.keyspace.parsing import ParsedItem, RecordError
from twistedkv.keyspace.settings import read_properties, read_toml, read_variables
from twistedkv.keyspace.syntax import CHUNK, read_json, read_yaml

FORMATS: Final = ("json", "yaml", "toml", "ini", "cnf", "python-ini", "properties", "env")
_SUFFIXES: Final = {
    **{name: name for name in FORMATS},
    "jsonc": "json",
    "jsonl": "json",
    "ndjson": "json",
    "yml": "yaml",
    "cfg": "ini",
}
_MAX_TEXT_IN_MEMORY: Final = 48 << 20  # This is the most that an upload in the console can take in UTF-8.
_JSON_OBJECTS: Final = re.compile(r"\s*(?:\[\s*)?(?:[{\]]|\Z)")
_EXPORT: Final = re.compile(r'\[\s*\{\s*"key|\{"header":|- key: ')
_YAML_LIST: Final = re.compile(r"(?:\s|#.*|---)*+-\s")
# These patterns only explain why a file is not text.
_BINARY_FILES: Final = {
    rb"\x1f\x8b|BZh\d|\xfd7zXZ|\x28\xb5\x2f\xfd|PK\x03\x04": "the file is compressed; unpack it",
    rb"(?s)SQLite format 3|twistedkv encrypted \d|.{16}\xed\xda\x0c\xed": (
        "the file is a snapshot; run `tkv snapshot restore`, start a member on the result, and run `tkv export` there"
    ),
}


def format_of(name: str) -> str | None:
    """The format that a file's name stands for."""
    parts = PurePath(name).name.lower().split(".")
    if parts == ["my", "ini"]:  # This is my.cnf on Windows.
        return "cnf"
    return (_SUFFIXES.get(parts[-1]) if len(parts) > 1 else None) or ("env" if "env" in parts else None)


def read_items(file: BinaryIO, file_format: str | None, encoding: str) -> Iterator[ParsedItem]:
    """Parse a file. Without a format, it must be JSON, or the list in YAML that ``export`` writes."""
    with io.TextIOWrapper(SpooledTemporaryFile(_MAX_TEXT_IN_MEMORY), "utf-8") as text:
        try:
            text.buffer.writelines(map(str.encode, decode_pieces(iter(partial(file.read, CHUNK), b""), encoding)))
        except DecodingError as error:
            file.seek(0)
            head = file.read(CHUNK)
            binary = next((advice for start, advice in _BINARY_FILES.items() if re.match(start, head)), None)
            raise RecordError(binary or f"{error}, or name its encoding with --encoding") from None
        text.seek(0)
        start = text.read(CHUNK)
        text.seek(0)
        if file_format not in ("json", "yaml") and _EXPORT.match(start):  # Its name may be prod.env.backup.
            file_format = None
        settings: list[dict[str, Any]] = []
        match file_format:
            case None:
                yield from _read_unnamed(text, start)
            case "json":
                yield from read_json(text)
            case "yaml":
                yield from read_yaml(text)
            case "toml":
                yield ParsedItem(read_toml(text.read()), "the file")
            case "properties":
                settings = [dict(read_properties(text.read()))]
            case "env":
                settings = [dict(read_variables(text.read()))]
            case _:
                settings = read_ini(text.read(), file_format)
        yield from (ParsedItem(content, "the file", has_types=False) for content in settings)


def _read_unnamed(text: TextIO, start: str) -> Iterator[ParsedItem]:
    if _JSON_OBJECTS.match(start):
        return read_json(text)
    if _YAML_LIST.match(start):
        return read_yaml(text)
    advice = f"name its format with --format: {', '.join(FORMATS)}"
    raise RecordError(f"it is neither an object in JSON nor the output of `export` or `get -w json`; {advice}")
