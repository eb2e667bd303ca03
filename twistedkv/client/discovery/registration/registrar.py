"""Keeps keys registered through outages, for one key or for many."""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.client.awaitable import returns_deferred
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.checks import Check
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration.access import RegistrationPermissions, ServiceAccess, registration_denied
from twistedkv.client.discovery.registration.state import RegistrationPhase, RegistrationSpec, RegistrationState
from twistedkv.client.discovery.registration.watches import RegistrationWatches
from twistedkv.client.discovery.registration.writer import RegistrationWriter, by_service
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.retry import exceeds_limit, is_outage
from twistedkv.errors import NO_REPLY, Code, KVError, LeaseNotFoundError, RPCError
from twistedkv.pb.keys import as_bytes
from twistedkv.scheduling.deferreds import DeferredGroup, first_of

_REPAIR_PAUSE_S: Final = 0.05  # This pause limits the writes if another program deletes a key again and again.
# The longest pause between attempts during an outage. It is short because readers wait for the keys afterwards.
_OUTAGE_PAUSE_S: Final = 0.25
# The timeout of the final cleanup if an outage has already prevented the instances from leaving.
_LAST_ATTEMPT_S: Final = 1.0
_STRAY_INTERVAL_S: Final = 5.0  # No watch covers the keys of removed registrations, so the leases are polled for them.

_OneCheck = Check | str | Callable[[], object]
Checks = _OneCheck | Iterable[_OneCheck] | None

_log = Logger()


