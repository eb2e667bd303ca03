"""Runs the user's program for ``lock``, ``watch``, ``service register``, ``render`` and ``run``."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, DeferredQueue, succeed
from twisted.internet.error import ProcessExitedAlready, ProcessTerminated
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedkv.cli.failures import CommandError
from twistedkv.reactor import Reactor
from twistedkv.waiting.deferreds import DeferredGroup, first_of

KILL_AFTER_S: Final = 5
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_PASSED_ON: Final = (*STOP_SIGNALS, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH)
_FROM_TERMINAL: Final = (signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH)  # which sends them to the program, too
_POLL_S: Final = 0.05


async def run_program(
    reactor: Reactor, arguments: Sequence[str], environment: Mapping[str, str], stop: Deferred[None] | None = None
) -> int:
    """Run a program with our standard streams, and return its exit status.

    The status is 128 plus the number of the signal if one has ended the program, as in a shell. If this is cancelled,
    send SIGTERM to the program and wait until it ends. ``environment`` is added to ours.

    Args:
        stop: if it fires, the program and its descendants get SIGTERM, and SIGKILL if they do not end.
    """
    program = Program(reactor, arguments, environment)
    if stop is not None:
        stop.addCallback(lambda _: Deferred.fromCoroutine(program.stop(0)))
    try:
        return await program.when_ended()
    except CancelledError:
        program.signal(signal.SIGTERM)
        await program.when_ended()
        raise
    finally:
        if stop is not None and stop.called:
            await stop  # descendants can outlive the program


def find_program(name: str) -> str:
    """The path of a program. Raises CommandError if there is none."""
    if path := shutil.which(name):
        return path
    raise CommandError(f"{name}: command not found")


class Program(ProcessProtocol):
    """Starts a program with our standard streams. ``environment`` is added to ours.

    Attributes:
        status: None until it has ended; 128 plus the number of the signal if one has ended it, as in a shell.
    """

    def __init__(self, reactor: Reactor, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
        self.status: int | None = None
        self._reactor = reactor
        self._waiting = DeferredGroup[int]()
        path, variables = find_program(arguments[0]), {**os.environ, **environment}
        if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # by nohup, which Twisted would undo
            path, arguments = "/bin/sh", ["sh", "-c", 'trap "" HUP; exec "$@"', "sh", path, *arguments[1:]]
        self._process = reactor.spawnProcess(self, path, arguments, variables, childFDs={0: 0, 1: 1, 2: 2})

    def when_ended(self) -> Deferred[int]:
        """Fires with the status. May be cancelled."""
        if self.status is not None:
            return succeed(self.status)
        return self._waiting.add()

    def signal(self, number: int) -> None:
        """Send a signal to the program, unless it has ended."""
        with suppress(ProcessExitedAlready):
            self._process.signalProcess(int(number))

    async def stop(self, timeout_s: float) -> None:
        """End the program and its descendants, because a shell script passes no signal on to its commands.

        The program gets SIGTERM, and ``timeout_s`` to end its descendants in its own way. Whatever is left then gets
        SIGTERM, and later SIGKILL. A process group would be simpler, but would take the terminal away from the program.
        """
        reactor, family = self._reactor, _family(self._process, set())
        if timeout_s:
            self.signal(signal.SIGTERM)
            await first_of(self.when_ended(), deferLater(reactor, timeout_s))
            family = _family(self._process, family)
        kill_s = reactor.seconds() + KILL_AFTER_S
        _send(family, signal.SIGTERM)
        while family and reactor.seconds() < kill_s:
            await deferLater(reactor, _POLL_S)
            family = _family(self._process, family)
        _send(family, signal.SIGKILL)
        await self.when_ended()

    def processEnded(self, reason: Failure) -> None:
        error = reason.value
        self.status = 0
        if isinstance(error, ProcessTerminated):
            self.status = error.exitCode if error.signal is None else 128 + error.signal
        self._waiting.fire(self.status)


class SignalInbox:
    """Receives the signals of this process inside a ``with`` block, so that they do not end it.

    Attributes:
        received: all that have arrived.
    """

    def __init__(self, reactor: Reactor) -> None:
        self.received: set[int] = set()
        self._reactor = reactor
        self._queue = DeferredQueue[int]()
        self._before: dict[int, Any] = {}

    def __enter__(self) -> SignalInbox:
        for number in _PASSED_ON:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                self._before[number] = signal.signal(number, self._arrived)
        return self

    def __exit__(self, *exception: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    async def pass_on(self, program: Program) -> None:
        """Send all signals to the program, until this is cancelled."""
        while True:
            _pass_on(await self._queue.get(), program)

    async def until_stop(self, program: Program | None) -> None:
        """Wait for a signal that asks to stop. Others go to the program; without one, all count that end a process."""
        while (number := await self._queue.get()) not in STOP_SIGNALS:
            if program is not None:
                _pass_on(number, program)
            elif number != signal.SIGWINCH:
                return

    async def stop(self, program: Program, timeout_s: float) -> None:
        """Stop the program, which gets the signals meanwhile. They would end its successor while that is starting."""
        await first_of(Deferred.fromCoroutine(program.stop(timeout_s)), Deferred.fromCoroutine(self.pass_on(program)))

    def _arrived(self, number: int, _: object) -> None:
        self.received.add(number)
        self._reactor.callFromThread(self._queue.put, number)


async def run_until(work: Deferred[Any], *events: Deferred[Any]) -> None:
    """Cancel ``work`` at the first event, and wait until it has cleaned up. If it fails before, so does this."""
    watching: Deferred[Any] = Deferred()  # ignores the result once it is cancelled
    ended: Deferred[None] = Deferred()  # work itself cannot be awaited from within its own callback

    def end(result: object) -> None:
        ended.callback(None)
        watching.callback(result)

    work.addBoth(end)
    try:
        await first_of(watching, *events)
    finally:
        work.cancel()
        await ended


def _pass_on(number: int, program: Program) -> None:
    if not (number in _FROM_TERMINAL and _has_terminal()):
        program.signal(number)


def _has_terminal() -> bool:
    """Whether this process is in the foreground of a terminal, even if its streams are redirected."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


def _family(process: Any, known: set[int]) -> set[int]:
    """The IDs of ``process``, of those in ``known`` that still run, and of their descendants, if there is a /proc."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has just ended
            state, parent = (path / "stat").read_bytes().rpartition(b")")[2].split()[:2]  # proc_pid_stat(5)
            if state != b"Z":
                parents[int(path.name)] = int(parent)
    family = (known & parents.keys()) | ({process.pid} if process.pid else set())
    while children := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= children
    return family


def _send(pids: set[int], number: int) -> None:
    for pid in sorted(pids):  # usually parents first, so that a script does not go on with its next command
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
