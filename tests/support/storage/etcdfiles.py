"""Files in etcd's formats, with a small example of each kind of content."""

import json
from hashlib import sha256

from twistedkv.pb.auth_pb2 import Role, User
from twistedkv.pb.lease_pb2 import Lease
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmMember
from twistedkv.raft.messages import ConfState, SnapshotMeta
from twistedkv.scheduling.slices import in_slices
from twistedkv.server.etcdfiles.bbolt import HEAD_BYTES, BoltWriter
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.storage.backend import SUB_MASK, RevisionRow
from twistedkv.storage.contract import put, tombstone
from twistedkv.storage.mvcc.encoding import encode_rows


def written(buckets: Buckets) -> bytes:
    """Write a database file."""
    parts: list[bytes] = []
    writer = BoltWriter(parts.append)
    for name, pairs in buckets.items():
        writer.begin(name)
        keys = sorted(pairs)
        for some in in_slices(keys, 30):  # so that some leaves are filled by two calls
            writer.extend(list(some), [pairs[key] for key in some])
    head = writer.finish()
    return head + b"".join(parts)[HEAD_BYTES:]


A = MemberInfo(0xA1, ("http://192.0.2.1:2380",), "m1", ("http://192.0.2.1:2379",))
B = MemberInfo(0xB2, ("http://192.0.2.2:2380",), "m2", ("http://192.0.2.2:2379",))
NEW = MemberInfo(0xC3, ("http://192.0.2.3:2380",), is_learner=True)
MEMBERSHIP = Membership({each.id: each for each in (A, B, NEW)}, [7])
META = SnapshotMeta(42, 3, ConfState((A.id, B.id), (NEW.id,)))
Buckets = dict[bytes, dict[bytes, bytes]]


def number(value: int) -> bytes:
    """8 bytes, big-endian."""
    return value.to_bytes(8, "big")


def revision(main: int, sub: int = 0, mark: bytes = b"") -> bytes:
    """A key of the ``key`` bucket."""
    return number(main) + b"_" + number(sub) + mark


def stored(member: MemberInfo) -> bytes:
    """A member as in the database of etcd 3.5.1, without client URLs."""
    fields = json.loads(member.to_json())
    fields.pop("clientURLs", None)
    return json.dumps(fields).encode()


ROWS = [
    put(2, b"a", b"1", lease=0x77),
    put(2, b"b", b"", sub=1),
    put(5, b"a", b"2", version=2)._replace(create_revision=2),
    tombstone(6, b"b"),
    put(7, b"\xff\x00", bytes(5_000)),
]


def buckets() -> Buckets:
    """The buckets of an etcd database."""
    alarm = AlarmMember(memberID=A.id, alarm=NOSPACE).SerializeToString()
    return {
        b"alarm": {alarm: b""},
        b"auth": {b"authEnabled": b"\x01", b"authRevision": number(4)},
        b"authRoles": {b"root": Role(name=b"root").SerializeToString()},
        b"authUsers": {b"root": User(name=b"root", password=b"x", roles=["root"]).SerializeToString()},
        b"cluster": {b"clusterVersion": b"3.5.0", b"downgrade": b'{"target-version":"3.4.0","enabled":true}'},
        b"key": {
            revision(row.revision >> 22, row.revision & SUB_MASK, b"t" * row.tombstone): encode_row(row) for row in ROWS
        },
        b"lease": {
            number(0x77): Lease(ID=0x77, TTL=60, RemainingTTL=20).SerializeToString(),
            number(2**64 - 5): Lease(ID=-5, TTL=90).SerializeToString(),
        },
        b"members": {b"%x" % each.id: stored(each) for each in (A, B, NEW)},
        b"members_removed": {b"7": b"removed"},
        b"meta": {
            b"confState": b'{"voters":[161,178],"learners":[195],"auto_leave":false}',
            b"consistent_index": number(42),
            b"finishedCompactRev": revision(3),
            b"scheduledCompactRev": revision(4),
            b"term": number(3),
        },
    }


def saved(contents: Buckets) -> bytes:
    """A database as ``snapshot save`` leaves it."""
    data = written(dict(sorted(contents.items())))
    return data + sha256(data).digest()


def encode_row(row: RevisionRow) -> bytes:
    """The value that etcd stores for one row."""
    return encode_rows([row])[0]
