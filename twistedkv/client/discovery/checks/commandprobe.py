"""The health check that runs a shell command.

A thread waits for the command, because ``spawnProcess`` cannot give it a session without a terminal, and needs the
signal handlers that a client must not install.
"""

import atexit
import os
import sys
from tempfile import TemporaryFile
from threading import Event
from typing import Any, Final

from twisted.internet.abstract import FileDescriptor
from twisted.internet.fdesc import readFromFD

from twistedkv.client.discovery.checks.outcomes import FailedError, NoAnswerError, OutputSanitizer
from twistedkv.client.discovery.checks.timing import LONGEST_S, within
from twistedkv.scheduling.commands import run_command
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.threads import in_thread

_NOT_FOUND_STATUS: Final = 127  # A shell exits with this status if it cannot find the command.
_KILL_S: Final = 1.0  # How long to wait for a command that is being killed.


class CommandProbe:
    """A probe that passes if a command exits with 0. A command that is stopped is killed with its children."""

    def __init__(self, command: str) -> None:
        self._command = command
        # A shell quotes an invalid line in its error message, so each line of the command is hidden too.
        self._sanitizer = OutputSanitizer([command, *map(str.strip, command.splitlines())])
        self._last: _Execution | None = None

    @property
    def is_running(self) -> bool:
        """Whether the command is running. One that cannot be killed, as on a dead NFS server, outlasts its timeout."""
        return self._last in _RUNNING

    async def run(self, reactor: Reactor, timeout_s: float) -> str:
        """Check once, and return the output. Raises OSError if the check fails."""
        execution = self._last = _Execution(reactor, self._command, self._sanitizer.needed_bytes)
        try:
            status = await within(reactor, timeout_s, execution.status)
            execution.doRead()
        except NoAnswerError as error:
            execution.doRead()
            error.args = (self._sanitizer.of(str(error), execution.output),)
            raise
        finally:
            execution.stop()
        text = self._sanitizer.of(_summary(status), execution.output)
        if status:
            raise FailedError(text)
        return text

    def wait_until_killed(self) -> None:
        """Block until the command has ended, for at most ``_KILL_S``."""
        if self._last is not None:
            self._last.ended.wait(_KILL_S)


def _summary(status: int) -> str:
    if status == _NOT_FOUND_STATUS:
        return f"exit status {status} (there is no such command, and a URL begins with http://, tcp:// or grpc://)"
    return f"killed by signal {-status}" if status < 0 else f"exit status {status}"


class _Execution(FileDescriptor):
    """A command that a thread waits for, and the pipe from which the reactor reads its output and its errors.

    On Windows, the reactor cannot wait for a pipe. So the output goes to a temporary file, which is read at the end.

    Attributes:
        status: fires with the exit status. The pipe stays open after that if a child is left in the background.
        ended: set when the command has ended and the thread has closed its end of the pipe.
    """

    def __init__(self, reactor: Reactor, command: str, max_output_bytes: int) -> None:
        super().__init__(reactor)
        self.output = b""
        self.interrupted = Event()
        self.ended = Event()
        self._command = command
        self._max_output_bytes = max_output_bytes
        if sys.platform == "win32":
            with TemporaryFile() as file:
                self._reader, self._writer = os.dup(file.fileno()), os.dup(file.fileno())
        else:
            self._reader, self._writer = os.pipe()
            os.set_blocking(self._reader, False)
        _RUNNING.add(self)
        try:
            self.status = in_thread(reactor, self._run)
        except OSError:
            _RUNNING.discard(self)
            os.close(self._reader)
            os.close(self._writer)
            raise
        if sys.platform != "win32":
            self.startReading()

    def fileno(self) -> int:
        return self._reader

    def doRead(self) -> Any:
        if sys.platform == "win32":
            os.lseek(self._reader, 0, os.SEEK_SET)
        return readFromFD(self._reader, self._take_output)

    def stop(self) -> None:
        self.interrupted.set()
        self.stopReading()
        os.close(self._reader)

    def _take_output(self, data: bytes) -> None:
        self.output = (self.output + data.replace(b"\0", b""))[: self._max_output_bytes]

    def _run(self) -> int:
        try:
            return run_command(
                self._command,
                timeout_s=LONGEST_S,  # The caller keeps the time, because it knows when this process was paused.
                interrupted=self.interrupted,
                output_to=self._writer,
            ).returncode
        finally:
            _RUNNING.discard(self)
            os.close(self._writer)
            self.ended.set()


_RUNNING: Final[set[_Execution]] = set()
if hasattr(os, "register_at_fork"):  # Windows has no fork.
    os.register_at_fork(after_in_child=_RUNNING.clear)


@atexit.register
def _kill_all() -> None:
    """Kill all running commands. Each has a session of its own, so one that hangs would outlive this process."""
    running = list(_RUNNING)
    for execution in running:
        execution.interrupted.set()
    for execution in running:
        execution.ended.wait(_KILL_S)
