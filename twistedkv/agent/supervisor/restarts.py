"""Keeps a program up to date for ``run --on-change``, and lets the instances of a service restart one at a time.

An instance holds its group's lock from before it stops the old program until the new one is ready. If the new program
fails, the instance goes back to its previous variables first. So a bad setting costs only one instance at a time.
"""

import random
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from operator import eq, ne
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater

from twistedkv.agent.messages import say
from twistedkv.agent.retries import RetryReporter
from twistedkv.agent.supervisor import KILL_AFTER_S, STOP_SIGNALS, Program, SignalForwarder
from twistedkv.agent.supervisor.readiness import ReadinessListener
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import Lock, LockLostError
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import KVError, LeaseNotFoundError, PermissionDeniedError
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import TxnRequest
from twistedkv.scheduling.deferreds import DeferredGroup, first_of
from twistedkv.scheduling.reactor import Reactor

RESTARTS: Final = "service-restarts/"
LOCK_TTL_S: Final = 10  # The other instances wait this long for a tkv that was killed while it held the lock.
SPREAD_PAUSES: Final = 6  # Without a lock, restarts are spread over this many times --restart-pause.
MAX_OUTAGE_S: Final = 300  # After this time without a cluster, an instance restarts without the lock.
# An instance tries at most this many different settings while it holds the lock, so that settings that keep changing do
# not hold up the other instances.
MAX_TRIES: Final = 3
_QUIET_WAIT_S: Final = 1.0  # A shorter wait for the lock is not reported.

Environment = dict[str, str]


def group_of(name: str) -> str:
    """Return the lock name for a prefix or group, without slashes, or the lock ``a`` would include ``a/b``'s keys."""
    return name.strip("/").replace("/", ".") or "."


@dataclass(frozen=True, kw_only=True, slots=True)
class RestartTiming:
    """The options of ``run`` that are durations.

    Attributes:
        pause_s: how long a new program has to run at least before the next instance restarts.
        ready_timeout_s: how long it may take to send READY=1, if an earlier program has sent that.
        stop_timeout_s: how long a program may take to end.
    """

    pause_s: float
    ready_timeout_s: float
    stop_timeout_s: float


class RestartLock:
    """The lock that lets only one instance of a service restart at a time.

    Args:
        spread_s: the longest wait if the cluster refuses the lock, or stays out of reach.
    """

    def __init__(self, channel: Channel, group: str, spread_s: float) -> None:
        self._channel = channel
        self._name = RESTARTS + group
        self._spread_s = spread_s
        self._lease: Lease | None = None  # This is set while we hold the lock or wait for it.
        self._revoking: Deferred[None] = succeed(None)
        self._refusal = ""  # The reason for the last refusal that was reported.
        self._outage_began_s: float | None = None

    @property
    def is_cut_off(self) -> bool:
        """Whether an outage prevented taking the lock, or the lock was lost afterwards."""
        return self._outage_began_s is not None or (self._lease is not None and not self._lease.is_alive)

    async def take(self) -> None:
        """Wait for the lock, or for a random time if the cluster refuses it or stays out of reach.

        Call :meth:`give_up` afterwards, also if this was cancelled.
        """
        clock, retries = self._channel.reactor, RetryReporter(self._channel.random)
        self._outage_began_s = None
        while True:
            try:
                await self._lock()
                return
            except KVError as error:
                self.give_up()
                if not self._is_worth_waiting(error):
                    await self._wait_at_random(error)
                    return
                pause_s = retries.failed(error, f"the restart waits for the cluster, for up to {MAX_OUTAGE_S} s")
            await deferLater(clock, pause_s)

    def give_up(self) -> None:
        """Let the next instance restart. If the cluster cannot be told, the lock expires."""
        lease, self._lease = self._lease, None
        if lease is not None:
            self._revoking = lease.revoke().addErrback(lambda failure: None)

    async def close(self) -> None:
        """Like :meth:`give_up`, and wait for the cluster's answer."""
        self.give_up()
        await self._revoking

    async def _lock(self) -> None:
        channel, name = self._channel, self._name.encode(errors="surrogateescape")
        # This writes nothing, but needs the lock's permissions. So a user who may only read leaves nothing to clean up.
        probe = Key(name + b"/0")
        await channel.unary(TXN, TxnRequest(compare=[probe.version < 0], success=[probe.put("")]))
        lease = self._lease = Lease(channel, LOCK_TTL_S)
        await lease.grant()
        self._outage_began_s = None
        report = channel.reactor.callLater(_QUIET_WAIT_S, say, f"waiting for the turn to restart, at {self._name}/")
        try:
            await first_of(Lock(channel, name, lease).acquire(), lease.when_lost())
        finally:
            if report.active():
                report.cancel()
        if not lease.is_alive:
            raise LockLostError

    def _is_worth_waiting(self, error: KVError) -> bool:
        """Whether the error is part of an outage that has not lasted too long yet."""
        if not (is_outage(error) or isinstance(error, LockLostError | LeaseNotFoundError)):
            self._outage_began_s = None
            return False
        now_s: float = self._channel.reactor.seconds()
        if self._outage_began_s is None:
            self._outage_began_s = now_s
        return now_s - self._outage_began_s < MAX_OUTAGE_S

    async def _wait_at_random(self, error: KVError) -> None:
        """Wait for a random time. Without the lock, only that keeps the instances from restarting together."""
        reason = str(error)
        if isinstance(error, PermissionDeniedError):
            reason = f"grant this user readwrite for the prefix {self._name}/"
        if reason != self._refusal:
            self._refusal = reason
            say(f"cannot take turns with other instances, so restarts wait up to {self._spread_s:g} s; {reason}")
        await deferLater(self._channel.reactor, random.uniform(0, self._spread_s))


