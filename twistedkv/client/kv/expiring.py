"""Keys with a TTL. Each write grants a lease for its key alone, and revokes the one that the key had before.

A lease is never attached again after its key has left it. Only the write that has replaced or deleted the key learns
which lease that was. So writers in any number of processes need no other coordination, and none can revoke the lease
of a later write (``tests/unit/client/kv/test_expiring.py``). The HTTP API uses the same IDs, and also renews leases.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from math import inf
from typing import Final

from google.protobuf.message import Message

from twistedkv.client.kv.grants import grant_lease
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import Code, KVError, LeaseExistsError, PermissionDeniedError
from twistedkv.pb.methods import DELETE_RANGE, LEASE_REVOKE, LEASE_TIME_TO_LIVE, PUT, Method
from twistedkv.pb.ownleases import is_own_lease, own_lease_id
from twistedkv.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    PutResponse,
)
from twistedkv.scheduling.durations import in_whole_seconds

# After these errors a write may still be carried out. Revoking its lease would then delete the key.
_UNDECIDED: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNKNOWN, Code.INTERNAL)
# The entry in `channel.refusals` for a refused prev_kv. All keys share it, because a program may write each key only
# once.
_PREVIOUS: Final = "prev_kv"


def checked_ttl(ttl_s: int | timedelta) -> int:
    """Return a TTL in whole seconds. Rejects values that a server would silently turn into its shortest TTL."""
    seconds = in_whole_seconds(ttl_s)
    if not isinstance(seconds, int) or seconds < 1:
        raise ValueError(f"ttl_s must be a whole number of seconds, at least 1, or a timedelta, not {ttl_s!r}")
    return seconds


def max_wait_of(ttl_s: int) -> float:
    """Return how long a write may wait for its user's rate limit. The wait uses up part of the lease's TTL."""
    return ttl_s / 2


async def put_expiring(channel: Channel, request: PutRequest, ttl_s: int | timedelta) -> PutResponse:
    """Put a key with a lease of its own, which nobody renews."""
    if request.lease:
        raise ValueError("specify either lease or ttl_s, not both")
    wants_previous = request.prev_kv
    seconds = checked_ttl(ttl_s)
    async with new_lease(channel, request.key, seconds) as lease_id:
        request.lease = lease_id
        response = await _write_with_previous(channel, PUT, request, max_wait_s=max_wait_of(seconds))
    await release(channel, request.key, response.prev_kv.lease)
    if not wants_previous:
        response.ClearField("prev_kv")
    return response


async def delete_with_lease(channel: Channel, key: bytes, message: bytes = b"") -> bool:
    """Delete a key, and its lease if it has one of its own. Returns whether the key existed."""
    response = await _write_with_previous(channel, DELETE_RANGE, DeleteRangeRequest(key=key, message=message))
    for previous in response.prev_kvs:
        await release(channel, key, previous.lease)
    return response.deleted > 0


@asynccontextmanager
async def new_lease(channel: Channel, key: bytes, ttl_s: int) -> AsyncIterator[int]:
    """Grant a lease for the write in the block, and revoke it if the server refuses that write."""
    lease_id = await _grant(channel, key, ttl_s)
    try:
        yield lease_id
    except KVError as error:
        if error.code not in _UNDECIDED:
            # Do not ask for the lease's keys first: it has none, and a read could be refused too.
            with suppress(KVError):
                await channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))
        raise


async def release(channel: Channel, key: bytes, lease_id: int) -> None:
    """Revoke a lease that was granted for ``key`` but is not attached to it. If that fails, the lease expires."""
    if not is_own_lease(key, lease_id):
        return
    with suppress(KVError):
        lease = await channel.unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease_id, keys=True))
        if not lease.keys:  # A program may have attached other keys, so that they expire together with this one.
            await channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))


async def _grant(channel: Channel, key: bytes, ttl_s: int) -> int:
    while True:
        request = LeaseGrantRequest(ID=own_lease_id(key, os.urandom(8)), TTL=ttl_s)
        with suppress(LeaseExistsError):
            return (await grant_lease(channel, request))[0].ID


async def _write_with_previous[Write: (PutRequest, DeleteRangeRequest), R: Message](
    channel: Channel, method: Method[Write, R], request: Write, max_wait_s: float = inf
) -> R:
    """Make a write, and ask for the key's previous state, unless the user may only write."""
    if request.prev_kv or _PREVIOUS in channel.refusals:
        return await channel.unary(method, request, max_wait_s=max_wait_s)
    request.prev_kv = True
    with suppress(PermissionDeniedError):
        return await channel.unary(method, request, max_wait_s=max_wait_s)
    request.prev_kv = False
    response = await channel.unary(method, request, max_wait_s=max_wait_s)
    # Record this only now, because a refusal for a key that may not even be written says nothing about others.
    channel.refusals.add(_PREVIOUS)
    return response
