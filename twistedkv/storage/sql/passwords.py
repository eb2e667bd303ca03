"""Gets the password for a new connection from a program, for logins whose passwords expire after minutes."""

import os
import shlex
import subprocess
from collections.abc import Callable, Sequence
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
# This replaces KEEP_S if the command has failed, or the server has rejected the password.
RETRY_S: Final = (0.0, 0.0, 1.0, 2.0, 4.0, 5.0)
QUIET_S: Final = 15.0  # After this time without a run, the counting begins again.

_CHECK_S: Final = 0.1  # A thread that waits for another one's run notices an interruption after this time.


@dataclass(kw_only=True)
class _Result:
    password: str = ""
    failure: str = ""  # Why there is no password.
    ended_s: float = -inf
    expires_s: float = -inf
    is_bad: bool = False  # Whether the run has failed, or the server has rejected the password.


class PasswordCommand:
    """Runs the password command and caches its output, because it often calls a cloud's service. Thread-safe.

    Args:
        now_s: a monotonic clock.
    """

    def __init__(self, command: str, now_s: Callable[[], float] = monotonic) -> None:
        self._command = command
        self._now_s = now_s
        self._running = Lock()
        self._last = _Result()
        self._runs = 0  # The number of runs in a row before the last one.
        self._bad_runs = 0  # The same count for the runs with a bad result.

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
                self._run(interrupted)
            result = self._last
        finally:
            self._running.release()
        if result.failure:
            raise ValueError(result.failure)
        return result.password

    def note_rejection(self) -> None:
        """Note that the server has refused a login, and get another password as soon as :data:`RETRY_S` allows."""
        result = self._last
        result.is_bad = True
        result.expires_s = min(result.expires_s, result.ended_s + _step(RETRY_S, self._bad_runs))

    def _run(self, interrupted: Event) -> None:
        is_in_a_row = self._now_s() - self._last.ended_s < QUIET_S
        result = _Result()
        try:
            result.password = run_password_command(self._command, interrupted)
        except ValueError as error:
            if interrupted.is_set():  # An interruption says nothing about the command.
                raise
            result.failure = str(error)
            result.is_bad = True
        self._runs = self._runs + 1 if is_in_a_row else 0
        self._bad_runs = self._bad_runs + 1 if is_in_a_row and self._last.is_bad else 0
        kept_s = _step(RETRY_S, self._bad_runs) if result.is_bad else _step(KEEP_S, self._runs)
        result.ended_s = self._now_s()
        result.expires_s = result.ended_s + kept_s
        self._last = result


@lru_cache(maxsize=16)
def shared_command(command: str) -> PasswordCommand:
    """The :class:`PasswordCommand` for this command, which all sessions of the process share."""
    return PasswordCommand(command)


def _step(steps_s: Sequence[float], count: int) -> float:
    return steps_s[min(count, len(steps_s) - 1)]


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
