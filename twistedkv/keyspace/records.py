"""The keys that ``import`` takes from a file: an export of twistedkv, etcd or Consul, or settings.

Lists of records are read in pieces, so they can have any size.
"""

import base64
import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, BinaryIO, Final

from twistedkv.keyspace.consulkeys import ATTRIBUTES, MAX_FLAGS, KeyAttributes
from twistedkv.keyspace.formats import format_of, read_items
from twistedkv.keyspace.layers import FileEntry
from twistedkv.keyspace.losses import ImportLosses
from twistedkv.keyspace.parsing import ParsedItem, RecordError, Warn
from twistedkv.keyspace.syntax import members
from twistedkv.pb.kv_pb2 import KeyValue

_KEY_FIELDS: Final = {"key", "key_base64"}
_VALUE_FIELDS: Final = {"value", "value_base64"}
_ETCD_FIELDS: Final = {"mod_revision", "modrevision"}  # The second spelling is from the gateway's clients.
# These are all fields that the records of twistedkv, etcd and Consul have, in lower case and without underscores.
_RECORD_FIELDS: Final = {
    *("key", "keybase64", "value", "valuebase64", "lease", "createrevision", "modrevision", "version"),
    *("flags", "createindex", "modifyindex", "lockindex", "session", "namespace", "partition"),
}
_JSON_LINES: Final = (".jsonl", ".ndjson")  # Such a file has records, even if it has only one.
_RESPONSE_FIELDS: Final = {"header", "kvs", "more", "count"}  # The fields of a RangeResponse.


@dataclass(frozen=True, slots=True)
class ImportSource:
    """How to read a file, and which of its keys to import.

    Args:
        old, new: a prefix and its replacement. Keys without the prefix are skipped.
        nested: whether the objects in a JSON mapping are "keys" or "values". None refuses them where both are likely.
        format: one of ``FORMATS``. By default, the file's name decides.
    """

    name: str = ""
    old: bytes = b""
    new: bytes = b""
    nested: str | None = None
    format: str | None = None
    encoding: str = "UTF-8"

    def renamed(self, entries: Iterable[FileEntry]) -> Iterator[KeyValue]:
        """The keys to import, under their new names. Consul's flags follow their key, as agents store them."""
        for record, _, _, flags in entries:
            if record.key.startswith(self.old):
                record.key = self.new + record.key[len(self.old) :]
                if not record.key:
                    raise RecordError("the name of a key would be empty; add a prefix with --to")
                yield record
                if flags:
                    yield KeyValue(key=ATTRIBUTES + record.key, value=KeyAttributes(flags).encoded())

    def entries(self, file: BinaryIO, warn: Warn) -> Iterator[FileEntry]:
        """All keys of the file, under their names there. ``lease`` is 1 if the key had a lease.

        Raises:
            RecordError: the file is invalid. This may be known only after its last record.
        """
        try:
            items = read_items(file, self.format or format_of(self.name), self.encoding)
            first = list(islice(items, 2))
            has_one_item = len(first) == 1 and not self.name.lower().endswith(_JSON_LINES)
            reader = _Reader(self.nested, warn, has_one_item=has_one_item)
            yield from chain.from_iterable(map(reader.read, chain(first, items)))
        except UnicodeEncodeError:
            raise RecordError("an escape from \\ud800 to \\udfff lacks the other half of its pair") from None
        except RecursionError:
            raise RecordError("the file is nested too deeply") from None
        if reader.lacks_values:  # Importing such a file would erase the values of existing keys.
            raise RecordError("the file has keys, but no values; run `get` without --keys-only")
        reader.losses.report(warn)


