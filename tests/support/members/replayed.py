"""A replicated state with its database, to which tests apply log entries without Raft."""

from pathlib import Path
from random import Random
from typing import Any

from tests.support.storage.hashes import hash_kv
from tests.support.storage.requests import Requests
from tests.support.storage.steps import answered
from tests.support.v2.trees import START_NS, content, told
from tests.unit.state.appliers import random_entry
from twistedkv.config.load import load_config
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from twistedkv.raft.messages import Snapshot
from twistedkv.server.etcdfiles.writer import CopyKind, StateCopy
from twistedkv.server.snapshot.load import load_state, read_snapshot
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, Alarms, Applier
from twistedkv.state.cluster.members import MemberInfo, Membership, bootstrap_changes, promotion
from twistedkv.state.lease import Lessor
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.records import META_DIRECTORY_INDEX, load_store, record_changes
from twistedkv.storage.backend import FROM_KEY, MAX_MAIN, Bucket, pack
from twistedkv.storage.contract import EVERYTHING
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import META_COMPACTED, META_REVISION, Store
from twistedkv.storage.sql.backend import SQLBackend

FIRST = MemberInfo(10, ("http://192.0.2.1:2380",), "a")
SECOND = MemberInfo(11, ("http://192.0.2.2:2380",))
CONFIG = load_config({"data-dir": "d"}, {})


class Member:
    """A state with its database, changed by log entries."""

    def __init__(self, limit_bytes: int) -> None:
        self.backend = MemoryBackend()
        self.applier = Applier(Store(KeyIndex(limit_bytes)), Lessor(2), Alarms(), Membership())
        self.index = 0
        self.answers: list[ApplyResult | type[Exception] | None] = []

    def feed(self, entry: bytes | ConfChange | Request) -> None:
        """Apply one entry of the log."""
        self.index += 1
        try:
            self.answers.append(self._apply(entry))
        except (KVError, V2Error, ValueError) as error:
            self.answers.append(type(error))
        self.applier.store.index.evict()

    def _apply(self, entry: bytes | ConfChange | Request) -> ApplyResult | None:
        applier = self.applier
        if isinstance(entry, Request):
            applier.apply_v2(entry)
            return None
        if isinstance(entry, ConfChange):
            applier.apply_conf_change(entry)
            return None
        return answered(applier.apply(InternalRaftRequest.FromString(entry)), applier.store, self.backend)

    def flush(self) -> None:
        """Write pending changes to the database."""
        store = self.applier.store
        record_changes(self.applier.v2, store.record)
        store.record(Bucket.META, META_APPLIED_INDEX, b"%d" % self.index)
        store.record(Bucket.META, META_APPLIED_TERM, b"3")
        self.backend.write(store.take_batch())

    def sweep(self) -> None:
        """Delete compacted rows."""
        self.flush()
        after = 0
        while self.applier.store.compacted > 0:
            _, after = self.backend.compact(self.applier.store.compacted - 1, after, 7)
            if not after:
                return

    def snapshot(self, path: Path) -> tuple[Snapshot, int]:
        """The state as a message and a file, with the file's checksum."""
        self.flush()
        copy = StateCopy(path.parent, kind=CopyKind.MEMBER, is_encrypted=False)
        copy.begin(self.backend, START_NS)
        while not copy.copy_some():
            self.backend.size()
        path.write_bytes(copy.read(copy.size_bytes))
        copy.close()
        return Snapshot(copy.meta, copy.v2_store), copy.crc32c

    def install(self, path: Path, snapshot: Snapshot) -> None:
        """Install a received snapshot."""
        self.flush()
        with read_snapshot(path, snapshot, {b"member_id": b"b"}) as batches:
            self.backend.replace(batches)
        loaded = load_state(self.backend, CONFIG)
        self.applier.restore(loaded)
        self.index = loaded.applied_meta.index

    def state(self) -> tuple[Any, ...]:
        """The whole replicated state, in memory and in the database."""
        self.flush()
        applier, records = self.applier, {bucket: self.backend.records(bucket) for bucket in Bucket}
        marks = records.pop(Bucket.META)
        records[Bucket.AUTH].setdefault(b"authRevision", (1).to_bytes(8, "big"))
        v2_index = int(marks.get(META_DIRECTORY_INDEX, b"0"))
        events = records.pop(Bucket.DIRECTORY_EVENTS)  # of a member's own size, with the same in them
        hub = load_store(records[Bucket.DIRECTORY], events, v2_index).hub
        return (
            self.backend.scan(0, pack(MAX_MAIN), 1 << 20),
            records,
            {name: marks.get(name) for name in (META_REVISION, META_COMPACTED, META_APPLIED_INDEX)},
            hash_kv(self.backend, applier.store.revision, applier.store.compacted),
            applier.store.revision,
            applier.store.compacted,
            sorted(applier.store.index),
            {each.id: (each.ttl_s, each.remaining_ttl_s, set(each.keys)) for each in applier.lessor},
            applier.alarms.listed(),
            applier.membership.members,
            applier.membership.removed,
            (applier.cluster_version, applier.downgrade),
            (content(applier.v2), applier.v2.index, v2_index),
            (told(applier.v2.hub.history), told(hub.history)),
        )


