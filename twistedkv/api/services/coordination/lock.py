"""The Lock service. Each client creates a key below ``name/``; the owner of the oldest key holds the lock.

Source: etcd ``server/etcdserver/api/v3lock/lock.go`` and ``client/v3/concurrency/mutex.go``.
"""

from twisted.internet.defer import CancelledError

from twistedkv.api.services.coordination.innercalls import (
    InnerCalls,
    KeyServices,
    first_created,
    methods_with_inner_calls,
)
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.keys import created_at
from twistedkv.pb.methods import DELETE_RANGE, LOCK, RANGE, TXN, UNLOCK
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from twistedkv.protocols.rpc import ServerMethod


def lock_methods(services: KeyServices) -> list[ServerMethod]:
    """The methods of the service, for the method table."""
    return methods_with_inner_calls(services, {LOCK: _lock, UNLOCK: _unlock})


async def _lock(inner: InnerCalls, request: LockRequest) -> bytes:
    """Return once the client holds the lock.

    The client keeps the lock until its key is deleted or its lease expires. The header's revision increases with
    every new holder, so clients can use it as a fencing token.
    """
    lease = await inner.lease(request.lease)
    prefix = request.name + b"/"
    key = prefix + b"%x" % lease
    mine = RequestOp(request_range=RangeRequest(key=key))
    owner = RequestOp(request_range=first_created(prefix))
    entered = await inner.ask(
        TXN,
        TxnRequest(
            compare=[created_at(key, 0)],
            success=[RequestOp(request_put=PutRequest(key=key, lease=lease)), owner],
            failure=[mine, owner],  # The lease already has a key, so it holds the lock or waits for it.
        ),
    )
    header, revision = entered.header, entered.header.revision
    if not entered.succeeded:
        revision = entered.responses[0].response_range.kvs[0].create_revision
    if entered.responses[1].response_range.kvs[0].create_revision != revision:
        try:
            await inner.until_first(prefix, revision)
            left = await inner.ask(RANGE, mine.request_range)
        except KVError, CancelledError:
            inner.abandon(inner.ask(DELETE_RANGE, DeleteRangeRequest(key=key)))
            raise
        if not left.kvs:
            raise RPCError(Code.UNKNOWN, "mutex: session is expired")
        header = left.header
    return LockResponse(header=header, key=key).SerializeToString()


async def _unlock(inner: InnerCalls, request: UnlockRequest) -> bytes:
    """Delete the key. Succeeds even if it does not exist."""
    deleted = await inner.ask(DELETE_RANGE, DeleteRangeRequest(key=request.key))
    return UnlockResponse(header=deleted.header).SerializeToString()
