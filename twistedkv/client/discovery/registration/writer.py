"""Writes the keys of many registrations with one lease, in few transactions."""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred, DeferredList, DeferredLock
from twisted.python.failure import Failure

from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.discovery.instances import SERVICES
from twistedkv.client.discovery.registration.access import RegistrationPermissions, ServiceAccess, registration_denied
from twistedkv.client.discovery.registration.state import RegistrationPhase, RegistrationSpec, RegistrationState
from twistedkv.client.discovery.statuses import STATUSES
from twistedkv.client.kv.grants import revoke_lease
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import (
    KVError,
    LeaseNotFoundError,
    NoSpaceError,
    PermissionDeniedError,
    QuotaExceededError,
    RequestTooLargeError,
    TooManyOpsError,
)
from twistedkv.pb.methods import LEASE_REVOKE, LEASE_TIME_TO_LIVE, TXN
from twistedkv.pb.rpc_pb2 import LeaseRevokeRequest, LeaseTimeToLiveRequest, RequestOp, TxnRequest
from twistedkv.scheduling.slices import in_slices

# The most registrations in one transaction. With five comparisons for each, this stays below the default
# --max-txn-ops of 128.
_MAX_BATCH: Final = 100
_MAX_WRITTEN: Final = 1_000  # The most registrations in concurrent transactions.
_ANY_REVISION: Final = 1 << 63  # This is later than any known revision.
_LONG_LEASE_RENEWAL_S: Final = 10


class _SharedLease(Lease):
    def abandon(self) -> None:
        """Stop renewing the lease, but do not revoke it, so that its keys stay until they have another one."""
        if self._keeping is not None:
            self._keeping.cancel()


class _LongLease(_SharedLease):
    """A lease that is renewed so often that it remains for nearly its whole TTL after a crash."""

    _max_renewal_interval_s = _LONG_LEASE_RENEWAL_S


@dataclass(frozen=True, slots=True)
class _Write:
    state: RegistrationState
    request: TxnRequest