def random_log(dice: Random, length: int, member: Member) -> list[bytes | ConfChange | Request]:
    """A random log that ``member`` has applied, with members, leases and v2 keys."""
    requests = Requests(dice)
    log: list[bytes | ConfChange | Request] = []
    for number in range(length):
        requests.revision = member.applier.store.revision
        entry: bytes | ConfChange | Request
        match dice.randint(0, 14):
            case 0:
                entry = InternalRaftRequest(
                    lease_grant=LeaseGrantRequest(ID=dice.choice((7, 8)), TTL=60)
                ).SerializeToString()
            case 1:
                entry = InternalRaftRequest(lease_revoke=LeaseRevokeRequest(ID=dice.choice((7, 8)))).SerializeToString()
            case 2:
                another = MemberInfo(100 + number, (f"http://192.0.2.3:{number}",))
                entry = ConfChange(type=ConfChangeAddLearnerNode, node_id=another.id, context=another.to_json())
            case 3:
                learners = [each.id for each in member.applier.membership.members.values() if each.is_learner]
                entry = ConfChange(type=ConfChangeRemoveNode, node_id=dice.choice([*learners, 99]))
                if dice.random() < 0.3:
                    entry = ConfChange(type=ConfChangeAddNode, node_id=entry.node_id, context=promotion(entry.node_id))
            case 4 | 5 | 6:
                entry = random_v2(dice)
            case _:
                entry = random_entry(requests)
        log.append(entry)
        member.feed(entry)
        if dice.random() < 0.1:
            member.sweep()
    return log


def random_v2(dice: Random) -> Request:
    """A random request for v2 keys, or SYNC."""
    path = b"/1/" + b"/".join(dice.choice((b"a", b"b", b"\xff")) for _ in range(dice.randint(1, 3)))
    value, end_ns = dice.choice((b"", b"v", b"\xfe")), dice.choice((0, START_NS, START_NS + 10**9 + 1))
    match dice.randrange(6):
        case 0:
            return Request(ID=1, Method="DELETE", Path=path, Recursive=dice.random() < 0.5)
        case 1:
            return Request(ID=1, Method="SYNC", Time=START_NS)
        case 2:
            return Request(ID=1, Method="POST", Path=path, Val=value, Expiration=end_ns)
        case 3:
            return Request(ID=1, Method="PUT", Path=path, Dir=True, Expiration=end_ns)
        case _:
            return Request(ID=1, Method="PUT", Path=path, Val=value, Expiration=end_ns, Refresh=dice.random() < 0.2)


def founded(backend: SQLBackend | None = None) -> Member:
    """The state of a new cluster's member."""
    member = Member(1 << 20)
    if backend is not None:
        member.backend = backend  # type: ignore[assignment]
    for change in bootstrap_changes([FIRST, SECOND]):
        member.feed(ConfChange.FromString(change))
    return member


def fill(backend: SQLBackend) -> None:
    """Write something of everything: revisions 2 to 8, of which 6 has two changes, and all kinds of records."""
    member = founded(backend)

    def apply(**request: object) -> None:
        member.feed(InternalRaftRequest(**request).SerializeToString())  # type: ignore[arg-type]

    def put(key: bytes, lease: int = 0) -> pb.PutRequest:
        return pb.PutRequest(key=key, value=b"value", lease=lease)

    apply(put=put(b"a"))
    apply(put=put(b"b"))
    apply(put=put(b"a"))
    apply(delete_range=pb.DeleteRangeRequest(key=b"b"))
    apply(txn=pb.TxnRequest(success=[pb.RequestOp(request_put=put(key)) for key in (b"c", b"d")]))
    apply(lease_grant=pb.LeaseGrantRequest(ID=0x77, TTL=60))
    apply(put=put(b"e", lease=0x77))
    apply(put=put(b"f"))
    apply(auth_role_add=pb.AuthRoleAddRequest(name="reader"))
    apply(auth_user_add=pb.AuthUserAddRequest(name="somebody", options={"no_password": True}))
    apply(alarm=pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=FIRST.id, alarm=pb.NOSPACE))
    member.feed(Request(ID=1, Method="PUT", Path=b"/1/k", Val=b"v"))
    member.flush()
    backend.range_at(b"", FROM_KEY, EVERYTHING)  # completes the index by key
