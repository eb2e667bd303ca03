"""``lock`` and ``elect``, which are compatible with etcdctl's commands."""

import signal
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import click
from twisted.internet.defer import CancelledError, Deferred

from twistedkv.agent.supervisor import KILL_AFTER_S, Program, SignalForwarder
from twistedkv.cli.command import Command, prepare_long_run
from twistedkv.cli.encoding import key_bytes, key_text
from twistedkv.cli.failures import CommandError, ExitStatus, SignalError
from twistedkv.cli.options import WholeSeconds
from twistedkv.cli.output import show_response
from twistedkv.cli.services.options import signal_group_option
from twistedkv.cli.session import run_connected
from twistedkv.client import methods
from twistedkv.client.concurrency.contender import Contender, until_deleted
from twistedkv.client.concurrency.election import Election
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import Lock
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.deferreds import first_of

_ELECTION_TTL_S: Final = 60  # etcd client/v3/concurrency/session.go, defaultSessionTTL


@click.command(cls=Command, example="lock backup -- ./backup.sh --full")
@click.argument("arguments", nargs=-1, metavar="NAME [PROGRAM [ARGUMENT]...]")
@click.option(
    "--ttl",
    "ttl_s",
    type=WholeSeconds(),
    default=10,
    show_default=True,
    help="Time until the lock expires after a crash, such as 60 (seconds) or 5m.",
)
@click.option("--no-wait", is_flag=True, help="If another client holds the lock, exit immediately with status 75.")
@click.option(
    "--stop-if-lost/--no-stop-if-lost",
    default=True,
    show_default=True,
    help=f"If the lock is lost, send SIGTERM to PROGRAM and its child processes, and SIGKILL after {KILL_AFTER_S} s.",
)
@signal_group_option
def lock(arguments: tuple[str, ...], ttl_s: int, no_wait: bool, stop_if_lost: bool, signals_group: bool) -> None:
    """Acquire a lock, optionally while running a command.

    Without PROGRAM, holds the lock until you press Ctrl-C. With PROGRAM, holds the lock while PROGRAM is running, and
    exits with PROGRAM's status. PROGRAM gets the environment variables ETCD_LOCK_KEY and ETCD_LOCK_REV, which increases
    with each owner of the lock. Write "--" before a program with options.

    Signals are forwarded to PROGRAM. The lock is held until PROGRAM's child processes, other than daemons, have also
    exited. If tkv is killed, PROGRAM gets SIGTERM, and SIGKILL after a third of --ttl, or at most 5 s.

    The lock is lost if it cannot be renewed for --ttl seconds, or if its key is deleted. Another client can then
    acquire the lock, so PROGRAM is stopped, and the exit status is 76. With --no-stop-if-lost, PROGRAM keeps running,
    and its own status is used if it fails.
    """
    if not arguments:
        usage = "lock takes a lock name argument and an optional command to execute"
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    name, *program = arguments

    async def hold(channel: Channel) -> int:
        async with Lease(channel, ttl_s) as lease:
            ours = Lock(channel, key_bytes(name), lease)
            if not await ours.acquire(blocking=not no_wait):  # Revoking the lease releases the lock.
                raise CommandError(f"another client has the lock {name}", ExitStatus.LOCKED)
            if program:
                return await _run_with_lock(channel, lease, ours, program, stop_if_lost, ttl_s, signals_group)
            if not await _hold_key(channel, lease, ours):
                raise CommandError("session expired")
            return ExitStatus.OK

    prepare_long_run()
    click.get_current_context().exit(run_connected(hold))


