"""Log entries in the format of etcd's v2 store: requests for v2 keys, and the attributes of members before 3.6.

A log entry holds either an ``InternalRaftRequest`` or a bare ``etcdserverpb.Request``. The first byte tells which: a
``Request`` always starts with field 1, its id, and no etcd since 3.1 writes field 1 of an ``InternalRaftRequest``.

Sources: etcd ``server/etcdserver/server.go`` (applyEntryNormal), ``apply_v2.go`` (applyV2Request, applierV2store) and
``api/membership/store.go`` for the paths.
"""

import json
import re
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from twistedkv.pb.encode import varint_of_id
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.membership_pb2 import Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Action, V2Event
from twistedkv.state.v2.tree import V2Store

# etcd's pattern has no anchors, so a client's key that merely ends like this crashes an etcd member.
_ATTRIBUTES: Final = re.compile(rb"/0/members/([0-9a-f]{1,16})/attributes")
_VERSION_PATH: Final = b"/0/version"


class ValueSet(NamedTuple):
    """A ``Request`` that only sets the value of a key. The proposer keeps it, and need not decode the log entry."""

    path: str
    value: str


def is_v2_entry(data: bytes) -> bool:
    """Whether a normal entry holds a bare ``Request``, which starts with the tag of field 1."""
    return data[:1] == b"\x08"


def encode_entry(request_id: int, fields: bytes) -> bytes:
    """The log entry for an encoded ``Request`` without id; adds the id in front."""
    return b"\x08" + varint_of_id(request_id) + fields


def decode_entry(data: bytes) -> InternalRaftRequest | Request:
    """Decode a normal entry.

    Older members write their attributes and the cluster version as v2 requests. These are converted to the form that
    etcd 3.6 uses, so that a ``Request`` is always one for v2 keys.

    Raises:
        ValueError: the entry is not a request, or has malformed attributes.
    """
    try:
        if not is_v2_entry(data):
            return InternalRaftRequest.FromString(data)
        request = Request.FromString(data)
    except DecodeError as error:
        raise ValueError(f"a log entry is not a request: {error}") from error
    path = request.Path
    is_conditional = request.PrevIndex or request.PrevValue or request.HasField("PrevExist")
    if not path.startswith(b"/0/") or request.Method != "PUT" or is_conditional:
        return request
    header = RequestHeader(ID=request.ID)
    if path == _VERSION_PATH:
        version = ClusterVersionSetRequest(ver=request.Val.decode())
        return InternalRaftRequest(header=header, cluster_version_set=version)
    found = _ATTRIBUTES.fullmatch(path)
    if found is None:
        return request
    attributes = _attributes(int(found[1], 16), request.Val)
    return InternalRaftRequest(header=header, cluster_member_attr_set=attributes)


def upgrade_entry(data: bytes) -> bytes:
    """Convert an entry with the attributes of a member or the cluster version, so that etcd 3.7 can apply it, too.

    The result has the change in both forms. Members of etcd 3.5 apply the old one; without it, the member that proposed
    the entry would not learn that it was applied. Those of 3.7 and ours ignore it and apply the new one. Entries for v2
    keys, and those that already have the new form, are returned unchanged.

    Raises:
        ValueError: the entry is not a request, or has malformed attributes.
    """
    request = decode_entry(data)
    if isinstance(request, Request) or not is_v2_entry(data):
        return data
    request.v2.ParseFromString(data)
    return request.SerializeToString()


def apply_request(request: Request | ValueSet, store: V2Store) -> V2Event | None:
    """Apply a request for v2 keys. Returns its event, or None for SYNC, which may cause any number of events."""
    if isinstance(request, ValueSet):
        return store.set(request.path, False, request.value)
    path = text_of(request.Path)
    match request.Method:
        case "PUT":
            return _put(request, path, store)
        case "POST":
            return store.create(path, request.Dir, text_of(request.Val), request.Expiration, unique=True)
        case "DELETE":
            if request.PrevIndex or request.PrevValue:
                return store.compare_and_delete(path, text_of(request.PrevValue), request.PrevIndex)
            return store.delete(path, request.Dir, request.Recursive)
        # This is a linearizable read by an etcd member. That member answers it, so a directory need not be listed here.
        case "QGET":
            return V2Event(V2Action.GET, store.find(path, request.Recursive).view(), None, store.index)
        case "SYNC":
            store.expire(request.Time)
            return None
    raise V2Error(V2Code.RAFT_INTERNAL, "etcdserver: unknown method")


def _put(request: Request, path: str, store: V2Store) -> V2Event:
    value, expires_ns, refresh = text_of(request.Val), request.Expiration, request.Refresh
    conditional = request.HasField("PrevExist")
    if conditional and not request.PrevExist:
        return store.create(path, request.Dir, value, expires_ns)
    if request.PrevIndex or request.PrevValue:
        previous = text_of(request.PrevValue)
        return store.compare_and_swap(path, previous, request.PrevIndex, value, expires_ns, refresh=refresh)
    if conditional:
        return store.update(path, value, expires_ns, refresh=refresh)
    return store.set(path, request.Dir, value, expires_ns, refresh=refresh)


def _attributes(member_id: int, text: bytes) -> ClusterMemberAttrSetRequest:
    try:
        fields = json.loads(text)
        attributes = Attributes(name=fields.get("name", ""), client_urls=fields.get("clientURLs") or ())
    except (AttributeError, TypeError, RecursionError) as error:
        raise ValueError(f"malformed member attributes: {text!r}") from error
    return ClusterMemberAttrSetRequest(member_ID=member_id, member_attributes=attributes)


def text_of(data: bytes) -> str:
    """A path or value of a request, as the store has it."""
    return data.decode("utf-8", "surrogateescape")
