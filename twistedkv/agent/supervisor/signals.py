"""Receives the signals of a command that runs for long, and passes them on to its program."""

import math
import signal
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredQueue

from twistedkv.agent.errors import CommandError, SignalError
from twistedkv.agent.supervisor.program import STOP_SIGNALS, Program
from twistedkv.agent.supervisor.reaping import reaping_orphans
from twistedkv.agent.supervisor.sentinels import CAUGHT_SIGNALS
from twistedkv.agent.supervisor.terminal import foreground_group, suspend
from twistedkv.scheduling.deferreds import first_of
from twistedkv.scheduling.reactor import Reactor

_SUSPENDING: Final = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
# These do not end a process by default. Only BSD and macOS have SIGINFO.
_HARMLESS: Final = _SUSPENDING | {signal.SIGCONT, signal.SIGWINCH, signal.SIGURG, getattr(signal, "SIGINFO", 0)}
# How much later than the witness our handler may learn of a signal. The kernel gives a signal to any thread, which may
# then have to wait for a core. There is a limit, because we can miss a signal of job control while we are suspended.
_LATE_HANDLER_S: Final = 2


@dataclass(frozen=True, slots=True)
class _Arrival:
    number: int
    is_delivered: bool  # Whether the program has received the signal together with tkv, as after Ctrl-C.


