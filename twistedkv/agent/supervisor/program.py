"""Starts a program, and stops it with all its processes.

Without a terminal, the program leads a process group, as under tini, so a signal for tkv's group does not bypass tkv.
With a terminal, it stays in tkv's group. A terminal has only one group in the foreground, and the program has to share
that with the other commands of a pipeline and with a calling script.
"""

import errno
import math
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Thread
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from twistedkv.agent.errors import CommandError
from twistedkv.agent.messages import say
from twistedkv.agent.supervisor.processtree import Process, ProcessTree, child_process, send
from twistedkv.agent.supervisor.sentinels import SentinelProcesses
from twistedkv.agent.supervisor.terminal import foreground_group, take_back_terminal
from twistedkv.scheduling.commands import AWAITED
from twistedkv.scheduling.deferreds import DeferredGroup, first_of
from twistedkv.scheduling.reactor import Reactor

KILL_AFTER_S: Final = 5
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)

# These signals go to the whole group. Others are for the main process, which manages its workers: SIGTERM would end the
# tasks of Celery's workers, and SIGTTIN, which gives gunicorn another worker, would suspend them.
_JOB_CONTROL: Final = (signal.SIGTSTP, signal.SIGCONT)
# What a terminal sends to whole process groups.
_TO_THE_FOREGROUND: Final = (signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH, signal.SIGTSTP)
_TO_THE_BACKGROUND: Final = (signal.SIGTTIN, signal.SIGTTOU)
# A script's background commands ignore SIGINT. This is read before run_reactor() installs its handler in any case.
_INHERITS_IGNORED_SIGINT: Final = signal.getsignal(signal.SIGINT) is signal.SIG_IGN
# How long to wait after SIGKILL, which ends neither another user's process nor one that hangs in the kernel.
_GIVE_UP_AFTER_S: Final = 30
_FIRST_POLL_S: Final = 0.01
_MAX_POLL_S: Final = 0.5
_NOT_EXECUTABLE_STATUS: Final = 126  # A shell uses the same two statuses.
_NOT_FOUND_STATUS: Final = 127


def find_program(name: str) -> str:
    """The path of a program. Raises CommandError if there is none."""
    path = shutil.which(name)
    if path is None and os.sep in name and os.path.isfile(name):
        raise CommandError(f"{name} is not executable; allow that with chmod +x")
    if path is None:
        raise CommandError(f"{name}: command not found")
    return path


def _inherited_variables() -> dict[str, str]:
    """Return our environment for the program, without a WATCHDOG_PID that names tkv.

    With that variable, the program would assume that the watchdog is for another process; see sd_watchdog_enabled(3).
    """
    variables = dict(os.environ)
    if variables.get("WATCHDOG_PID") == str(os.getpid()):
        del variables["WATCHDOG_PID"]
    return variables


@dataclass(slots=True)
class _Stop:
    """The progress of stopping a program.

    Attributes:
        limit_s: when the remaining processes get SIGTERM, if they have not yet. SIGKILL follows ``KILL_AFTER_S`` later.
        give_up_s: the time from which only the main process is waited for.
        asked: the processes that have had a signal to stop, which they do not ignore.
        terminated: the processes that have had SIGTERM.
    """

    limit_s: float = math.inf
    kill_s: float = math.inf
    give_up_s: float = math.inf
    asked: set[Process] = field(default_factory=set)
    terminated: set[Process] = field(default_factory=set)


