"""Keeps instances registered while their program runs, and deregisters them before it is stopped."""

from collections.abc import Sequence
from contextlib import AsyncExitStack

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.servicefile import ServiceFile
from twistedkv.agent.supervisor import Program, SignalForwarder, run_until
from twistedkv.agent.supervisor.readiness import notify_ready, withholding_readiness
from twistedkv.client.discovery.registration import RegistrationSet
from twistedkv.scheduling.deferreds import first_of
from twistedkv.scheduling.reactor import Reactor


async def keep_registered(
    reactor: Reactor,
    registrations: RegistrationSet,
    source: ServiceFile | None,
    program: Sequence[str],
    drain_s: float,
    stop_timeout_s: float,
    signals_group: bool,
) -> int:
    """Run until a stop signal or the end of the program. Returns the program's status, or 0 without a program."""
    await registrations.check_permission()
    async with AsyncExitStack() as stack:
        signals = stack.enter_context(SignalForwarder(reactor))
        stack.push_async_callback(registrations.__aexit__)  # The reports stay until the program has ended.
        environment = stack.enter_context(withholding_readiness(reactor))
        running = Program(reactor, program, environment, signals_group=signals_group) if program else None
        stopping = Deferred.fromCoroutine(signals.until_stop(running, on_hangup=source.reload if source else None))
        try:
            ended = [running.when_ended()] if running else []
            await run_until(Deferred.fromCoroutine(_stay(reactor, registrations, source)), stopping, *ended)
        finally:
            await registrations.leave()
            if running and running.status is None:
                asked_again = Deferred.fromCoroutine(signals.until_stop(running))
                await first_of(deferLater(reactor, drain_s), running.when_ended(), asked_again)
            if running:
                await signals.stop(running, stop_timeout_s)
    return running.status or 0 if running else 0


async def _stay(reactor: Reactor, registrations: RegistrationSet, source: ServiceFile | None) -> None:
    async def report() -> None:
        await registrations.until_ready(must_pass=source is None)
        notify_ready()
        await Deferred()

    async def begin() -> None:
        await registrations.begin()
        await Deferred()

    following = [Deferred.fromCoroutine(source.follow(reactor, registrations.change))] if source else []
    await first_of(Deferred.fromCoroutine(report()), Deferred.fromCoroutine(begin()), *following)
