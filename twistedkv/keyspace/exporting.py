"""The files of ``export``: JSON or YAML lists with one record for each key.

A record has ``key`` and ``value`` as text, and ``lease`` if the key has one. Bytes that are not UTF-8 are encoded as
Base64: in JSON as ``key_base64`` and ``value_base64``, in YAML with the tag ``!!binary``.
"""

import base64
import json
import re
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.pb.kv_pb2 import KeyValue

# PyYAML writes these without quotes, but they are numbers or Booleans in YAML 1.2 or for Go's parsers.
_NOT_A_STRING: Final = re.compile(r"(?i)[-+]?(?:0[box][0-9a-f]++|\.?[0-9]++\.?[0-9]*+(?:e[-+]?[0-9]++)?)|[yn]")
# YAML forbids these characters, or its versions disagree on whether they end a line.
_NOT_IN_YAML: Final = re.compile(r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")


@dataclass(frozen=True, slots=True)
class ExportFormat:
    """How to write a record, and the text before, between and after the records."""

    begin: str
    between: str
    end: str
    write: Callable[[KeyValue], str]


def json_format() -> ExportFormat:
    """A JSON array with one record on each line. It means the same as YAML, in case its file is named so."""

    def write(pair: KeyValue) -> str:
        record = {**_json_text("key", pair.key), **_json_text("value", pair.value), **_lease(pair)}
        return _NOT_IN_YAML.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(record, ensure_ascii=False))

    return ExportFormat("[\n", ",\n", "\n]\n", write)


def yaml_format() -> ExportFormat:
    import yaml

    def represent(dumper: yaml.SafeDumper, text: str) -> yaml.Node:
        style = "'" if _NOT_A_STRING.fullmatch(text.replace("_", "")) else '"' if _NOT_IN_YAML.search(text) else None
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)

    dumper: Any = type("Dumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})  # The one in C needs libyaml.
    dumper.add_representer(str, represent)

    def write(pair: KeyValue) -> str:
        record = {"key": _text_or_bytes(pair.key), "value": _text_or_bytes(pair.value), **_lease(pair)}
        text: str = yaml.dump([record], Dumper=dumper, allow_unicode=True, sort_keys=False, width=1 << 30)
        return text

    return ExportFormat("", "", "", write)


async def export_keys(
    reader: RangeReader, export_format: ExportFormat
) -> AsyncGenerator[tuple[str, Sequence[KeyValue]]]:
    """The text of an export in pieces, each with the keys that it contains."""
    yield export_format.begin, ()
    between = ""
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            yield between + export_format.between.join(map(export_format.write, page)), page
            between = export_format.between
    yield export_format.end, ()


def _json_text(name: str, data: bytes) -> dict[str, str]:
    text = _text_or_bytes(data)
    return {name: text} if isinstance(text, str) else {f"{name}_base64": base64.b64encode(text).decode()}


def _text_or_bytes(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _lease(pair: KeyValue) -> dict[str, int]:
    return {"lease": pair.lease} if pair.lease else {}
