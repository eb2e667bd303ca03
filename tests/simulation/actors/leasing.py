"""Clients with leases. A lease must not expire before its TTL has passed since its last successful renewal was sent.

Each client creates a lease, attaches a key to it, renews it through any member for a while, and then revokes or
abandons it. When a member applies the revocation of a lease, the time is compared with what its owner was promised.
"""

from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.truth import Violation
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, PUT, Method
from twistedkv.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    PutRequest,
)


class Promises:
    """The time until which each lease must exist."""

    def __init__(self) -> None:
        self.expired = 0  # leases that were not revoked by their owners
        self.gone: set[int] = set()
        self._until_s: dict[int, float] = {}
        self._given_up: set[int] = set()  # leases that their owners are revoking

    def promise(self, lease_id: int, until_s: float) -> None:
        """Record that the lease must exist at least until ``until_s``."""
        self._until_s[lease_id] = max(until_s, self._until_s.get(lease_id, 0.0))

    def give_up(self, lease_id: int) -> None:
        """Record that the owner is revoking the lease."""
        self._given_up.add(lease_id)

    def ended(self, lease_id: int, now_s: float) -> None:
        """A member has revoked the lease.

        Raises:
            Violation: it has expired too early.
        """
        self.gone.add(lease_id)
        if lease_id not in self._given_up:
            self.expired += 1
            self.check_over(lease_id, now_s)

    def check_over(self, lease_id: int, now_s: float) -> None:
        """Check that a lease need not exist any more.

        Raises:
            Violation: its owner may still rely on it.
        """
        until_s = self._until_s.get(lease_id, 0.0)
        if now_s < until_s:
            raise Violation(f"lease {lease_id:x} ends {until_s - now_s:.3f} s before its time")


class Owner(Actor):
    """A client that has one lease at a time.

    Args:
        key: attached to each lease.
    """

    def __init__(self, world: Any, key: bytes) -> None:
        super().__init__(world, pause_s=1.5)
        self._promises: Promises = world.promises
        self._key = key

    async def act(self) -> None:
        random, asked_s = self.random, self.world.clock.seconds()
        lease = await self._ask(LEASE_GRANT, LeaseGrantRequest(TTL=random.choice([2, 3, 5])))
        self._promises.promise(lease.ID, asked_s + lease.TTL)
        if random.random() < 0.5:  # otherwise, the leader may not have applied the grant at the first renewal
            await self._ask(PUT, PutRequest(key=self._key, value=b"%x" % lease.ID, lease=lease.ID))
        for _ in range(random.randrange(5)):
            if random.random() < 0.5:
                self.disconnect()  # so that an old and a new leader may both renew the lease
            if self.world.over or not await self._renew(lease.ID):
                return
            await self.sleep(random.expovariate(3 / lease.TTL))
        if random.random() < 0.5 and not self.world.over:
            self._promises.give_up(lease.ID)
            await self._ask(LEASE_REVOKE, LeaseRevokeRequest(ID=lease.ID))

    async def _renew(self, lease_id: int) -> bool:
        """Returns whether the lease still exists."""
        asked_s = self.world.clock.seconds()
        response = await self._ask(LEASE_KEEP_ALIVE, LeaseKeepAliveRequest(ID=lease_id))
        if response.TTL > 0:
            self._promises.promise(lease_id, asked_s + response.TTL)
            self._check_deadline(lease_id)
        else:
            self._promises.check_over(lease_id, self.world.clock.seconds())
        return response.TTL > 0

    def _check_deadline(self, lease_id: int) -> None:
        """The latest leader must keep the promise, whether or not the owner goes on to rely on it."""
        leaders = [machine.member for machine in self.world.machines.values() if machine.leads]
        for member in leaders:
            leases = member.requests.leases
            if member.wal.node.term == max(self.world.checks.leaders) and leases.leading and lease_id in leases.lessor:
                self._promises.check_over(lease_id, self.world.clock.seconds() + leases.remaining_s(lease_id) + 1e-6)

    async def _ask(self, method: Method, request: Any) -> Any:
        return await self.ask(method, request, self.random.choice([1.0, 4.0]))