class SignalForwarder:
    """Receives the signals of this process inside a ``with`` block, so that they do not end it, and reaps orphans.

    Signals that the process ignores, as under nohup, stay ignored.

    Args:
        stop_timeout_s: the time limit of a program to which :meth:`pass_on` has passed a signal to stop.

    Attributes:
        received: all signals that have arrived.

    Raises:
        CommandError: at the end of the block, if :meth:`until_stop` has returned for a signal that does not mean
            "stop". The status is 128 plus its number, so that a service manager sees a failure.
        SignalError: at the end of the block, if SIGINT has ended the program. A calling script ends after Ctrl-C only
            if its command has ended by that signal.
    """

    def __init__(self, reactor: Reactor, stop_timeout_s: float = math.inf) -> None:
        self.received: set[int] = set()
        self._reactor = reactor
        self._stop_timeout_s = stop_timeout_s
        self._queue = DeferredQueue[_Arrival]()
        self._undo = ExitStack()
        self._program: Program | None = None
        # The signals for which it is not yet known whether the program has received them too.
        self._unsorted: list[int] = []
        self._is_sorting = False
        # When the witness reported each signal to the whole group for which our handler has yet to run.
        self._witnessed_s: dict[int, float] = {}
        self._stop_signal: int = signal.SIGTERM
        self._fatal_signal: int | None = None
        self._had_terminal = False

    def __enter__(self) -> SignalForwarder:
        self._had_terminal = foreground_group() is not None
        self._undo.enter_context(reaping_orphans(self._reactor))
        self._catch(CAUGHT_SIGNALS - _SUSPENDING)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._undo.close()
        if error is not None:
            return
        if self._fatal_signal is not None:
            raise CommandError(f"ended by {_name(self._fatal_signal)}", 128 + self._fatal_signal)
        if self._program is not None and self._program.ended_by == signal.SIGINT and signal.SIGINT in self.received:
            raise SignalError(signal.SIGINT)

    async def pass_on(self, program: Program) -> None:
        """Send all signals to the program, until this is cancelled."""
        self._attend(program)
        while True:
            self._pass_on(await self._queue.get(), program)

    async def until_ended(self, program: Program) -> int:
        """Send all signals to the program until it has ended, and return its status."""
        await first_of(Deferred.fromCoroutine(self.pass_on(program)), program.when_ended())
        return await program.when_ended()

    async def until_stop(self, program: Program | None, on_hangup: Callable[[], object] | None = None) -> None:
        """Wait for a signal that asks to stop, and pass other signals on to the program.

        Without a program, every signal that would end a process ends the wait.

        Args:
            on_hangup: is called for SIGHUP, which then ends nothing, unless our terminal was closed.
        """
        if program is not None:
            self._attend(program)
        while True:
            arrival = await self._queue.get()
            if arrival.number in STOP_SIGNALS:
                if arrival.number != signal.SIGTERM and not arrival.is_delivered:
                    # Keep the signal for the program: nginx, for example, finishes its requests only after SIGQUIT.
                    self._stop_signal = arrival.number
                return
            reloads = arrival.number == signal.SIGHUP and on_hangup is not None and not self._has_lost_terminal()
            if reloads and on_hangup is not None:
                on_hangup()
            if program is not None:
                self._pass_on(arrival, program)
            elif not reloads and arrival.number not in _HARMLESS:
                self._fatal_signal = arrival.number
                return

    async def stop(self, program: Program, timeout_s: float) -> None:
        """Stop the program, and pass signals on to it meanwhile. If kept, they would end its successor at the start.

        If the program has ended by itself, this stops what it has left running.
        """
        stopping = Deferred.fromCoroutine(program.stop(timeout_s, self._stop_signal))
        await first_of(stopping, Deferred.fromCoroutine(self.pass_on(program)))

    def _catch(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            # None stands for a handler that a C library has installed.
            if signal.getsignal(number) not in (signal.SIG_IGN, None):
                self._undo.callback(signal.signal, number, signal.signal(number, self._arrived))

    def _attend(self, program: Program) -> None:
        is_first = self._program is None
        self._program = program
        if is_first:
            self._catch(_SUSPENDING)

    def _has_lost_terminal(self) -> bool:
        return self._had_terminal and foreground_group() is None

    def _pass_on(self, arrival: _Arrival, program: Program) -> None:
        if arrival.number in STOP_SIGNALS:
            program.ask_to_stop(arrival.number, self._stop_timeout_s, arrival.is_delivered)
        elif not arrival.is_delivered:
            program.signal(arrival.number)

    def _arrived(self, number: int, _: object) -> None:
        """The signal handler, which another signal can interrupt."""
        self.received.add(number)
        self._unsorted.append(number)
        is_attending = self._program is not None and self._program.status is None
        if is_attending or number in _SUSPENDING:  # After SIGTTOU, the reactor repeats its write until we suspend.
            self._sort_all()
        else:  # A program may be starting right now.
            self._reactor.callFromThread(self._sort_all)

    def _sort_all(self) -> None:
        while self._unsorted and not self._is_sorting:
            self._is_sorting = True
            try:
                self._sort()
            finally:
                self._is_sorting = False

    def _sort(self) -> None:
        """Find out which signals the program has received, too, and queue them all."""
        oldest_s = time.monotonic() - _LATE_HANDLER_S
        witnessed_s = {number: at_s for number, at_s in self._witnessed_s.items() if at_s > oldest_s}
        numbers: list[int] = []
        while self._unsorted:  # The answer can include signals that arrive while we ask.
            arrived, self._unsorted = self._unsorted, []
            numbers += arrived
            if self._program is not None:
                witnessed_s |= dict.fromkeys(self._program.group_signals(), time.monotonic())
        delivered = witnessed_s.keys() & numbers
        self._witnessed_s = {number: at_s for number, at_s in witnessed_s.items() if number not in delivered}
        for number in numbers:
            self._reactor.callFromThread(self._queue.put, _Arrival(number, number in delivered))
        if delivered & _SUSPENDING:
            # Suspend this process too, because the shell waits for us, and not for the program.
            suspend(min(delivered & _SUSPENDING))


async def run_program(
    reactor: Reactor,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    stop_timeout_s: float,
    signals_group: bool = False,
) -> int:
    """Run a program as an init process does, until it and all that it has started have ended. Returns its status."""
    with SignalForwarder(reactor, stop_timeout_s) as signals:
        program = Program(reactor, arguments, environment, signals_group=signals_group)
        status = await signals.until_ended(program)
        await signals.stop(program, stop_timeout_s)
    return status


async def run_until(work: Deferred[Any], *events: Deferred[Any]) -> None:
    """Cancel ``work`` at the first event, and wait until it has cleaned up. If it fails before, so does this."""
    watching: Deferred[Any] = Deferred()  # This Deferred ignores the result once it is cancelled.
    ended: Deferred[None] = Deferred()  # This is needed because `work` cannot be awaited from within its own callback.

    def end(result: object) -> None:
        ended.callback(None)
        watching.callback(result)

    work.addBoth(end)
    try:
        await first_of(watching, *events)
    finally:
        work.cancel()
        await ended


def _name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # Most real-time signals have no name.
        return f"signal {number}"
