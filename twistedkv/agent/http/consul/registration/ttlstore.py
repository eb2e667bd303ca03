"""Stores the states of TTL checks, so that they keep their status and their deadline across a restart of the agent.

The key ``consul/agents/NODE/checks/ID`` has a lease that ends with the check's TTL. So a heartbeat only renews that
lease and writes nothing, and the deadline does not depend on the clock of any machine.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import ceil

import orjson
from twisted.internet.defer import Deferred

from twistedkv.agent.http.consul.changequeue import ChangeQueue
from twistedkv.agent.http.consul.jsonobject import JSONObject
from twistedkv.agent.http.consul.registration.checks import AgentCheck
from twistedkv.agent.http.consul.registration.definitions import CRITICAL, checked_status
from twistedkv.agent.http.consul.registration.restoreguard import RestoreGuard
from twistedkv.agent.messages import say
from twistedkv.client.concurrency.lease import renew_once
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.checks.timing import LONGEST_S
from twistedkv.client.kv.grants import grant_lease
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import KVError, LeaseNotFoundError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.methods import LEASE_REVOKE, LEASE_TIME_TO_LIVE, PUT, RANGE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest
from twistedkv.scheduling.deferreds import all_of


@dataclass(frozen=True, slots=True)
class StoredState:
    """The state of a check in the cluster.

    Attributes:
        ttl_s: the TTL that the lease was granted with.
        deadline_s: when the check expires, by the reactor's clock.
    """

    lease_id: int
    ttl_s: int
    deadline_s: float
    status: str = ""  # This is empty until the key is written.
    output: str = ""


class TTLStore:
    """Keeps the stored states equal to those of the checks, also after an outage.

    Args:
        find: returns the current check with an ID, if there is one.

    Attributes:
        states: by check ID.
    """

    def __init__(
        self,
        channel: Channel,
        catalog: Catalog,
        guard: RestoreGuard,
        prefix: bytes,
        find: Callable[[str], AgentCheck | None],
    ) -> None:
        self.prefix = prefix
        self.states: dict[str, StoredState] = {}
        self._channel = channel
        self._catalog = catalog
        self._guard = guard
        self._find = find
        self._queue = ChangeQueue(lambda names: names)
        self._unsaved: set[str] = set()  # The IDs of the checks that an outage has kept from being saved.
        self._lost: set[str] = set()  # The IDs of the checks that need a new key and a new lease.
        self._last_rejection = ""

    async def load(self, pairs: Iterable[KeyValue]) -> None:
        """Read the states in the keys with the prefix."""
        await all_of([Deferred.fromCoroutine(self._load(pair)) for pair in pairs])

    def save(self, check_ids: Iterable[str]) -> Deferred[object]:
        """Store the current states of these checks, or delete those of checks that are gone. This never fails."""
        saving = [self._queue.run({check_id}, partial(self._try_to_save, check_id)) for check_id in check_ids]
        return Deferred.fromCoroutine(all_of(saving))

    def mark_lost(self, key: bytes) -> None:
        """Let :meth:`flush` write a key again, if it belongs to a stored state."""
        check_id = key.removeprefix(self.prefix).decode(errors="replace")
        if check_id in self.states:
            self._lost.add(check_id)

    async def flush(self) -> None:
        """Store what has changed during an outage. Delete expired states, whose leases a new leader has extended."""
        if self._catalog.is_current:
            unsaved, self._unsaved = self._unsaved | self._lost, set()
            now_s = self._channel.reactor.seconds()
            await self.save(unsaved | {name for name, state in self.states.items() if state.deadline_s <= now_s})

    async def _load(self, pair: KeyValue) -> None:
        lease = await self._channel.unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=pair.lease))
        with suppress(ValueError):
            fields = JSONObject.parse(pair.value)
            if lease.TTL >= 0:
                deadline_s = self._channel.reactor.seconds() + lease.TTL + 1  # The server rounds down.
                status, output = checked_status(fields.text("Status")), fields.text("Output")
                check_id = pair.key.removeprefix(self.prefix).decode()
                self.states[check_id] = StoredState(pair.lease, lease.grantedTTL, deadline_s, status, output)

    async def _try_to_save(self, check_id: str) -> None:
        if not self._catalog.is_current:
            self._unsaved.add(check_id)
            return
        try:
            await self._save(check_id)
        except KVError as error:
            if is_temporary(error) or isinstance(error, LeaseNotFoundError):
                self._unsaved.add(check_id)
            elif error.text != self._last_rejection:
                self._last_rejection = error.text
                say(f"cannot store the state of the check {check_id}, so a restart would lose it: {error}")

    async def _save(self, check_id: str) -> None:
        if check_id in self._lost:
            await self._delete(check_id)
            self._lost.discard(check_id)
        check, stored = self._find(check_id), self.states.get(check_id)
        if check is None or (check.status == CRITICAL and not check.result.output):  # A restart has the same result.
            return await self._delete(check_id)
        status, output, deadline_s = check.status, check.result.output, check.deadline_s
        ttl_s = ceil(min(deadline_s - self._channel.reactor.seconds(), LONGEST_S))
        if ttl_s <= 0:
            return await self._delete(check_id)
        replaced = None
        if stored is None or (stored.deadline_s != deadline_s and not await self._renewed(stored, ttl_s)):
            granted, _ = await grant_lease(self._channel, LeaseGrantRequest(TTL=ttl_s))
            replaced, stored = stored, StoredState(granted.ID, ttl_s, deadline_s)
        stored = self.states[check_id] = replace(stored, deadline_s=deadline_s)
        # A later change of the output alone is not stored, because the output may differ with each heartbeat.
        if status != stored.status or (output and not stored.output):
            key, value = self.prefix + check_id.encode(), orjson.dumps({"Status": status, "Output": output})
            response = await self._channel.unary(PUT, PutRequest(key=key, value=value, lease=stored.lease_id))
            self._guard.record(key, KeyValue(value=value, lease=stored.lease_id), response.header.revision)
            self.states[check_id] = replace(stored, status=status, output=output)
        if replaced is not None:
            await self._revoke(replaced)
        return None

    async def _renewed(self, stored: StoredState, ttl_s: int) -> bool:
        """Renew the lease of a state, unless it has another TTL or has expired."""
        return stored.ttl_s == ttl_s and await renew_once(self._channel, stored.lease_id)

    async def _delete(self, check_id: str) -> None:
        if check_id in self.states:
            await self._revoke(self.states[check_id])
            key = self.prefix + check_id.encode()  # It remains if another process of this node has replaced it.
            response = await self._channel.unary(RANGE, RangeRequest(key=key))
            self._guard.record(key, next(iter(response.kvs), None), response.header.revision)
            del self.states[check_id]

    async def _revoke(self, stored: StoredState) -> None:
        with suppress(LeaseNotFoundError):
            await self._channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=stored.lease_id))
