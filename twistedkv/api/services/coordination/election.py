"""The Election service. Each candidate creates a key below ``name/``; the owner of the oldest key is the leader.

The value of that key is what the leader has proclaimed.

Source: etcd ``server/etcdserver/api/v3election/election.go`` and ``client/v3/concurrency/election.go``.
"""

from collections.abc import Sequence

from twisted.internet.defer import CancelledError

from twistedkv.api.services.coordination.innercalls import (
    InnerCalls,
    KeyServices,
    first_created,
    methods_with_inner_calls,
)
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb import v3election_pb2 as election
from twistedkv.pb.encode import varint
from twistedkv.pb.keys import created_at, prefix_end
from twistedkv.pb.methods import CAMPAIGN, LEADER, OBSERVE, PROCLAIM, RANGE, RESIGN, TXN
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.server.replies import until_writable

_KV = b"\x12"  # The tag of the field kv in LeaderResponse.


def election_methods(services: KeyServices) -> list[ServerMethod]:
    """The methods of the service, for the method table."""
    return methods_with_inner_calls(
        services, {CAMPAIGN: _campaign, PROCLAIM: _proclaim, LEADER: _leader, OBSERVE: _observe, RESIGN: _resign}
    )


async def _campaign(inner: InnerCalls, request: election.CampaignRequest) -> bytes:
    """Return once the candidate is elected."""
    lease = await inner.lease(request.lease)
    prefix = request.name + b"/"
    key = prefix + b"%x" % lease
    entered = await inner.ask(
        TXN,
        TxnRequest(
            compare=[created_at(key, 0)],
            success=[RequestOp(request_put=PutRequest(key=key, value=request.value, lease=lease))],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
        ),
    )
    leader = election.LeaderKey(name=request.name, key=key, rev=entered.header.revision, lease=lease)
    if not entered.succeeded:  # This lease is already a candidate.
        pair = entered.responses[0].response_range.kvs[0]
        leader.rev = pair.create_revision
        if pair.value != request.value:
            try:
                await _if_standing(inner, leader, [_put(leader, request.value)])
            except KVError, CancelledError:
                inner.abandon(_if_standing(inner, leader, [_delete(leader)]))
                raise
    # Unlike for a lock, etcd does not check at the end whether the candidate's own key still exists.
    try:
        await inner.until_first(prefix, leader.rev)
    except CancelledError:
        inner.abandon(_if_standing(inner, leader, [_delete(leader)]))
        raise
    return election.CampaignResponse(header=entered.header, leader=leader).SerializeToString()


async def _proclaim(inner: InnerCalls, request: election.ProclaimRequest) -> bytes:
    _check_leader_key(request)
    leader = request.leader
    leader.lease = await inner.lease(leader.lease)
    response = await _if_standing(inner, leader, [_put(leader, request.value)])
    return election.ProclaimResponse(header=response.header).SerializeToString()


async def _leader(inner: InnerCalls, request: election.LeaderRequest) -> bytes:
    found = await inner.ask(RANGE, first_created(request.name + b"/"))
    if not found.kvs:
        raise RPCError(Code.UNKNOWN, "election: no leader")
    return election.LeaderResponse(header=found.header, kv=found.kvs[0]).SerializeToString()


async def _observe(inner: InnerCalls, request: election.LeaderRequest) -> bytes:
    """Send the current leader's key, and then every new leader and proclaimed value."""
    prefix = request.name + b"/"
    inner.outer.key_ranges = [first_created(prefix)]
    while True:
        found = await inner.ask(RANGE, first_created(prefix))
        revision = found.header.revision
        if found.kvs:
            key, pair = found.kvs[0].key, found.kvs[0].SerializeToString()
        else:
            put = None
            while put is None:
                revision, changes = await inner.next_changes(prefix, prefix_end(prefix), revision + 1)
                if not changes:
                    break
                put = next((change for change in changes if not change.deleted), None)
            if put is None:
                continue
            key, pair = put.key, put.pair
        _send_leader(inner, revision, pair)
        await _follow(inner, key, revision)


async def _follow(inner: InnerCalls, key: bytes, revision: int) -> None:
    """Send every value put to ``key`` after ``revision``, until the key is deleted."""
    while True:
        await until_writable(inner.outer)
        revision, changes = await inner.next_changes(key, b"", revision + 1)
        if not changes or changes[0].deleted:
            return
        _send_leader(inner, revision, changes[0].pair)


def _send_leader(inner: InnerCalls, revision: int, pair: bytes) -> None:
    """Send a LeaderResponse. All observers share the encoded pair."""
    inner.outer.send_parts([inner.services.headers.at(revision) + _KV + varint(len(pair)), pair])


async def _resign(inner: InnerCalls, request: election.ResignRequest) -> bytes:
    """Delete the key. Succeeds even if it is no longer the leader's."""
    _check_leader_key(request)
    leader = request.leader
    await inner.lease(leader.lease)  # As in etcd, this may create a lease that nobody uses.
    response = await inner.ask(TXN, TxnRequest(compare=[created_at(leader.key, leader.rev)], success=[_delete(leader)]))
    return election.ResignResponse(header=response.header).SerializeToString()


async def _if_standing(inner: InnerCalls, leader: election.LeaderKey, operations: Sequence[RequestOp]) -> TxnResponse:
    """Execute operations if the candidate's key still exists.

    Raises:
        RPCError: the key was deleted.
    """
    response = await inner.ask(TXN, TxnRequest(compare=[created_at(leader.key, leader.rev)], success=operations))
    if not response.succeeded:
        raise RPCError(Code.UNKNOWN, "election: not leader")
    return response


def _put(leader: election.LeaderKey, value: bytes) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=leader.key, value=value, lease=leader.lease))


def _delete(leader: election.LeaderKey) -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=leader.key))


def _check_leader_key(request: election.ProclaimRequest | election.ResignRequest) -> None:
    if not request.HasField("leader"):
        raise RPCError(Code.UNKNOWN, '"leader" field must be provided')