class Program:
    """Starts a program with the descriptors that we have inherited. ``environment`` is added to ours.

    A program that was asked to stop has ended when its last process has. If it ends by itself, what it has started
    keeps running, until :meth:`stop` is called.

    Args:
        signals_group: ``STOP_SIGNALS`` go to the whole process group, as with ``tini -g``.
        waits_for_background: a program that ends by itself has ended only when its processes have, except daemons.
        abandoned_s: if only tkv is killed, the program gets SIGTERM and this time to end. With None, it keeps running.
        streams: the descriptors for its standard input and output.

    Attributes:
        status: None until it has ended. Then that of the main process, or 128 plus the number of a signal that has
            ended that process, as in a shell.
        ended_by: the number of that signal.

    Raises:
        CommandError: the program cannot be started.
    """

    def __init__(
        self,
        reactor: Reactor,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        *,
        signals_group: bool = False,
        waits_for_background: bool = False,
        abandoned_s: float | None = None,
        streams: tuple[int, int] = (0, 1),
    ) -> None:
        self.status: int | None = None
        self.ended_by: int | None = None
        self._reactor = reactor
        self._name = arguments[0]
        self._stdin, self._stdout = streams
        self._signals_group = signals_group
        self._waits_for_background = waits_for_background
        self._main_status: int | None = None
        self._stop = _Stop()
        self._is_stopping = False
        # The stop timeout, saved after SIGINT or SIGQUIT, which a program may survive.
        self._interrupted_timeout_s: float | None = None
        self._is_group_interrupted = False
        self._waiting = DeferredGroup[int]()
        self._poll: IDelayedCall | None = None

        path, foreground = find_program(self._name), foreground_group()
        self._has_group = foreground is None
        self._was_in_foreground = foreground == os.getpgrp()
        self._sentinels = SentinelProcesses(self._has_group, abandoned_s)
        self._process = self._start(path, arguments, {**_inherited_variables(), **environment})
        self._tree = ProcessTree(child_process(self._process.pid), self._has_group, AWAITED.includes)
        self._sentinels.guard(self._tree.main)
        Thread(target=self._wait_for_main, name="program", daemon=True).start()

    def when_ended(self) -> Deferred[int]:
        """Fires with the program's exit status. May be cancelled."""
        if self.status is not None:
            return succeed(self.status)
        return self._waiting.add()

    def group_signals(self) -> set[int]:
        """The signals that the program has received together with tkv, since the last call. May block briefly."""
        if self._has_group:
            return set()
        witnessed = self._sentinels.group_signals()
        if witnessed is not None:
            return witnessed
        # Without the witness, guess from whether our group is in the terminal's foreground.
        return set(_TO_THE_FOREGROUND if foreground_group() == os.getpgrp() else _TO_THE_BACKGROUND)

    def signal(self, number: int) -> None:
        """Send a signal to the main process, or to those that it has left behind. Some signals go to the group."""
        self._send(number)

    def ask_to_stop(self, number: int, timeout_s: float, is_delivered: bool = False) -> None:
        """Send one of ``STOP_SIGNALS``, as :meth:`signal` does.

        After SIGTERM, the program has ``timeout_s`` to end. It may go on after the other signals, as an interactive
        program does, so their time limit begins when the main process ends. If the whole group has had the signal, the
        main process has to fail for that.

        Args:
            is_delivered: the signal was sent to the process group that the program shares with tkv.
        """
        self._signal_stop(number, is_delivered)
        if number == signal.SIGTERM or self._main_status is not None:
            self._begin_stop(timeout_s)
        else:
            self._interrupted_timeout_s = timeout_s
            self._is_group_interrupted = is_delivered or self._signals_group

    async def stop(self, timeout_s: float, number: int = STOP_SIGNALS[0]) -> None:
        """Send SIGTERM or ``number`` as :meth:`signal` does, and wait until all processes of the program have ended.

        Each other process is left to its parent, and gets SIGTERM when the parent and the main process have ended.
        After ``timeout_s``, all get SIGTERM that have not had it, and ``KILL_AFTER_S`` later SIGKILL.
        """
        if self.status is not None:
            if self._is_stopping:
                return  # Nothing is left.
            self._tree.refresh()
            if not self._tree.members:
                return
            say(f"{self._name} has ended; stopping what it has left running ({_listed(self._tree.members)})")
        ended = self._waiting.add()
        if not self._stop.terminated:  # Many programs take a second signal as the order to end at once.
            self._signal_stop(number, is_delivered=False)
        self._begin_stop(timeout_s)
        await ended

    def _start(self, path: str, arguments: Sequence[str], variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
        """Start the program with Popen, which unlike spawnProcess can start a group, and keeps signals ignored."""
        options = {
            "executable": path,
            "env": variables,
            "process_group": 0 if self._has_group else None,
            "close_fds": False,  # Arguments such as <(command) need inherited descriptors. Our own are not inheritable.
        }
        try:
            with _inherited_sigint():
                # The streams are named, because Python may have opened them as not inheritable.
                return AWAITED.start(arguments, stdin=self._stdin, stdout=self._stdout, stderr=2, **options)
        except OSError as error:
            self._sentinels.close()
            status = _NOT_FOUND_STATUS if error.errno == errno.ENOENT else _NOT_EXECUTABLE_STATUS
            # The file itself has been found, so these errors are about its interpreter.
            is_script = error.errno in (errno.ENOENT, errno.ENOEXEC)
            hint = "the first line of a script must name its interpreter, as in #!/bin/sh" if is_script else ""
            raise CommandError(f"cannot start {self._name}: {error.strerror}", status, hint) from None

    def _wait_for_main(self) -> None:
        """Wait for the main process to end. Runs in a thread of its own."""
        code = self._process.wait()
        AWAITED.forget(self._process)
        self._reactor.callFromThread(self._main_ended, code)

    def _main_ended(self, code: int) -> None:
        self.ended_by = -code if code < 0 else None
        self._main_status = 128 - code if code < 0 else code
        if self._interrupted_timeout_s is not None and (code or not self._is_group_interrupted):
            self._begin_stop(self._interrupted_timeout_s)
            return
        if self._waits_for_background and not self._is_stopping:
            background = self._background()
            if background:
                say(f"{self._name} has ended; waiting for what it has left running ({_listed(background)})")
        self._check(_FIRST_POLL_S)

    def _send(self, number: int) -> set[Process]:
        """Send a signal, and return its receivers."""
        if number in _JOB_CONTROL or (self._signals_group and number in STOP_SIGNALS):
            return self._tree.signal_group(number)
        self._tree.refresh()
        return send(self._leaders(), number)

    def _leaders(self) -> set[Process]:
        """The main process, or those that it has left without a parent."""
        if self._main_status is not None:
            return self._tree.roots()
        main = self._tree.main
        # Prefer the tree's entry for the main process, which records the signals that it ignores.
        return {member for member in self._tree.members if member == main} or {main}

    def _signal_stop(self, number: int, is_delivered: bool) -> None:
        if is_delivered:
            self._tree.refresh()
            receivers = self._tree.in_group(os.getpgrp())
        else:
            receivers = self._send(number)
        self._note_stop(receivers, number)

    def _note_stop(self, receivers: set[Process], number: int) -> None:
        if number == signal.SIGTERM:
            send(receivers, signal.SIGCONT)  # A suspended process cannot handle the signal; see systemd.kill(5).
            self._stop.terminated |= receivers
        self._stop.asked |= {
            process for process in receivers if number == signal.SIGTERM or not process.ignores(number)
        }

    def _terminate(self, processes: set[Process]) -> None:
        self._note_stop(send(processes - self._stop.terminated, signal.SIGTERM), signal.SIGTERM)

    def _begin_stop(self, timeout_s: float) -> None:
        self._is_stopping = True
        self._stop.limit_s = min(self._stop.limit_s, self._reactor.seconds() + timeout_s)
        self._check(_FIRST_POLL_S)

    def _check(self, pause_s: float) -> None:
        """Poll what is left of the program, with growing pauses, because only the main process reports its end."""
        if self._poll is not None and self._poll.active():
            self._poll.cancel()
        if self._is_stopping:
            self._tree.refresh()
            self._enforce_stop()
            is_running = bool(self._tree.members) and not self._give_up()
        else:
            is_running = self._waits_for_background and bool(self._background())
        if is_running:
            self._poll = self._reactor.callLater(pause_s, self._check, min(2 * pause_s, _MAX_POLL_S))
        elif self._main_status is not None:
            self._finish(self._main_status)

    def _enforce_stop(self) -> None:
        stop, tree, now_s = self._stop, self._tree, self._reactor.seconds()
        if now_s >= stop.kill_s:
            # Send the signal before the message, because a full pipe for the log would block.
            send(tree.members, signal.SIGKILL)
            if tree.members and stop.give_up_s == math.inf:
                stop.give_up_s = now_s + _GIVE_UP_AFTER_S
                say(f"{self._name} has not ended in time; sending SIGKILL ({_listed(tree.members)})")
        elif now_s >= stop.limit_s and stop.kill_s == math.inf:
            stop.kill_s = now_s + KILL_AFTER_S
            self._terminate(tree.members)
        elif self._signals_group:
            for orphan in tree.roots() - stop.asked:
                self._terminate(tree.group_of(orphan))
        else:
            self._terminate(self._leaders() - stop.asked)

    def _give_up(self) -> bool:
        """Whether the remaining processes have outlasted SIGKILL for too long. If so, name them, as systemd does."""
        if self._main_status is None or self._reactor.seconds() < self._stop.give_up_s:
            return False
        say(f"SIGKILL has not ended all of {self._name}; going on without {_listed(self._tree.members)}")
        return True

    def _background(self) -> set[Process]:
        self._tree.refresh()
        return {member for member in self._tree.members if not member.is_daemon()}

    def _finish(self, status: int) -> None:
        self._sentinels.close()
        if self._was_in_foreground:
            take_back_terminal()
        self.status = status
        self._waiting.fire(status)


async def run_step(
    reactor: Reactor, what: str, arguments: Sequence[str], timeout_s: float, streams: tuple[int, int] = (0, 1)
) -> None:
    """Run a program that must succeed in time, or raise CommandError. ``what`` names it, such as "check"."""
    program = Program(reactor, arguments, {}, streams=streams)
    try:
        is_late = await first_of(program.when_ended(), deferLater(reactor, timeout_s))
    finally:
        if program.status is None:
            await program.stop(0)
    if is_late:
        raise CommandError(f"the {what} did not end within {timeout_s:g} s")
    if program.status:
        raise CommandError(f"the {what} has failed with status {program.status}")


@contextmanager
def _inherited_sigint() -> Iterator[None]:
    """Let a program that starts in the block ignore SIGINT, if tkv was started that way."""
    if not _INHERITS_IGNORED_SIGINT:
        yield
        return
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)


def _listed(processes: set[Process]) -> str:
    first, *others = sorted(abs(process.pid) for process in processes)
    return f"process {first} and {len(others)} more" if others else f"process {first}"
