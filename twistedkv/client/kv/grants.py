"""Grants a lease, and revokes it if the caller is cancelled before the response arrives."""

from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred

from twistedkv.client.transport.channel import Channel
from twistedkv.pb.methods import LEASE_GRANT, LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest
from twistedkv.scheduling.deferreds import shielded


async def grant_lease(channel: Channel, request: LeaseGrantRequest) -> tuple[LeaseGrantResponse, float]:
    """Return the response, and the time of the last attempt, because the call may wait for longer than the TTL."""
    attempts_s: list[float] = []
    call = channel.unary(LEASE_GRANT, request, on_send=lambda: attempts_s.append(channel.reactor.seconds()))
    granting = Deferred.fromCoroutine(call)

    async def revoke() -> None:
        await channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=(await granting).ID))

    try:
        return await shielded(granting), attempts_s[-1]
    except CancelledError:
        if not attempts_s:
            granting.cancel()
        channel.cleanup.start(granting, revoke)
        raise
