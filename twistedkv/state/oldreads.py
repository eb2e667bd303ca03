"""Makes all members treat a transaction that writes and also reads an old revision in the same way.

Such a transaction is refused if that revision is compacted or in the future. Before 3.7, etcd checks this only on the
member that the client is connected to. The other members remove the ranges from a transaction before they apply it,
because none of their clients needs the results. So they apply writes that the first member refuses. They remove only
ranges at the top level. We therefore propose our clients' transactions inside an outer one, where every version checks
them. When a transaction from an older member fails the check, we apply it without its top-level ranges, like etcd.

From feature level 2 on, we refuse it instead. All members were ours when the cluster reached that level, so the member
that proposed it is probably the only member of etcd, and has refused it.

Source: etcd 3.5 ``server/etcdserver/server.go`` (applyEntryNormal) and ``apply.go`` (removeNeedlessRangeReqs); 3.7
``server/etcdserver/txn/txn.go`` (checkTxn).
"""

from itertools import chain
from typing import Final

from twistedkv.pb.encode import prefixed
from twistedkv.pb.rpc_pb2 import RangeRequest, TxnResponse
from twistedkv.state.operations import Transaction

_SUCCESS, _REQUEST_TXN = b"\x12", b"\x22"  # The protobuf tags of TxnRequest.success and RequestOp.request_txn.
_CHECKED_BY_ALL: Final = (3, 7)  # From this cluster version on, all members check every range.


def reads_old_revision(txn: Transaction) -> bool:
    """Whether either branch has a range at a given revision, not counting inner transactions."""
    return txn.has_revision and any(
        isinstance(operation, RangeRequest) and operation.revision for operation in chain(txn.success, txn.failure)
    )


def nest(message: bytes) -> bytes:
    """Wrap an encoded transaction in an outer one that has no other operation."""
    return prefixed(_SUCCESS, prefixed(_REQUEST_TXN, message))


def unnest(answer: bytes) -> bytes:
    """Extract the inner response from the response to :func:`nest`, with the outer response's header."""
    outer = TxnResponse.FromString(answer)
    inner = outer.responses[0].response_txn
    inner.header.CopyFrom(outer.header)
    return inner.SerializeToString()


def are_checked_by_all(cluster_version: str) -> bool:
    """Whether every member of a cluster with this version, which may be empty, checks the top-level ranges."""
    return bool(cluster_version) and tuple(map(int, cluster_version.split(".")[:2])) >= _CHECKED_BY_ALL


def without_ranges(txn: Transaction) -> Transaction:
    """A copy of the transaction without its top-level ranges."""
    success, failure = (
        [op for op in operations if not isinstance(op, RangeRequest)] for operations in (txn.success, txn.failure)
    )
    return txn._replace(success=success, failure=failure)
