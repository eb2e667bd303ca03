"""Clients that ask another member directly after each answer. What one member has acknowledged, all must show.

There is one exception. A leader answers for leases without a quorum for a moment after it was last confirmed, so it may
miss what its successor has done; see :mod:`twistedkv.server.core.leaseclock`.
"""

from random import Random
from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.clients import SimulatedClient
from tests.simulation.actors.leasing import Owner
from tests.simulation.checks.truth import Violation
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, LEASE_TIME_TO_LIVE, PUT, Method


class _Roamer(Actor):
    """Makes each call at another member than the last one."""

    _last_machine: Any = None

    def pick(self) -> Any:
        serving = [each for each in self.world.machines.values() if each.serves]
        others = [each for each in serving if each is not self._last_machine] or serving
        self._last_machine = self.random.choice(others) if others else None
        return self._last_machine

    async def ask(self, method: Method, request: Any, timeout_s: float) -> Any:
        try:
            return await super().ask(method, request, timeout_s)
        finally:
            self.disconnect()

    def _note_question(self, subject: str) -> None:
        """Count the questions about a change that no leader has committed yet."""
        world = self.world
        commits = [each.member.wal.node.commit for each in world.machines.values() if each.leads]
        if commits and max(commits) < world.truth.last:
            world.note(f"early question about {subject}", 0)


class KeyCrosschecker(_Roamer, SimulatedClient):
    """Writes a key, and reads it."""

    def __init__(self, world: Any, name: str, random: Random) -> None:
        super().__init__(world, name)
        self.random, self._pause_s = random, 0.3

    async def act(self) -> None:
        key = self.random.choice(self._keys)
        self.connect()  # an operation that no member receives is not a part of the history
        await self.random.choice([self._put, self._put, self._swap, self._delete])(key)
        self._note_question("a key")
        await self._get(key)


class LeaseCrosschecker(_Roamer, Owner):
    """Grants a lease, attaches a key, and revokes the lease. After each step, it asks about the lease."""

    def __init__(self, world: Any, key: bytes, random: Random) -> None:
        super().__init__(world, key)
        self.random, self._pause_s = random, 0.2

    async def act(self) -> None:
        asked_s = self.world.clock.seconds()
        lease = await self._ask(LEASE_GRANT, pb.LeaseGrantRequest(TTL=3))
        self._promises.promise(lease.ID, asked_s + lease.TTL)
        if (await self._time_to_live(lease.ID)).TTL < 0:
            self._promises.check_over(lease.ID, self.world.clock.seconds())
            return
        await self._attach(lease.ID)
        self._promises.give_up(lease.ID)
        await self._ask(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease.ID))
        await self.random.choice([self._look_up_revoked, self._renew_revoked])(lease.ID)

    async def _attach(self, lease_id: int) -> None:
        truth = self.world.truth
        put = await self._ask(PUT, pb.PutRequest(key=self._key, value=b"%x" % lease_id, lease=lease_id))
        is_excused = self._has_former_leader()
        response = await self._time_to_live(lease_id)
        latest = truth.at(self._key, truth.revision)
        is_attached = latest is not None and latest.revision == put.header.revision
        if is_attached and response.TTL > 0 and self._key not in response.keys:
            self._stale(f"lease {lease_id:x} is shown without its acknowledged key", is_excused)

    async def _look_up_revoked(self, lease_id: int) -> None:
        is_excused = self._has_former_leader()
        if (await self._time_to_live(lease_id, keys=self.random.random() < 0.5)).TTL >= 0:
            self._stale(f"lease {lease_id:x} is shown after its acknowledged revocation", is_excused)

    async def _renew_revoked(self, lease_id: int) -> None:
        """Like etcd, a leader may renew a lease while the committed revocation waits in its apply queue."""
        is_excused = self._has_former_leader()
        self._note_question("a renewal")
        if (await self._ask(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease_id))).TTL > 0:
            checks = self.world.checks
            if checks.commit_at_renewal[lease_id] < checks.revocations[lease_id]:
                self._stale(f"lease {lease_id:x} is renewed after its acknowledged revocation", is_excused)

    async def _time_to_live(self, lease_id: int, keys: bool = True) -> Any:
        self._note_question("a lease")
        return await self._ask(LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys))

    def _has_former_leader(self) -> bool:
        """Whether a member still acts as the leader, although an entry of a later term was applied."""
        truth = self.world.truth
        term = truth.entries[truth.last].term
        return any(each.leads and each.member.wal.node.term < term for each in self.world.machines.values())

    def _stale(self, text: str, is_excused: bool) -> None:
        if not is_excused:
            raise Violation(text)
        self.world.note("answer of a former leader", 0, text)
