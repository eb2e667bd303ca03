"""Grants and revokes leases so that neither a cancelled caller nor an outage leaves one behind."""

from contextlib import suppress
from functools import partial

from twisted.internet.defer import CancelledError, Deferred

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import LeaseNotFoundError
from twistedkv.pb.methods import LEASE_GRANT, LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest
from twistedkv.scheduling.deferreds import shielded


async def grant_lease(channel: Channel, request: LeaseGrantRequest) -> tuple[LeaseGrantResponse, float]:
    """Grant a lease, and return the response and the time at which the last attempt was sent.

    The caller needs that time because the call may have waited for longer than the TTL.
    """
    attempts_s: list[float] = []
    call = channel.unary(LEASE_GRANT, request, on_send=lambda: attempts_s.append(channel.reactor.seconds()))
    granting = Deferred.fromCoroutine(call)

    async def revoke() -> None:
        await revoke_lease(channel, (await granting).ID)

    try:
        return await shielded(granting), attempts_s[-1]
    except CancelledError:
        if not attempts_s:
            granting.cancel()
        channel.cleanup.start(granting, revoke)
        raise


async def revoke_lease(channel: Channel, lease_id: int) -> None:
    """Revoke a lease if it exists. If that fails because of an outage, the attempts go on in the background."""
    revoke = partial(channel.unary, LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))
    with suppress(LeaseNotFoundError):
        await channel.cleanup.run_until_done(lease_id, revoke, is_temporary)