class _Ended(Exception):
    """The program has ended, or was asked to, and must not start again."""


class _Result(Enum):
    """The outcome of starting a new program."""

    WORKS = auto()
    ENDED = auto()
    LATE = auto()  # The program has not sent READY=1 in time.
    OUTDATED = auto()  # The program has not sent READY=1 yet, and there are newer variables, which may fix that.


@dataclass(frozen=True, kw_only=True, slots=True)
class _Started:
    program: Program
    variables: Environment
    listener: ReadinessListener


class Supervisor:
    """Runs a program, and restarts it or sends it a signal when its variables change.

    Args:
        other_than: waits for valid variables that differ from its argument, and returns them.
        on_change: the lock for restarts, or the signal to send instead.
        signals_group: see :class:`Program`.
    """

    def __init__(
        self,
        *,
        reactor: Reactor,
        arguments: Sequence[str],
        other_than: Callable[[Environment], Awaitable[Environment]],
        on_change: RestartLock | signal.Signals,
        timing: RestartTiming,
        signals: SignalForwarder,
        signals_group: bool = False,
    ) -> None:
        self._reactor = reactor
        self._arguments = arguments
        self._other_than = other_than
        self._on_change = on_change
        self._timing = timing
        self._signals = signals
        self._signals_group = signals_group
        self._latest: Environment = {}
        self._changes = DeferredGroup[None]()
        self._reports_readiness = False  # Whether an earlier program has sent READY=1.

    async def run(self, variables: Environment) -> int:
        """Run the program until it ends by itself or by a signal from outside, and return its status."""
        self._latest = variables
        self._started = self._start(variables)
        try:
            with suppress(_Ended):
                await first_of(Deferred.fromCoroutine(self._follow()), Deferred.fromCoroutine(self._apply_changes()))
        finally:
            await self._signals.stop(self._started.program, self._timing.stop_timeout_s)
            self._started.listener.close()
            if isinstance(self._on_change, RestartLock):
                await self._on_change.close()
        return self._started.program.status or 0

    async def _follow(self) -> None:
        """Track the latest variables, so that changes during the wait for the lock need no second restart."""
        while True:
            self._latest = await self._other_than(self._latest)
            self._changes.fire(None)

    async def _apply_changes(self) -> None:
        tried = self._started.variables
        while True:
            await self._while_running(self._when_latest(partial(ne, tried)))
            self._check_running()
            if isinstance(self._on_change, signal.Signals):
                tried = self._latest
                self._started.program.signal(self._on_change)
            else:
                tried = await self._restart_with_lock(self._on_change)

    async def _restart_with_lock(self, lock: RestartLock) -> Environment:
        """Restart the program while holding the lock, and return the variables that were tried last.

        If they have failed, the program runs with the previous ones.
        """
        previous = self._started.variables
        await self._check_not_asked_to_end()
        if self._latest == previous:  # Settings that had failed were undone.
            return previous
        await self._while_running(Deferred.fromCoroutine(lock.take()), self._when_latest(partial(eq, previous)))
        await self._check_not_asked_to_end()
        tried = previous if self._latest == previous else await self._restart(lock, previous)
        lock.give_up()
        return tried

    async def _restart(self, lock: RestartLock, previous: Environment) -> Environment:
        """Restart with the latest variables, and fall back to ``previous``. Returns the variables that were tried."""
        tries, result = 0, _Result.OUTDATED
        while result is _Result.OUTDATED:
            tries += 1
            say("the settings have changed; restarting the program")
            await self._stop(lock)
            tried = self._latest
            self._started = self._start(tried)
            result = await self._until_working(tried, is_last_try=tries == MAX_TRIES)
            problem = self._problem(result, lock)
            if problem:
                self._check_no_stop_signal()  # A stop signal may be what has ended the program.
                say(f"with the new settings, the program {problem}; it gets the previous ones until the next change")
                await self._stop(lock)
                self._started = self._start(previous)
                result = await self._until_working(tried, is_last_try=tries == MAX_TRIES)
        return tried

    async def _until_working(self, tried: Environment, *, is_last_try: bool) -> _Result:
        """Wait until a new program is ready, and has run for the pause."""
        started, timing = self._started, self._timing
        earliest_s = self._reactor.seconds() + timing.pause_s

        def is_worth_trying(variables: Environment) -> bool:
            return not is_last_try and variables not in (tried, started.variables)

        if self._reports_readiness:
            timeout: Deferred[None] = deferLater(self._reactor, timing.ready_timeout_s)
            await self._while_running(started.listener.when_ready(), timeout, self._when_latest(is_worth_trying))
            if started.program.status is None and not started.listener.is_ready:
                return _Result.OUTDATED if is_worth_trying(self._latest) else _Result.LATE
        await self._while_running(deferLater(self._reactor, max(0.0, earliest_s - self._reactor.seconds())))
        return _Result.WORKS if started.program.status is None else _Result.ENDED

    def _problem(self, result: _Result, lock: RestartLock) -> str:
        """Describe how the program has failed with the new settings, or return "" if it has not."""
        status = self._started.program.status
        if result is _Result.ENDED and status != 0:
            return f"ended with status {status}"
        # During an outage, the program may be late only because it is waiting for the cluster too.
        if result is _Result.LATE and not lock.is_cut_off:
            return "was not ready within --ready-timeout"
        return ""

    def _start(self, variables: Environment) -> _Started:
        listener = ReadinessListener(self._reactor)
        listener.listen()
        program = Program(
            self._reactor, self._arguments, variables | listener.environment, signals_group=self._signals_group
        )
        return _Started(program=program, variables=variables, listener=listener)

    async def _stop(self, lock: RestartLock) -> None:
        """Stop the program, in order to start it again."""
        self._check_no_stop_signal()
        # A process that hangs in the kernel survives SIGKILL, and must not hold up the other instances.
        overdue = self._reactor.callLater(self._timing.stop_timeout_s + 2 * KILL_AFTER_S, lock.give_up)
        try:
            await self._signals.stop(self._started.program, self._timing.stop_timeout_s)
        finally:
            if overdue.active():
                overdue.cancel()
        self._reports_readiness |= self._started.listener.is_ready
        self._started.listener.close()
        self._check_no_stop_signal()

    async def _while_running(self, *events: Deferred[Any]) -> None:
        """Wait for one of the events, or for the end of the program, which gets our signals meanwhile."""
        program = self._started.program
        await first_of(program.when_ended(), *events, Deferred.fromCoroutine(self._signals.pass_on(program)))

    def _when_latest(self, holds: Callable[[Environment], bool]) -> Deferred[None]:
        async def wait() -> None:
            while not holds(self._latest):
                await self._changes.add()

        return Deferred.fromCoroutine(wait())

    async def _check_not_asked_to_end(self) -> None:
        """If the program has got a stop signal, give it time to end, because it must not be restarted then."""
        if not self._signals.received.isdisjoint(STOP_SIGNALS):
            self._signals.received -= {signal.SIGINT, signal.SIGQUIT}  # Some programs keep running after these signals.
            await self._while_running(deferLater(self._reactor, self._timing.stop_timeout_s))
        self._check_running()
        self._check_no_stop_signal()

    def _check_running(self) -> None:
        if self._started.program.status is not None:
            raise _Ended

    def _check_no_stop_signal(self) -> None:
        if not self._signals.received.isdisjoint(STOP_SIGNALS):
            raise _Ended
