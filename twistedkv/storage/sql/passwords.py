"""Gets the password for a new connection from a program, for logins whose passwords expire after minutes."""

import os
import shlex
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from threading import Event, Lock
from time import monotonic
from typing import Final

from twistedkv.files.home import expand_home
from twistedkv.scheduling.commands import run_command

TIMEOUT_S: Final = 10.0
# How long the result of a run is used again, by the number of runs in a row. The last value holds for all later ones.
KEEP_S: Final = (1.0, 2.0, 4.0, 5.0)
FREE_RETRIES: Final = 2  # This many bad results in a row are not kept at all. Then KEEP_S applies from its start.
QUIET_S: Final = 15.0  # Runs are in a row unless this time passes between them.

_CHECK_S: Final = 0.1  # A thread that waits for another one's run notices an interruption after this time.


@dataclass(kw_only=True)
class _Run:
    """A run of the command. During an outage, each result is kept longer than the one before.

    For example, in a row of eight runs::

        result   good  good  good  bad   bad   bad   bad   good
        kept     1 s   2 s   4 s   0     0     1 s   2 s   5 s
    """

    password: str = ""
    failure: str = ""  # Why there is no password.
    is_bad: bool = False  # Whether the run has failed, or the server has rejected the password.
    ended_s: float = -inf
    runs_before: int = 0  # The number of runs in a row before this one.
    bad_runs_before: int = 0  # The number of bad ones at the end of that row.

    @property
    def expires_s(self) -> float:
        step = self.bad_runs_before - FREE_RETRIES if self.is_bad else self.runs_before
        return self.ended_s if step < 0 else self.ended_s + KEEP_S[min(step, len(KEEP_S) - 1)]


class PasswordCommand:
    """Runs the password command and caches its output, because it often calls a cloud's service. Thread-safe.

    Args:
        now_s: a monotonic clock.
    """

    def __init__(self, command: str, now_s: Callable[[], float] = monotonic) -> None:
        self._command = command
        self._now_s = now_s
        self._running = Lock()
        self._last = _Run()

    def password(self, interrupted: Event) -> str:
        """A recent output of the command. Blocks while the command runs, also if another thread has started it.

        Raises:
            ValueError: see :func:`run_password_command`.
        """
        asked_s = self._now_s()
        while not self._running.acquire(timeout=_CHECK_S):
            if interrupted.is_set():
                raise ValueError("was interrupted")
        try:
            if asked_s >= self._last.expires_s:  # All threads that have waited for a run share its result.
                self._last = self._run(interrupted)
            run = self._last
        finally:
            self._running.release()
        if run.failure:
            raise ValueError(run.failure)
        return run.password

    def note_rejection(self) -> None:
        """Note that the server has refused a login, so that the password is replaced sooner."""
        self._last.is_bad = True

    def _run(self, interrupted: Event) -> _Run:
        last, run = self._last, _Run()
        is_in_a_row = self._now_s() - last.ended_s < QUIET_S
        try:
            run.password = run_password_command(self._command, interrupted)
        except ValueError as error:
            if interrupted.is_set():  # An interruption says nothing about the command.
                raise
            run.failure, run.is_bad = str(error), True
        run.ended_s = self._now_s()
        if is_in_a_row:
            run.runs_before = last.runs_before + 1
            run.bad_runs_before = last.bad_runs_before + 1 if last.is_bad else 0
        return run


@lru_cache(maxsize=16)
def shared_command(command: str) -> PasswordCommand:
    """The :class:`PasswordCommand` for this command, which all sessions of the process share."""
    return PasswordCommand(command)


def run_password_command(command: str, interrupted: Event, is_one_line: bool = True) -> str:
    """Run a command without a shell, and return the one line that it prints.

    Blocks until the command has ended, the time is over, or ``interrupted`` is set.

    Raises:
        ValueError: there is no password. The message has neither the output nor the arguments, which may be secret.
    """
    try:
        words = [_with_home(word, command) for word in shlex.split(command)]
        done = run_command(words or [""], timeout_s=TIMEOUT_S, interrupted=interrupted, keeps_output=True)
    except subprocess.TimeoutExpired:
        reason = "was interrupted" if interrupted.is_set() else f"has not ended within {TIMEOUT_S:g} s"
        raise ValueError(reason) from None
    except OSError as error:
        raise ValueError(f"cannot be started: {error.strerror}") from None
    except ValueError:
        raise ValueError("has a quotation mark or a backslash that is not closed") from None
    if done.returncode:
        raise ValueError(f"has ended with status {done.returncode}")
    password = done.stdout.decode(errors="surrogateescape").rstrip("\r\n")
    if is_one_line and not (password and password.isprintable()):
        raise ValueError("must print one line of text")
    return password


def _with_home(word: str, command: str) -> str:
    """Expand ``~`` in an unquoted word that names a local file.

    Other words may be for a remote shell, as with ``ssh``.
    """
    path = expand_home(word)
    return path if word in command.split() and os.path.exists(path) else word
