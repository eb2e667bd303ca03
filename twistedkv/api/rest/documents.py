"""Keys and values in JSON. Bytes that are not UTF-8 are in Base64, under a name that ends with ``_base64``."""

from base64 import b64encode

from twistedkv.pb.kv_pb2 import KeyValue

type Document = dict[str, object]


def text_member(name: str, data: bytes) -> Document:
    """A JSON object with ``data`` as text under ``name``, or in Base64 under ``name_base64`` if it is not UTF-8."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def entry_of(pair: KeyValue) -> Document:
    """The JSON object for a key, with its value, revisions, version and lease."""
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
