"""Checks the records: members, leases, users and roles, alarms, the v2 store, and the applied index."""

from collections.abc import Callable, Mapping
from typing import Final

from google.protobuf.message import DecodeError

from twistedkv.pb.auth_pb2 import Role, User
from twistedkv.pb.lease_pb2 import Lease
from twistedkv.pb.rpc_pb2 import AlarmMember
from twistedkv.server.ids import META_CLUSTER, META_MEMBER
from twistedkv.server.integrity.faults import FaultCollector, RepairAction, shown
from twistedkv.state.apply import (
    CLUSTER_VERSION,
    DOWNGRADE,
    FEATURE_LEVEL,
    META_APPLIED_INDEX,
    META_APPLIED_TERM,
    META_INSTALLED,
)
from twistedkv.state.auth.store import ENABLED, REVISION
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import OWN_LEVEL
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.cluster.quotas import QuotaStore
from twistedkv.state.lease import record_key
from twistedkv.state.v2.records import META_DIRECTORY_INDEX, load_or_create
from twistedkv.storage.backend import MAX_MAIN, Bucket
from twistedkv.storage.mvcc.store import META_COMPACTED, META_COMPACTION_DONE, META_REVISION

Records = Mapping[Bucket, Mapping[bytes, bytes]]

_MAX_INDEX: Final = (1 << 64) - 1
_NUMBERS: Final = {  # The decimal numbers in Bucket.META, each with its maximum.
    META_APPLIED_INDEX: _MAX_INDEX,
    META_APPLIED_TERM: _MAX_INDEX,
    META_INSTALLED: _MAX_INDEX,
    META_DIRECTORY_INDEX: _MAX_INDEX,
    META_REVISION: MAX_MAIN,
    META_COMPACTED: MAX_MAIN,
    META_COMPACTION_DONE: MAX_MAIN,
}


def check_records(records: Records, faults: FaultCollector) -> None:
    """Check all buckets, each by itself and against the others."""
    corrupt = set()
    for bucket, decode in DECODERS.items():
        for key, value in records[bucket].items():
            try:
                decode(key, value)
            except (DecodeError, ValueError, RecursionError) as error:
                corrupt.add(bucket)
                reason = " ".join(str(error).split())
                faults.add(RepairAction.REPLACE, f"{bucket.value}: the record {shown(key)} cannot be read: {reason}")
    if Bucket.META not in corrupt:
        _check_marks(records[Bucket.META], faults)
    if not corrupt & {Bucket.META, Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.CLUSTER}:
        _check_cluster(records, faults)


def number(meta: Mapping[bytes, bytes], name: bytes, default: int) -> int:
    """A number in ``Bucket.META``; ``default`` if it is missing or corrupt."""
    text = meta.get(name, b"")
    return int(text) if text.isdigit() else default


def _check_marks(meta: Mapping[bytes, bytes], faults: FaultCollector) -> None:
    """Check the numbers that say up to where the database is complete."""
    for name in (META_APPLIED_INDEX, META_APPLIED_TERM, META_REVISION):
        if name not in meta:
            faults.add(RepairAction.REPLACE, f"meta: the record {shown(name)} is missing")
    for lower, upper in (
        (META_INSTALLED, META_APPLIED_INDEX),
        (META_COMPACTION_DONE, META_COMPACTED),
        (META_COMPACTED, META_REVISION),
    ):
        low, high = number(meta, lower, -1), number(meta, upper, -1)
        if low > high:
            faults.add(RepairAction.REPLACE, f"meta: {lower.decode()} is {low}, but {upper.decode()} is only {high}")


def _check_cluster(records: Records, faults: FaultCollector) -> None:
    members, removed, meta = records[Bucket.MEMBERS], records[Bucket.MEMBERS_REMOVED], records[Bucket.META]
    for key in sorted(members.keys() & removed.keys()):
        faults.add(RepairAction.REPLACE, f"members: member {key.decode()} is also in members_removed")
    membership = Membership.from_records(members, removed)
    if number(meta, META_APPLIED_INDEX, 0) and not membership.voters():
        faults.add(RepairAction.REPLACE, "members: there is no voting member")
    level = int(records[Bucket.CLUSTER].get(FEATURE_LEVEL, b"0"))
    if level > OWN_LEVEL:
        faults.add(
            RepairAction.UPGRADE, f"cluster: it has feature level {level}, and this release supports {OWN_LEVEL}"
        )
    version = records[Bucket.CLUSTER].get(CLUSTER_VERSION, b"").decode()
    nodes, events = records[Bucket.DIRECTORY], records[Bucket.DIRECTORY_EVENTS]
    try:
        load_or_create(nodes, events, meta.get(META_DIRECTORY_INDEX), membership, version)
    except ValueError as error:
        faults.add(RepairAction.REPLACE, f"directory: {error}")


def _decode_mark(key: bytes, value: bytes) -> None:
    if key in _NUMBERS:
        if not value.isdigit() or int(value) > _NUMBERS[key]:
            raise ValueError(f"{shown(value)} is not a valid number")
    elif key in (META_MEMBER, META_CLUSTER):
        _decode_id(value)


def _decode_id(text: bytes) -> int:
    found = int(text, 16)
    if text != b"%x" % found or found > _MAX_INDEX:
        raise ValueError(f"{shown(text)} is not an ID")
    return found


def _decode_lease(key: bytes, value: bytes) -> None:
    lease = Lease.FromString(value)
    if not lease.ID or record_key(lease.ID) != key:
        raise ValueError(f"it holds lease {lease.ID:x}")
    if lease.TTL < 1:
        raise ValueError(f"its TTL is {lease.TTL}")


def _decode_member(key: bytes, value: bytes) -> None:
    if MemberInfo.from_json(value).id != _decode_id(key):
        raise ValueError("it holds another member")


def _decode_user(key: bytes, value: bytes) -> None:
    if User.FromString(value).name != key:
        raise ValueError("it holds another user")


def _decode_role(key: bytes, value: bytes) -> None:
    if Role.FromString(value).name != key:
        raise ValueError("it holds another role")


def _decode_auth(key: bytes, value: bytes) -> None:
    if len(value) != {ENABLED: 1, REVISION: 8}.get(key, len(value)):
        raise ValueError(f"it has {len(value)} bytes")


def _decode_cluster(key: bytes, value: bytes) -> None:
    if key == DOWNGRADE:
        Downgrade.from_json(value)
    elif key == FEATURE_LEVEL:
        int(value)
    elif key == CLUSTER_VERSION:
        value.decode()
    else:
        CertificateRegistry({key: value})
        QuotaStore({key: value})


# Each decoder raises an error for a corrupt record.
DECODERS: Final[Mapping[Bucket, Callable[[bytes, bytes], object]]] = {
    Bucket.META: _decode_mark,
    Bucket.LEASES: _decode_lease,
    Bucket.ALARMS: lambda key, value: AlarmMember.FromString(key),
    Bucket.MEMBERS: _decode_member,
    Bucket.MEMBERS_REMOVED: lambda key, value: _decode_id(key),
    Bucket.CLUSTER: _decode_cluster,
    Bucket.AUTH: _decode_auth,
    Bucket.AUTH_USERS: _decode_user,
    Bucket.AUTH_ROLES: _decode_role,
}