class _Registrar(PersistentTask):
    """Keeps the keys of several :class:`RegistrationSpec` objects registered, with one lease."""

    _retention_s = 0  # How long the retained keys of the specs remain after a crash; 0 if they have none.

    def __init__(self, channel: Channel, what: str, specs: Sequence[RegistrationSpec], ttl_s: int) -> None:
        super().__init__(channel, what)
        self._specs = specs
        self._ttl_s = ttl_s
        self._writer = RegistrationWriter(channel, ttl_s)
        self._is_running = False
        self._has_failed_to_leave = False
        # The registrations to which each watched key belongs. Those at one address share a maintenance key.
        self._by_key: dict[bytes, list[RegistrationState]] = {}
        self._plain_watches = RegistrationWatches(channel, self._key_changed, self._changes_missed)
        self._key_watches = RegistrationWatches(channel, self._key_changed, self._changes_missed)
        self._status_watches = RegistrationWatches(channel, self._key_changed, self._changes_missed)
        self._watched: object = None  # The registrations and permissions for which the current watches were chosen.
        self._is_woken = False
        self._sleeping = DeferredGroup[None]()
        self._flushes = DeferredGroup[None]()
        self._alarm: IDelayedCall | None = None

    async def check_permission(self) -> None:
        """Raise the error that would end the registration at its start, but change nothing. An outage is no error."""
        permissions = RegistrationPermissions(self._channel)
        try:
            for specs in by_service(self._specs).values():
                if await permissions.may_register(specs):
                    return
            if self._specs:
                raise registration_denied(self._specs)
        except KVError as error:
            if self._ends_with(error):
                raise

    async def _persist(self) -> None:
        self._writer = RegistrationWriter(self._channel, self._ttl_s, self._retention_s)
        self._has_failed_to_leave = False
        if any(spec.checks for spec in self._specs):
            await self.check_permission()
        self._is_running = True
        try:
            for spec in self._specs:
                self._add(spec)
            if any(spec.checks for spec in self._specs):
                # Let the block begin now, because the program may only pass its checks inside the block.
                self._succeeded()
            await super()._persist()
        except CancelledError:
            raise
        except Exception:
            self._writer.abandon_leases()  # The keys must not outlive their checks.
            raise
        finally:
            self._halt()

    async def _attempt(self) -> None:
        while True:
            self._is_woken = False
            try:
                await self._writer.flush()
            except KVError as error:
                if is_outage(error):
                    # The backoff doubles this value before it is used.
                    self._backoff.delay_s = min(self._backoff.delay_s, _OUTAGE_PAUSE_S / 2)
                raise
            finally:
                self._follow_keys()
            self._succeeded()
            self._flushes.fire(None)
            await self._until_due()

    async def _until_due(self) -> None:
        reactor, due_s = self._channel.reactor, self._writer.permissions.next_due_s
        if self._is_woken:
            return
        events: list[Deferred[Any]] = [self._sleeping.add(), self._writer.when_lease_is_lost()]
        if due_s is not None:
            events.append(deferLater(reactor, max(0.0, due_s - reactor.seconds())))
        await first_of(*events)
        # Leave the callback of the lease or the timer first, which may be about to do more.
        await deferLater(reactor, 0)

    async def _clean_up(self) -> None:
        async def leave_and_revoke() -> None:
            try:
                # After a refusal, withdrawing would need another lease, which would be refused too.
                if not self._was_refused_at_start:
                    await self._withdraw()
            except KVError as error:
                if is_outage(error):
                    raise
            await self._writer.revoke()

        self._halt()
        try:
            await self._within(
                _LAST_ATTEMPT_S if self._has_failed_to_leave else self._channel.timeout_s, leave_and_revoke
            )
        except KVError:
            self._writer.revoke_in_background()
            raise
        finally:
            self._writer.lease.abandon()

    @property
    def _was_refused_at_start(self) -> bool:
        error = self._failure and self._failure.value
        return isinstance(error, KVError) and exceeds_limit(error)

    def _halt(self) -> None:
        """End all that runs in the background, except the renewal of the lease."""
        self._is_running = False
        for state in self._writer.states.values():
            state.health.stop()
        for watches in (self._plain_watches, self._key_watches, self._status_watches):
            watches.follow(())
        self._watched = None
        if self._alarm is not None and self._alarm.active():
            self._alarm.cancel()

    async def _withdraw(self) -> None:
        """Delete the keys, and mark the reports as leaving. The caller sets the timeout."""
        for state in self._writer.states.values():
            if state.phase is RegistrationPhase.ACTIVE:
                state.leave()
                self._state_changed(state)
        while self._writer.may_have_keys:
            try:
                return await self._writer.flush()
            except KVError as error:
                # A member restarts, or there is an election. After a ConnectError, all servers have been tried.
                if isinstance(error, ConnectError) or not is_outage(error):
                    raise
            await deferLater(self._channel.reactor, _OUTAGE_PAUSE_S)

    async def _within(self, timeout_s: float, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            await Deferred.fromCoroutine(work()).addTimeout(timeout_s, self._channel.reactor)
        except TimeoutError:
            raise RPCError(Code.DEADLINE_EXCEEDED, f"{NO_REPLY} {timeout_s:g} s") from None

    def _add(self, spec: RegistrationSpec) -> None:
        state = RegistrationState(spec, self._channel.reactor, self._in_task, self._state_changed)
        self._writer.states[spec.key] = state
        self._index_keys(state)
        state.start()

    def _index_keys(self, state: RegistrationState) -> None:
        for key in (state.spec.key, *state.spec.status_keys):
            self._by_key.setdefault(key, []).append(state)

    def _follow_keys(self) -> None:
        """Watch the keys of all registrations, as far as that is permitted."""
        states, permissions = self._writer.states, self._writer.permissions
        watched = ([(state, state.spec) for state in states.values()], permissions.limits)
        if watched == self._watched or not self._is_running:
            return
        self._watched = watched
        self._by_key = {}
        for state in states.values():
            self._index_keys(state)
        plain_keys, keys, status_keys = [], [], []
        for service, specs in self._writer.specs_by_service().items():
            if permissions.of(service) is ServiceAccess.NONE:
                continue
            if not service:  # A watch that these keys shared with the services would cover all keys in between.
                plain_keys.append([key for spec in specs for key in (spec.key, *spec.status_keys)])
                continue
            keys.append([spec.key for spec in specs])
            if permissions.of(service) is ServiceAccess.ALL:
                status_keys.append([key for spec in specs for key in spec.status_keys])
        self._plain_watches.follow(plain_keys)
        self._key_watches.follow(keys)
        self._status_watches.follow(status_keys)

    def _state_changed(self, state: RegistrationState) -> None:
        self._writer.mark(state)
        self._wake_in(0)

    def _key_changed(self, key: bytes, revision: int) -> None:
        for state in self._by_key.get(key, ()):
            if revision > state.revision:
                self._writer.mark(state, revision)
                self._wake_in(_REPAIR_PAUSE_S)

    def _changes_missed(self, keys: Iterable[bytes]) -> None:
        for key in dict.fromkeys(keys):
            for state in self._by_key[key]:
                self._writer.invalidate(state)
        self._wake_in(_REPAIR_PAUSE_S)

    def _wake_in(self, delay_s: float) -> None:
        """Schedule the next write. All that changes until then is written together."""
        if not self._is_running:
            return
        if self._alarm is None or not self._alarm.active():
            self._alarm = self._channel.reactor.callLater(delay_s, self._wake)
        elif not delay_s:
            self._alarm.reset(0)

    def _wake(self) -> None:
        self._is_woken = True
        self._sleeping.fire(None)


class Registration(_Registrar):
    """Keeps a key in the cluster until the end of the ``async with`` block, and creates it again after an outage.

    If another program sets the same key, that program's value stays until its key is deleted. An :class:`Instance` also
    has a report with the results of its checks, and has no key while it is disabled.

    With checks, the key exists only while all of them pass. The block then begins without waiting for the key, because
    the program may only pass the checks inside the block. So it logs a full quota, and tries again.

    Args:
        ttl_s: how long the key remains if this program crashes.
        check: one check or several.

    Raises:
        KVError: the block cannot begin, because the login fails or a permission is missing. Without checks, also if an
            argument is invalid or a quota is full.
    """

    def __init__(self, channel: Channel, key: bytes | Instance, value: bytes, ttl_s: int, check: Checks = None) -> None:
        checks = _checks_in(check)
        spec = RegistrationSpec.of(key, checks) if isinstance(key, Instance) else RegistrationSpec(key, value, checks)
        super().__init__(channel, f"register {spec.key.decode(errors='replace')!r}", [spec], ttl_s)

    @property
    def is_registered(self) -> bool:
        """Whether the key exists, as far as this client knows."""
        return any(map(self._writer.has_key, list(self._writer.states.values())))

    @returns_deferred
    async def update(self, value: str | bytes) -> None:
        """Change the value. During an outage this fails, but the key is created again with the new value."""
        (spec,) = self._specs
        spec = replace(spec, value=as_bytes(value))
        if spec.instance is not None:
            # Any value is allowed. If it is not an instance, the report keeps the instance as it was.
            with suppress(ValueError):
                described = Instance.parse(spec.key, spec.value)
                if described.address == spec.instance.address:
                    spec = replace(spec, instance=replace(described, since=described.since or spec.instance.since))
        self._specs = [spec]
        if not self._is_running:
            if spec.checks:
                return
            raise LeaseNotFoundError
        state = self._writer.states[spec.key]
        state.spec, state.must_overwrite = spec, True
        self._state_changed(state)
        if state.is_wanted:
            await self._within(self._channel.timeout_s, self._writer.flush)


class RegistrationSet(_Registrar):
    """Keeps any number of instances registered until the end of the block. They may change meanwhile.

    Args:
        ttl_s: how long the keys remain if this program crashes.
        drain_s: how long the report of an instance that was removed says that it is leaving.
    """

    def __init__(
        self, channel: Channel, what: str, specs: Sequence[RegistrationSpec], ttl_s: int, drain_s: float
    ) -> None:
        super().__init__(channel, what, specs, ttl_s)
        self._drain_s = drain_s
        self._draining: dict[RegistrationState, IDelayedCall] = {}

    def change(self, specs: Sequence[RegistrationSpec]) -> None:
        """Register these instances from now on. Those that stay the same are not touched."""
        self._specs = specs
        if not self._is_running:
            return
        states = self._writer.states
        removed = [states[key] for key in states.keys() - {spec.key for spec in specs}]
        by_identity = {state.spec.instance.identity: state for state in removed if state.spec.instance}
        for state in removed:
            if state.phase is RegistrationPhase.ACTIVE:
                state.leave()
                self._state_changed(state)
                self._draining[state] = self._channel.reactor.callLater(self._drain_s, self._drained, state)
        for spec in specs:
            if spec.key not in states:
                self._add(spec)
            state = states[spec.key]
            is_new_here = not state.revision or state.spec.instance != spec.instance
            if state in self._draining:
                self._draining.pop(state).cancel()
            state.change(spec)
            if is_new_here and spec.instance and spec.instance.identity in by_identity:
                state.take_over_from(by_identity[spec.instance.identity])

    async def until_ready(self, *, must_pass: bool) -> None:
        """Wait until the cluster has a result of each check. Call this before :meth:`begin`.

        Args:
            must_pass: only a passing result counts. An instance in maintenance can be ready, too.
        """
        while True:
            await self._flushes.add()
            aggregators = [state.health for state in self._writer.states.values()]
            if all(health.is_passing if must_pass else health.has_results for health in aggregators):
                return

    async def leave(self) -> None:
        """Delete the keys of all instances, but keep their reports until the end of the block.

        During an outage, this returns after the channel's timeout at the latest, and goes on trying in the background.
        """
        self._specs = ()
        try:
            await self._within(self._channel.timeout_s, self._withdraw)
        except KVError as error:
            self._has_failed_to_leave = True
            _log.warn("cannot leave now, so requests may still arrive: {error}", error=error)

    async def _attempt(self) -> None:
        await first_of(Deferred.fromCoroutine(super()._attempt()), Deferred.fromCoroutine(self._delete_strays()))

    async def _delete_strays(self) -> None:
        while True:
            await deferLater(self._channel.reactor, _STRAY_INTERVAL_S)
            with suppress(KVError):  # The other writes report outages and missing permissions.
                await self._writer.delete_strays()

    def _halt(self) -> None:
        super()._halt()
        while self._draining:
            _, call = self._draining.popitem()
            call.cancel()

    def _drained(self, state: RegistrationState) -> None:
        del self._draining[state]
        state.phase = RegistrationPhase.GONE
        self._state_changed(state)


def _checks_in(check: Checks) -> tuple[Check, ...]:
    if check is None:
        return ()
    is_one = isinstance(check, str) or callable(check) or not isinstance(check, Iterable)
    several: Iterable[_OneCheck] = [check] if is_one else check  # type: ignore[assignment, list-item]
    return tuple(check if isinstance(check, Check) else Check(check) for check in several)
