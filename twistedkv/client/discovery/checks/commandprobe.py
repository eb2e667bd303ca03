"""The probe for a shell command."""

from __future__ import annotations

import atexit
import os
import subprocess
from contextlib import suppress
from threading import Event, Lock
from typing import Final

from twistedkv.client.discovery.checks.outcomes import Excerpt, FailedError, NoAnswerError
from twistedkv.client.discovery.checks.steps import Steps, Wait
from twistedkv.client.discovery.checks.threads import start_thread
from twistedkv.client.discovery.checks.timing import LONGEST_S
from twistedkv.scheduling.commands import run_command

_NOT_FOUND_STATUS: Final = 127  # of a shell
_READ_BYTES: Final = 64 * 1024
_KILL_S: Final = 1.0  # how long to wait for a command that is being killed
_END: Final = b"\0"


class CommandProbe:
    """Passes if the command exits with 0. One that is stopped is killed with its children."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._excerpt = Excerpt([command, *map(str.strip, command.splitlines())])  # a shell quotes an invalid line
        self._last: _Execution | None = None

    @property
    def is_running(self) -> bool:
        """It stays true after the time limit if the command cannot be killed, for example on a dead NFS server."""
        return self._last in _RUNNING

    def steps(self) -> Steps[str]:
        """Check once."""
        execution = self._last = _Execution(self._command)
        output = b""
        try:
            while execution.result is None:
                yield Wait(execution.reader)
                output += execution.read()[: self._excerpt.needed_bytes - len(output)]
            output += execution.read()
        except NoAnswerError as error:
            error.args = (self._excerpt.of(str(error), output),)
            raise
        finally:
            execution.stop()
        if isinstance(execution.result, Exception):
            raise execution.result
        text = self._excerpt.of(_summary(execution.result), output)
        if execution.result:
            raise FailedError(text)
        return text

    def wait_until_killed(self) -> None:
        """Blocks."""
        if self._last is not None:
            self._last.ended.wait(_KILL_S)


def _summary(status: int) -> str:
    if status == _NOT_FOUND_STATUS:
        return f"exit status {status} (there is no such command, and a URL begins with http://, tcp:// or grpc://)"
    return f"killed by signal {-status}" if status < 0 else f"exit status {status}"


class _Execution:
    """A command that a thread waits for, and the pipe with its output and its errors.

    Attributes:
        result: the exit status, or why it could not be started. The pipe becomes readable after it is set.
        ended: set when the command has ended and the thread has closed its end of the pipe.
    """

    def __init__(self, command: str) -> None:
        self.result: int | Exception | None = None
        self.ended = Event()
        self._command = command
        self._interrupted = Event()
        self._lock = Lock()  # writing to a closed pipe would end a program that does not ignore SIGPIPE
        self.reader, self._writer = os.pipe()
        os.set_blocking(self.reader, False)
        _RUNNING.add(self)
        try:
            start_thread(self._run)
        except OSError:
            _RUNNING.discard(self)
            os.close(self.reader)
            os.close(self._writer)
            raise

    def read(self) -> bytes:
        try:
            return os.read(self.reader, _READ_BYTES).replace(_END, b"")
        except BlockingIOError:
            return b""

    def interrupt(self) -> None:
        with self._lock:
            self._interrupted.set()

    def stop(self) -> None:
        self.interrupt()
        os.close(self.reader)

    def _run(self) -> None:
        result: int | Exception
        try:
            result = run_command(
                ["/bin/sh", "-c", self._command],
                timeout_s=LONGEST_S,  # the caller keeps the time, because it knows when this process was paused
                interrupted=self._interrupted,
                output_to=self._writer,
            ).returncode
        except (OSError, ValueError, subprocess.TimeoutExpired) as error:
            result = error
        _RUNNING.discard(self)
        self.result = result
        # Closing the pipe would not wake the reader if the command has left a child in the background.
        os.set_blocking(self._writer, False)
        with self._lock, suppress(BlockingIOError):
            if not self._interrupted.is_set():
                os.write(self._writer, _END)
        os.close(self._writer)
        self.ended.set()


_RUNNING: Final[set[_Execution]] = set()
os.register_at_fork(after_in_child=_RUNNING.clear)


@atexit.register
def _kill_all() -> None:
    """A command has a session of its own, so one that hangs would outlive this process."""
    running = list(_RUNNING)
    for execution in running:
        execution.interrupt()
    for execution in running:
        execution.ended.wait(_KILL_S)
