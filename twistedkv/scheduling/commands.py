"""Runs a command that may hang, and records which child processes are waited for."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Event
from time import monotonic
from typing import Any, Final

_CHECK_S: Final = 0.1  # An interruption is noticed after this time at the latest.


class AwaitedChildren:
    """The child processes whose exit status some caller waits for. Code that reaps orphans must use :meth:`reap`.

    Any thread may use this object. It has no lock, because a start can block for long, and each step is atomic.
    """

    def __init__(self) -> None:
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._starts: set[object] = set()

    def start(self, arguments: str | Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a child with the options of ``Popen``. Call :meth:`forget` after waiting for it."""
        start = object()
        self._starts.add(start)
        try:
            process = subprocess.Popen(arguments, **options)
            self._children[process.pid] = process
        finally:
            self._starts.remove(start)
        return process

    def forget(self, process: subprocess.Popen[bytes]) -> None:
        """Note that the child's status has been taken."""
        if self._children.get(process.pid) is process:  # A different entry means that the process ID has been reused.
            self._children.pop(process.pid, None)

    def includes(self, pid: int) -> bool:
        """Whether this is a child that is waited for."""
        return pid in self._children

    def reap(self, pid: int) -> bool:
        """Reap a child that has ended, and keep its status for its owner. Returns False if that has to be repeated."""
        if self._starts:  # A child can end before its ID is known.
            return False
        process = self._children.get(pid)
        if process is None:
            with suppress(ChildProcessError):  # The child's owner may have just taken the status.
                os.waitpid(pid, os.WNOHANG)
        elif process.poll() is None:  # The child's owner is taking the status.
            return False
        else:
            self.forget(process)
        return True


AWAITED: Final = AwaitedChildren()  # There is one instance, because children belong to the whole process.


def run_command(
    arguments: str | Sequence[str],
    *,
    timeout_s: float,
    interrupted: Event | None = None,
    keeps_output: bool = False,
    output_to: int = subprocess.DEVNULL,
) -> subprocess.CompletedProcess[bytes]:
    """Run a command without input and without a terminal, and block until it has ended.

    Args:
        arguments: a string is run by the system's shell.
        interrupted: another thread may set it to end the command.
        keeps_output: return the command's standard output. That also waits for the programs that it has passed the
            output to.
        output_to: a descriptor for the command's standard error, and for its standard output unless that is kept.

    Raises:
        subprocess.TimeoutExpired: the time was over or ``interrupted`` was set. The command and the programs that it
            has started were killed.
        OSError: the command cannot be started.
    """
    end_s = monotonic() + timeout_s
    with _awaited(
        arguments,
        shell=isinstance(arguments, str),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE if keeps_output else output_to,
        stderr=output_to,
        start_new_session=True,
    ) as process:
        while monotonic() < end_s and not (interrupted is not None and interrupted.is_set()):
            with suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=min(_CHECK_S, end_s - monotonic()))
                return subprocess.CompletedProcess(arguments, process.returncode, output or b"")
        _kill_with_children(process)
    # The error leaves out the arguments, which may be secret.
    raise subprocess.TimeoutExpired("the command", timeout_s)


def _kill_with_children(process: subprocess.Popen[bytes]) -> None:
    if sys.platform == "win32":
        with suppress(OSError):
            subprocess.run(["taskkill", "/F", "/T", "/PID", str(process.pid)], capture_output=True, check=False)
        process.kill()  # taskkill may have failed.
    else:
        with suppress(ProcessLookupError, PermissionError):  # macOS raises PermissionError for a group of zombies.
            os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def _awaited(arguments: str | Sequence[str], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    process = AWAITED.start(arguments, **options)
    try:
        with process:
            yield process
    finally:
        AWAITED.forget(process)