@click.command(cls=Command)
@click.argument("arguments", nargs=-1, metavar="NAME [VALUE]")
@click.option("-l", "--listen", is_flag=True, help="Print each leader instead of campaigning.")
def elect(arguments: tuple[str, ...], listen: bool) -> None:
    """Campaign in an election, or observe it.

    After winning the election, stays leader until you press Ctrl-C. VALUE identifies the leader to observers.

    \b
    Examples:
      tkv elect scheduler host-1
      tkv elect --listen scheduler
    """
    if len(arguments) not in (1, 2):
        usage = "elect takes one election name argument and an optional proposal argument"
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    if listen and len(arguments) == 2:
        raise CommandError("proposal given but -l is set", ExitStatus.BAD_ARGUMENTS)
    if not listen and len(arguments) == 1:
        raise CommandError("no proposal argument but -l not set", ExitStatus.BAD_ARGUMENTS)
    name = key_bytes(arguments[0])

    async def lead(channel: Channel) -> None:
        async with Lease(channel, _ELECTION_TTL_S) as lease:
            election = Election(channel, name, lease)
            await election.campaign(key_bytes(arguments[1]))
            if not await _hold_key(channel, lease, election):
                raise CommandError("elect: session expired")
            await election.resign()

    prepare_long_run()
    run_connected(lambda channel: _observe(channel, name) if listen else lead(channel))


async def _run_with_lock(
    channel: Channel, lease: Lease, held: Lock, program: Sequence[str], stops: bool, ttl_s: int, signals_group: bool
) -> int:
    """Run a program while holding the lock, and return the exit status.

    Args:
        stops: whether to stop the program if the lock is lost.
    """
    lost: Deferred[None] = Deferred()

    def warn(_: None) -> None:
        action = "stopping it" if stops else "it keeps running"
        with suppress(OSError):  # The program must be stopped even if nobody reads this.
            click.echo(f"Warning: the lock was lost while {program[0]} was running; {action}", err=True)
        lost.callback(None)

    watching = Deferred.fromCoroutine(_until_lost(channel, lease, held))
    watching.addCallbacks(warn, lambda failure: failure.trap(CancelledError))
    environment = {"ETCD_LOCK_KEY": key_text(held.key), "ETCD_LOCK_REV": str(held.header.revision)}
    abandoned_s = min(KILL_AFTER_S, ttl_s / 3)  # A lease that is renewed in time has two thirds of its TTL left.
    try:
        with SignalForwarder(channel.reactor) as signals:
            running = Program(
                channel.reactor,
                program,
                environment,
                signals_group=signals_group,
                waits_for_background=True,
                abandoned_s=abandoned_s,
            )
            if stops:
                lost.addCallback(lambda _: Deferred.fromCoroutine(running.stop(0)))
            status = await signals.until_ended(running)
    finally:
        watching.cancel()
    if running.ended_by == signal.SIGTERM and signal.SIGTERM in signals.received:
        # systemd treats the exit status 143 as a failure, but not an end by the signal.
        raise SignalError(signal.SIGTERM)
    if not lost.called:
        if lease.is_alive:
            return status
        # This process was suspended.
        click.echo(f"Warning: the lock was lost while {program[0]} was running", err=True)
    return status if status and not stops else ExitStatus.LOCK_LOST


async def _until_lost(channel: Channel, lease: Lease, ours: Contender) -> None:
    """Wait until our lease may have expired, or our key was deleted."""
    deleted = Deferred.fromCoroutine(until_deleted(channel, ours.key, ours.header.revision))
    try:
        await first_of(lease.when_lost(), deleted)
    except KVError:  # We may have lost the permission to watch the key, but the key is still ours.
        await lease.when_lost()


async def _hold_key(channel: Channel, lease: Lease, ours: Contender) -> bool:
    """Print our key, and keep it until Ctrl-C. Returns False if it is lost before."""
    response = await channel.unary(methods.RANGE, pb.RangeRequest(key=ours.key))
    show_response(response)
    try:
        await _until_lost(channel, lease, ours)
    except CancelledError:  # Ctrl-C is the regular end of the command.
        return True
    return False


async def _observe(channel: Channel, name: bytes) -> None:
    """Print each leader until Ctrl-C."""
    header = (await channel.unary(methods.RANGE, pb.RangeRequest(key=name))).header
    try:
        async for leader in Election(channel, name).observe():
            header.revision = leader.mod_revision
            show_response(pb.RangeResponse(header=header, kvs=[leader]))
    except CancelledError:
        return
