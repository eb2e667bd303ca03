"""Keys and values in JSON. Bytes that are not UTF-8 are in Base64, under a name that ends with ``_base64``."""

from __future__ import annotations

from base64 import b64encode
from typing import TypeAlias

from twistedkv.pb.kv_pb2 import KeyValue

Document: TypeAlias = dict[str, object]


def text_member(name: str, data: bytes) -> Document:
    """An object with one member that has these bytes."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def entry_of(pair: KeyValue) -> Document:
    """A key with its value and its numbers."""
    entry = {
        **text_member("key", pair.key),
        **text_member("value", pair.value),
        "mod_revision": pair.mod_revision,
        "create_revision": pair.create_revision,
        "version": pair.version,
    }
    if pair.lease:
        entry["lease"] = lease_text(pair.lease)
    return entry


def lease_text(lease_id: int) -> str:
    """A lease's ID as ``tkv`` writes it. JavaScript could not hold it as a number."""
    return f"{lease_id:016x}"
