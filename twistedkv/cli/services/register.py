"""``service register``: keeps instances registered, and supervises their program."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.cli.command import Command
from twistedkv.cli.failures import Status, as_command_error
from twistedkv.cli.options import Duration
from twistedkv.cli.programs import Program, SignalInbox, find_program, run_until
from twistedkv.cli.services.following import Wait, log_to_terminal, program_argument, stop_timeout_option
from twistedkv.cli.session import connected
from twistedkv.client.concurrency.checks import Check
from twistedkv.client.concurrency.registration import Registration
from twistedkv.client.kv.instances import Instance
from twistedkv.client.transport.channel import Channel
from twistedkv.waiting.deferreds import first_of


@click.command(
    cls=Command, example="service register web 10.0.0.5:8080 --check http://127.0.0.1:8080/health -- ./server"
)
@click.argument("name")
@click.argument("address")
@program_argument
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="A label for the instance. Can be repeated.")
@click.option("--check", metavar="URL|COMMAND", help="An http://, https:// or tcp:// URL, or a shell command.")
@click.option("--check-interval", type=Duration(), default="1s", show_default=True, help="Time between two checks.")
@click.option("--check-timeout", type=Duration(), default="1s", show_default=True, help="Time limit of a check.")
@click.option("--check-failures", type=int, default=2, show_default=True, help="Failures in a row that count.")
@click.option("--check-cacert", metavar="FILE", help="CA of an https:// check, instead of the system's.")
@click.option("--check-insecure", is_flag=True, help="Do not verify the certificate of an https:// check.")
@click.option("--ttl", type=Wait(), default="10s", show_default=True, help="How long a killed instance stays.")
@click.option("--drain", type=Wait(), default="2s", show_default=True, help="Time between leaving and SIGTERM.")
@stop_timeout_option
@connected
async def register(
    channel: Channel,
    /,
    name: str,
    address: str,
    program: Sequence[str],
    tags: Sequence[str],
    ttl: float,
    drain: float,
    stop_timeout_s: float,
    **options: Any,
) -> None:
    """Keep an instance registered while PROGRAM runs and the check passes.

    Without PROGRAM, this runs until it is stopped. On SIGTERM or SIGINT, the instance leaves first, so that no new
    requests are sent to it, and then the program is stopped. Other signals and the exit status are passed on.
    """
    log_to_terminal()
    with as_command_error(ValueError, status=Status.BAD_ARGUMENTS):
        instance, check = Instance(name, address, tags), _check(options)
        if instance.port is None:
            raise ValueError(f"{address} has no port; write it as in {instance.address}:8080")
        registration = Registration(channel, instance.key, instance.encoded(), max(1, round(ttl)), check)
    if program:
        find_program(program[0])
    await registration.check_permission()
    with SignalInbox(channel.reactor) as signals:
        running = Program(channel.reactor, program, {}) if program else None
        stopping = Deferred.fromCoroutine(signals.until_stop(running))
        try:
            ended = [running.when_ended()] if running else []
            await run_until(Deferred.fromCoroutine(_stay(registration)), stopping, *ended)
        finally:
            if running and running.status is None:
                asked_again = Deferred.fromCoroutine(signals.until_stop(running))
                await first_of(deferLater(channel.reactor, drain), running.when_ended(), asked_again)
            if running:
                await signals.stop(running, stop_timeout_s)
    raise click.exceptions.Exit(running.status or 0 if running else 0)


def _check(options: dict[str, Any]) -> Check | None:
    if options["check"] is None:
        return None
    return Check(
        options["check"],
        interval_s=options["check_interval"],
        timeout_s=options["check_timeout"],
        failures=options["check_failures"],
        verify=options["check_cacert"] or not options["check_insecure"],
    )


async def _stay(registration: Registration) -> None:
    async with registration:
        await Deferred()
