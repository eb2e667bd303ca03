"""The formats of the records that other programs can read, and their fields, which a database may store as columns.

The record stays the only thing that a member reads. No field repeats a client's value or a credential.
"""

import json
import struct
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from twistedkv.pb.lease_pb2 import Lease
from twistedkv.storage.backend import Bucket

# A v2 node: is_dir, created, modified, expires_ns, length of the path (0: the path is the key); then path and value.
NODE: Final = struct.Struct(">BQQqI")


class RecordFields(NamedTuple):
    """The fields of the records of one bucket. Text is in bytes, because a database may lack some characters."""

    types: Mapping[str, type]  # The type of each field, by name.
    decode: Callable[[bytes], tuple[object, ...]]

    def of(self, record: bytes) -> tuple[object, ...]:
        """The fields of a record; all are None if it is corrupt, because a backend stores any bytes."""
        try:
            return self.decode(record)
        except ValueError, TypeError, AttributeError, RecursionError, struct.error, DecodeError:
            return (None,) * len(self.types)


def _lease(record: bytes) -> tuple[object, ...]:
    lease = Lease.FromString(record)
    return lease.ID, lease.TTL


def _node(record: bytes) -> tuple[object, ...]:
    is_dir, created, modified, expires_ns, path_bytes = NODE.unpack_from(record)
    end = NODE.size + path_bytes
    if end > len(record) or (created | modified) >> 63:
        raise ValueError("not a node")
    return created, modified, expires_ns, record[NODE.size : end] or None, None if is_dir else len(record) - end


def _member(record: bytes) -> tuple[object, ...]:
    member = json.loads(record)  # This is etcd's format, from server/etcdserver/api/membership/member.go.
    texts = member.get("name", ""), *(",".join(member.get(name) or ()) for name in ("peerURLs", "clientURLs"))
    return *(text.encode("utf-8", "surrogateescape") or None for text in texts), member.get("isLearner") is True


FIELDS: Final[Mapping[Bucket, RecordFields]] = {
    Bucket.LEASES: RecordFields({"id": int, "ttl": int}, _lease),
    # long_path is None if the path is the key. The value is the end of the record; a directory has no value_bytes.
    Bucket.DIRECTORY: RecordFields(
        {"created_index": int, "modified_index": int, "expires_ns": int, "long_path": bytes, "value_bytes": int}, _node
    ),
    Bucket.MEMBERS: RecordFields(
        {"name": bytes, "peer_urls": bytes, "client_urls": bytes, "is_learner": bool}, _member
    ),
}
