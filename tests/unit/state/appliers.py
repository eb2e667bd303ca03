"""A new state, and random log entries to apply to it."""

from tests.support.storage.requests import Requests
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import (
    CORRUPT,
    NONE,
    NOSPACE,
    AlarmRequest,
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.members import Membership
from twistedkv.state.lease import Lessor, StoredLease
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

LEASES = (7, 8)


def new_applier(store: Store | None = None) -> Applier:
    """A new cluster's state, with leases that the random requests can use."""
    return Applier(
        store or Store(KeyIndex(1 << 20)),
        Lessor(1, [StoredLease(each, 60) for each in LEASES]),
        Alarms(),
        Membership(),
    )


def random_entry(requests: Requests) -> bytes:
    """A random log entry."""
    dice = requests.dice
    request = InternalRaftRequest()
    match dice.randint(0, 12):
        case 0:
            kind, action = dice.choice((NONE, NOSPACE, NOSPACE, CORRUPT)), dice.choice((0, 1, 1, 2, 2, 2))
            request.alarm.CopyFrom(AlarmRequest(action=action, memberID=dice.choice((0, 10)), alarm=kind))  # type: ignore[arg-type]
        case 1:
            request.cluster_version_set.ver = dice.choice(("3.5.0", "3.6.0"))
        case 2:
            request.cluster_member_attr_set.member_ID = dice.choice((10, 11))
            request.cluster_member_attr_set.member_attributes.name = dice.choice(("a", "b"))
        case _:
            match requests.any():
                case PutRequest() as put:
                    request.put.CopyFrom(put)
                case DeleteRangeRequest() as delete:
                    request.delete_range.CopyFrom(delete)
                case TxnRequest() as txn:
                    request.txn.CopyFrom(txn)
                case CompactionRequest() as compaction:
                    request.compaction.CopyFrom(compaction)
                case RangeRequest():
                    request.lease_grant.TTL = 5
    return request.SerializeToString()