class _Reader:
    """Converts the parsed items of one file to keys and values."""

    def __init__(self, nested: str | None, warn: Warn, *, has_one_item: bool) -> None:
        self._nested = nested
        self._warn = warn
        self._has_one_item = has_one_item
        self._has_warned = False
        # Whether all records of etcd so far lack a value, which etcd omits if it is empty. None before the first such
        # record.
        self.lacks_values: bool | None = None
        self.losses = ImportLosses()

    def read(self, item: ParsedItem) -> Iterator[FileEntry]:
        """The keys and values that an item stands for."""
        content = item.content
        if not isinstance(content, dict):
            raise RecordError(f"{item.where} is not an object with a key and a value")
        if item.is_listed and len(content) == 2 and type(content.get("key")) is type(content.get("value")) is str:
            yield FileEntry(KeyValue(key=content["key"].encode(), value=content["value"].encode()))  # The usual case.
            return
        if _is_response(content):
            yield from self._response(item)
            return
        fields = _record_fields(item)
        unknown = [name for name in fields or () if str(name).lower().replace("_", "") not in _RECORD_FIELDS]
        # Such a file has settings, of which two happen to be named "key" and "value".
        are_settings = unknown and self._has_one_item and not item.is_listed
        if fields is None or are_settings:
            yield from self._mapping(item)
            return
        if unknown and not self._has_warned:
            self._has_warned = True
            self._warn(f"{item.where} has the field {unknown[0]!r}, but only keys and values are imported")
        yield self._record(fields, item)

    def _response(self, item: ParsedItem) -> Iterator[FileEntry]:
        pairs = item.content.get("kvs") or []
        if not (item.content.keys() <= _RESPONSE_FIELDS and isinstance(pairs, list)):
            raise RecordError(f"{item.where} is the output of another command than `get`")
        if not pairs and _is_set(item.content.get("count")):
            raise RecordError(f"{item.where} has only the number of keys; run `get` without --count-only")
        if _is_set(item.content.get("more")):
            raise RecordError(f"{item.where} has only some of the keys; run `get` without --limit")
        for pair in pairs:
            if not isinstance(pair, dict):
                raise RecordError(f"{item.where} has something other than keys and values in kvs")
            yield self._record({"mod_revision": "", **pair}, item._replace(source=""))

    def _record(self, fields: dict[Any, Any], item: ParsedItem) -> FileEntry:
        encoded: tuple[str, ...] = ()
        flags = 0
        if not _ETCD_FIELDS.isdisjoint(fields):
            encoded = ("key", "value")
            self.lacks_values = self.lacks_values is not False and "value" not in fields
        elif "flags" in fields:  # This is a record of Consul.
            encoded, flags = ("value",), _flags(fields["flags"], item)
        if encoded and fields.get("value") is None:
            fields = {**fields, "value": ""}
        key, value = (_field(fields, name, item, name in encoded) for name in ("key", "value"))
        return FileEntry(KeyValue(key=key, value=value, lease=int(_is_set(fields.get("lease")))), flags=flags)

    def _mapping(self, item: ParsedItem) -> Iterator[FileEntry]:
        if item.is_listed:
            raise RecordError(f'{item.where} lacks "key" or "value"')
        if not item.source and self._nested == "values" and any(map(_has_parts, item.content.values())):
            raise RecordError(
                "--nested=values requires JSON; convert the file, or omit the flag to get keys such as a/b"
            )
        if not item.source or self._nested == "keys":
            yield from self._leaves(b"", item.content, item.has_types)
            return
        written = {} if all(isinstance(value, str) for value in item.content.values()) else dict(members(item.source))
        for name, value in item.content.items():
            if isinstance(value, dict) and value and "/" not in name and not self._nested:
                raise RecordError(
                    f'"{name}" is an object: add --nested=keys to make keys such as {name}/{next(iter(value))} of it, '
                    "or --nested=values to store it as JSON"
                )
            if "/" not in name:  # Otherwise the file maps complete keys to their raw values.
                self.losses.check_value(name.encode(), value)
            record = KeyValue(key=name.encode(), value=(value if isinstance(value, str) else written[name]).encode())
            yield FileEntry(record, record.key, is_empty_mapping=value == {} and not self._nested)

    def _leaves(
        self, path: bytes, content: dict[Any, Any] | list[Any], has_types: bool, outer_list: bytes = b""
    ) -> Iterator[FileEntry]:
        """A key for each value in nested settings. Its name is the path, in which list items have their index."""
        if path and has_types and isinstance(content, dict):
            self.losses.check_names(path, dict.fromkeys(map(_bytes, content)))
        for name, value in content.items() if isinstance(content, dict) else enumerate(content):
            key = path + _bytes(name)
            if _has_parts(value):
                folder = key.removesuffix(b"/")
                in_list = outer_list or (folder if isinstance(value, list) else b"")
                yield from self._leaves(folder + b"/", value, has_types, in_list)
                continue
            if has_types:
                self.losses.check_value(key, value)
            yield FileEntry(KeyValue(key=key, value=_bytes(value)), outer_list or key, value == {} and not outer_list)


def _is_response(content: dict[Any, Any]) -> bool:
    """Whether this is a response of etcd, as ``-w json`` and the gateway print it."""
    header = content.get("header")
    fields = header.keys() if isinstance(header, dict) else set()
    if not fields.isdisjoint(("cluster_id", "clusterId")):
        return True
    return content.keys() <= _RESPONSE_FIELDS and ("revision" in fields or isinstance(content.get("kvs"), list))


def _record_fields(item: ParsedItem) -> dict[Any, Any] | None:
    """The fields of a record by their names in lower case, or None if the item is a mapping of keys to values."""
    fields: dict[Any, Any] = item.content
    if not item.is_listed and not item.source:
        return None
    if "key" not in fields and (item.is_listed or len(fields) == 2 or "Flags" in fields):
        fields = {name.lower(): value for name, value in fields.items()}
    has_value = not (_VALUE_FIELDS.isdisjoint(fields) and _ETCD_FIELDS.isdisjoint(fields))
    return fields if has_value and not _KEY_FIELDS.isdisjoint(fields) else None


def _field(fields: dict[Any, Any], name: str, item: ParsedItem, is_encoded: bool) -> bytes:
    """The key or the value of a record."""
    if is_encoded or name not in fields:
        try:
            return base64.b64decode(fields[name if name in fields else f"{name}_base64"], validate=True)
        except KeyError, TypeError, ValueError:
            advice = '; if it is decoded already, keep only "key" and "value"' if is_encoded else ""
            raise RecordError(f"{item.where} has invalid base64 as a {name}{advice}") from None
    if isinstance(fields[name], str | bytes):
        return _bytes(fields[name])
    if not item.source:
        raise RecordError(f"{item.where} has a {name} that is not text; put it in quotes")
    return {name.lower(): written for name, written in members(item.source)}[name].encode()


def _flags(value: object, item: ParsedItem) -> int:
    text = str(value) if _is_set(value) else "0"
    if not re.fullmatch(r"[0-9]{1,20}", text) or int(text) > MAX_FLAGS:
        raise RecordError(f"the flags of {item.where} are not a number from 0 to {MAX_FLAGS}")
    return int(text)


def _has_parts(value: object) -> bool:
    return isinstance(value, dict | list) and bool(value)


def _bytes(value: object) -> bytes:
    """Encode a scalar, or an empty list or mapping. Numbers in files are already text, so no digit is lost."""
    if isinstance(value, bytes):
        return value
    return (value if isinstance(value, str) else json.dumps(value)).encode()


def _is_set(number: object) -> bool:
    return bool(number) and number not in ("0", "null", "false")
