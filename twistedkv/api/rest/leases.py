"""The leases behind ``ttl``. Each key gets one of its own, which is renewed by heartbeats and revoked with the key.

The upper half of such a lease's ID is a hash of its key. So each member recognises it without any record, and never
renews or revokes a lease that another client has made. A lease that its key has left is never attached again, so
revoking it cannot delete a lock that somebody else has taken meanwhile.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from twistedkv.api.rest.exchange import RestExchange
from twistedkv.errors import KVError, LeaseExistsError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, LEASE_TIME_TO_LIVE
from twistedkv.pb.ownleases import is_own_lease, own_lease_id
from twistedkv.state.lease import Lessor


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyLeases:
    """Grants, renews and revokes the leases of single keys.

    Args:
        new_id: returns a number that no member has returned before.
    """

    lessor: Lessor
    new_id: Callable[[], int]

    def granted_s(self, ttl_s: int) -> int:
        """The TTL that a lease really gets if ``ttl_s`` is requested."""
        return max(ttl_s, self.lessor.min_ttl_s)

    async def grant(self, exchange: RestExchange, key: bytes, ttl_s: int) -> int:
        """Grant a lease for a key, and return its ID."""
        while True:
            lease_id = own_lease_id(key, b"%d" % self.new_id())
            with suppress(LeaseExistsError):
                return (await exchange.ask(LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=ttl_s))).ID

    async def renew(self, exchange: RestExchange, key: bytes, lease_id: int, ttl_s: int) -> bool:
        """Renew a lease if it is the key's own, and has this TTL. Returns whether it was renewed."""
        if not self.is_own(key, lease_id) or self.lessor.get(lease_id).ttl_s != self.granted_s(ttl_s):
            return False
        return (await exchange.ask(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease_id))).TTL > 0

    async def release(self, exchange: RestExchange, key: bytes, lease_id: int) -> None:
        """Revoke a key's own lease after the key was detached from it. If that fails, the lease expires by itself."""
        if self.is_own(key, lease_id) and not self.lessor.get(lease_id).keys:
            with suppress(KVError):
                await exchange.ask(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease_id))

    async def remaining_s(self, exchange: RestExchange, lease_id: int) -> int:
        """The time that a lease has left, rounded down. Only the leader knows it."""
        return max((await exchange.ask(LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease_id))).TTL, 0)

    def is_own(self, key: bytes, lease_id: int) -> bool:
        """Whether a lease exists, and was granted for this key."""
        return lease_id in self.lessor and is_own_lease(key, lease_id)