class RegistrationWriter:
    """Brings the keys in the cluster into the state that their registrations ask for.

    Args:
        retention_s: how long retained keys remain at least if this program crashes.

    Attributes:
        states: the state of each registration, by key.
        lease: the current one. It is replaced when it may have expired, and the keys move to the new one.
        retired_leases: earlier leases, which are revoked when their keys have moved to the current ones.
    """

    def __init__(self, channel: Channel, ttl_s: int, retention_s: int = 0) -> None:
        self._channel = channel
        self._lock = DeferredLock()
        self._due: dict[RegistrationState, None] = {}  # The dictionary serves as an ordered set.
        self._heard: dict[RegistrationState, int] = {}  # The revision of the last change that a watch has reported.
        self._own_leases: set[int] = set()  # All leases that may have keys, even those that this client has given up.
        self._leases_of_removed: set[int] = set()  # The leases at the time of the last removal of a registration.
        self.states: dict[bytes, RegistrationState] = {}
        self.permissions = RegistrationPermissions(channel)
        self.lease = _SharedLease(channel, ttl_s)
        self.retired_leases: set[int] = set()
        self._retention_s = retention_s
        self._long_lease = _LongLease(channel, retention_s + _LONG_LEASE_RENEWAL_S)

    @property
    def may_have_keys(self) -> bool:
        """Whether anything may have been written."""
        return bool(self._own_leases)

    def has_key(self, state: RegistrationState) -> bool:
        """Whether the key exists, as far as this client knows."""
        lease_id = state.lease_of_key
        is_given_up = lease_id != self.lease.id and lease_id in self._own_leases
        return state.is_wanted and lease_id is not None and self.lease.is_alive and not is_given_up

    def inherit(self, lease_id: int) -> None:
        """Treat the keys of an earlier process's lease as our own, so that they are corrected before it expires."""
        self._own_leases.add(lease_id)

    def displaced(self) -> list[RegistrationSpec]:
        """The specs whose keys another instance with the same address has."""
        active = (state for state in self.states.values() if state.phase is RegistrationPhase.ACTIVE)
        return [state.spec for state in active if state.is_displaced(self._own_leases)]

    def specs_by_service(self) -> dict[str, list[RegistrationSpec]]:
        """The specs of all registrations, by service."""
        return by_service(state.spec for state in self.states.values())

    def mark(self, state: RegistrationState, revision: int = 0) -> None:
        """Include a registration in the next :meth:`flush`. Its keys have changed at ``revision``, if that is given."""
        if self.states.get(state.spec.key) is not state:  # A watch may still report a registration that is gone.
            return
        self._due[state] = None
        if revision:
            self._heard[state] = max(revision, self._heard.get(state, 0))

    def invalidate(self, state: RegistrationState) -> None:
        """Let the next :meth:`flush` compare the keys of a registration, even if it has nothing to write."""
        self.mark(state, _ANY_REVISION)

    def invalidate_all(self) -> None:
        """Let the next :meth:`flush` compare the keys of all registrations."""
        for state in self.states.values():
            self.invalidate(state)

    async def flush(self) -> None:
        """Write all that is due. What has failed stays due.

        Raises:
            KVError: the cluster cannot be reached, or refuses a write. A missing permission is an error only if it
                concerns all services.
        """
        async with self._lock:
            await self._probe_permissions(self.permissions.due())
            if not self.lease.is_alive:
                self.invalidate_all()
            while True:
                batch = await self._next_batch()
                if not batch:
                    break
                await self._write(batch)
            self._forget_unused()
            if self.retired_leases and not self.displaced():  # A displaced instance has yet to get its new keys.
                await self._revoke(self.retired_leases)
        if self.states and all(self._access(state) is ServiceAccess.NONE for state in self.states.values()):
            raise registration_denied(state.spec for state in self.states.values())

    async def delete_strays(self) -> None:
        """Delete the keys of removed registrations that a restore has attached to our leases again. Raises KVError."""
        for lease_id in self._leases_of_removed & {self.lease.id, self._long_lease.id}:
            lease = await self._channel.unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease_id, keys=True))
            async with self._lock:
                used = {key for state in self.states.values() for key in (state.spec.key, *state.spec.status_keys)}
                strays = [Key(key) for key in lease.keys if key not in used and key.startswith((SERVICES, STATUSES))]
                deletions = [TxnRequest(compare=[key.lease == lease_id], success=[key.delete()]) for key in strays]
                for batch in in_slices([RequestOp(request_txn=deletion) for deletion in deletions], _MAX_BATCH):
                    await self._channel.unary(TXN, TxnRequest(success=batch))

    async def revoke(self) -> None:
        """Delete all keys that have one of our leases."""
        self.lease.abandon()
        await self._revoke(self._own_leases)

    async def revoke_retained(self) -> None:
        """Delete the retained keys, and leave the others to expire."""
        self.abandon_leases()
        await self._revoke(self.retired_leases - self._own_leases)

    def abandon_leases(self) -> None:
        """Stop renewing both leases. The next write gets new ones."""
        self.lease.abandon()
        self._retire_long_lease()

    def _retire_long_lease(self) -> None:
        self._long_lease.abandon()
        if self._long_lease.id:
            self.retired_leases.add(self._long_lease.id)
            self._long_lease = _LongLease(self._channel, self._long_lease.ttl_s)

    async def _revoke(self, lease_ids: set[int]) -> None:
        for lease_id in sorted(lease_ids):
            # A lease with a key that may no longer be written cannot be revoked, and expires.
            with suppress(LeaseNotFoundError, PermissionDeniedError):
                await self._channel.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))
            lease_ids.discard(lease_id)

    def revoke_in_background(self) -> None:
        """Revoke the remaining leases as soon as a server responds, so that the keys do not stay for a whole TTL."""
        while self._own_leases:
            Deferred.fromCoroutine(revoke_lease(self._channel, self._own_leases.pop())).addErrback(lambda _: None)

    def when_lease_is_lost(self) -> Deferred[bool]:
        """Fires when the lease is lost; never if there is nothing that needs a lease."""
        is_needed = any(self._access(state) is not ServiceAccess.NONE for state in self.states.values())
        return self.lease.when_lost() if is_needed else Deferred()

    def _forget_unused(self) -> None:
        if len(self._own_leases) > 1:
            self._own_leases &= {self.lease.id}.union(*(state.leases for state in self.states.values()))
        if self.permissions.limits:
            self.permissions.keep_only(self.specs_by_service())

    def _access(self, state: RegistrationState) -> ServiceAccess:
        return self.permissions.of(state.spec.service)

    async def _next_batch(self) -> list[_Write]:
        """Return the next writes. They are chosen after the lease is granted, so they have the latest check results."""
        if not self.lease.is_alive and any(self._access(state) is not ServiceAccess.NONE for state in self._due):
            await self._replace_lease()
        batch: list[_Write] = []
        for state in list(self._due):
            operations = self._operations(state)
            is_known = state.revision > 0 and state.revision >= self._heard.get(state, 0)
            if self._access(state) is ServiceAccess.NONE or (is_known and not operations):
                self._settle(state)
                continue
            batch.append(self._prepare(state, operations))
            if len(batch) == _MAX_WRITTEN:
                break
        return batch

    def _operations(self, state: RegistrationState) -> list[RequestOp]:
        has_status = self._access(state) is ServiceAccess.ALL
        return state.operations(self.lease.id, self._long_lease.id, self._own_leases, has_status)

    def _prepare(self, state: RegistrationState, operations: Sequence[RequestOp]) -> _Write:
        self._heard.pop(state, None)
        return _Write(state, state.request(operations, self._access(state) is ServiceAccess.ALL))

    def _settle(self, state: RegistrationState) -> None:
        del self._due[state]
        self._heard.pop(state, None)
        state.log_if_taken(self._own_leases)
        if state.phase is RegistrationPhase.GONE:
            del self.states[state.spec.key]
            self._leases_of_removed = {self.lease.id, self._long_lease.id} - {0}

    async def _replace_lease(self) -> None:
        self.lease.abandon()
        if self._retention_s and not self._long_lease.is_alive:
            self._retire_long_lease()
            await self._long_lease.grant()
        self.lease = _SharedLease(self._channel, self.lease.ttl_s)
        await self.lease.grant()
        self._own_leases.add(self.lease.id)
        self.invalidate_all()

    async def _write(self, batch: Sequence[_Write]) -> None:
        try:
            await self._send_all(batch)
        except LeaseNotFoundError:  # Somebody has revoked the lease, or a backup was restored.
            self.abandon_leases()
        except PermissionDeniedError:
            if not await self._probe_permissions({write.state.spec.service for write in batch}):
                if any(self.lease.id in state.leases for state in self.states.values()):
                    # A put needs the permission for all keys of its lease, so the fault is with another service.
                    self.abandon_leases()
                raise
        except NoSpaceError, QuotaExceededError:
            await self._delete_only()
            raise

    async def _send_all(self, writes: Sequence[_Write]) -> None:
        """Send concurrent transactions. Raises the first error, but only after all of them have ended."""
        sending = [Deferred.fromCoroutine(self._send(batch)) for batch in in_slices(writes, _MAX_BATCH)]
        for _, result in await DeferredList(sending, consumeErrors=True):
            if isinstance(result, Failure):
                result.raiseException()

    async def _send(self, batch: Sequence[_Write]) -> None:
        request = TxnRequest(success=[RequestOp(request_txn=write.request) for write in batch])
        try:
            response = await self._channel.unary(TXN, request)
        except TooManyOpsError, RequestTooLargeError:  # The server has lower limits than usual.
            if len(batch) == 1:
                self._due[batch[0].state] = self._due.pop(batch[0].state)  # The others go first next time.
                raise
            middle = len(batch) // 2
            await self._send(batch[:middle])
            await self._send(batch[middle:])
            return
        for write, answer in zip(batch, response.responses, strict=True):
            write.state.answered(write.request, answer.response_txn, response.header.revision)

    async def _delete_only(self) -> None:
        """Write only deletions. A full database or prefix rejects reports, but a failed instance must still leave."""
        writes = []
        for state in self._due:
            if self._access(state) is not ServiceAccess.NONE and not state.is_wanted:
                deletes = [op for op in self._operations(state) if op.HasField("request_delete_range")]
                writes.append(self._prepare(state, deletes))
        with suppress(KVError):
            await self._send_all(writes)

    async def _probe_permissions(self, services: Collection[str]) -> bool:
        """Ask for the permissions of these services. Returns whether any have changed."""
        if not services:
            return False
        specs = self.specs_by_service()
        if not self.permissions.limits:  # Probe all services at once, so that one line of the log names them.
            services = specs
        changed = await self.permissions.probe({name: specs[name] for name in services if name in specs})
        for state in self.states.values():
            if state.spec.service not in changed:
                continue
            self.invalidate(state)
            if self._access(state) is not ServiceAccess.ALL and self.lease.id in state.leases:
                self.abandon_leases()  # The leases would keep keys alive that can no longer be corrected.
            if self._access(state) is ServiceAccess.NO_STATUS:
                state.forget_status()
        if not self.lease.is_alive:
            self.invalidate_all()
        return bool(changed)


def by_service(specs: Iterable[RegistrationSpec]) -> dict[str, list[RegistrationSpec]]:
    """Group specs by their service."""
    found: dict[str, list[RegistrationSpec]] = {}
    for spec in specs:
        found.setdefault(spec.service, []).append(spec)
    return found
