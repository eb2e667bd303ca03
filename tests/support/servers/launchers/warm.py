"""Starts members and commands from a process that has already imported them.

Most of the CPU time of a start is spent on imports, and the tests start hundreds of processes. For each
process that runs tests, a fork server (:mod:`multiprocessing`) imports everything once, and is forked for every start.
The new process has its own arguments, environment, directory and standard streams. Tests of the start itself, and all
measurements, start normal processes.
"""

import atexit
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from multiprocessing.connection import wait
from multiprocessing.reduction import DupFd
from pathlib import Path
from threading import Lock
from types import ModuleType
from typing import Any, Final

_CONTEXT: Final = multiprocessing.get_context("forkserver")
# Each start of a process replaces ``__main__``, and reads which earlier ones have ended. That can be read only once.
_LOCK: Final = Lock()


class WarmProcess:
    """A forked process with those methods of :class:`subprocess.Popen` that the tests use.

    Args:
        program: what it runs, a function of a module.
        arguments: ``sys.argv`` of the new process.
        streams: file descriptors for standard input, output, and error output.
    """

    def __init__(
        self,
        program: Callable[[], object],
        arguments: Sequence[str],
        environment: Mapping[str, str],
        directory: Path,
        streams: Sequence[int],
    ) -> None:
        _CONTEXT.set_forkserver_preload(["tests.support.servers.launchers.preload"])
        given = (program, list(arguments), dict(environment), os.fspath(directory), _Descriptors(streams))
        self._process = _CONTEXT.Process(target=_run, args=given, daemon=True)
        with _LOCK:
            main = sys.modules["__main__"]
            sys.modules["__main__"] = ModuleType("__main__")  # it would import ours again
            try:
                self._process.start()
            finally:
                sys.modules["__main__"] = main
        assert self._process.pid is not None
        self.pid: int = self._process.pid

    @property
    def returncode(self) -> int | None:
        """The exit status, or the negative number of the signal that ended it; None while it is running."""
        with _LOCK:
            return self._process.exitcode

    def poll(self) -> int | None:
        """Return :attr:`returncode`."""
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait until it ends, and return its exit status.

        Raises:
            subprocess.TimeoutExpired: it still runs.
        """
        wait([self._process.sentinel], timeout)
        status = self.returncode
        if status is None:
            raise subprocess.TimeoutExpired(self._process.name, timeout or 0.0)
        return status

    def send_signal(self, sig: int, /) -> None:
        """Send a signal, unless the process has ended."""
        if self.returncode is None:
            os.kill(self.pid, sig)

    def kill(self) -> None:
        """Kill it with SIGKILL."""
        self.send_signal(signal.SIGKILL)


class _Descriptors:
    """File descriptors that are duplicated into the new process."""

    def __init__(self, numbers: Sequence[int]) -> None:
        self.numbers = list(numbers)

    def __getstate__(self) -> list[Any]:
        return [DupFd(number) for number in self.numbers]

    def __setstate__(self, duplicates: list[Any]) -> None:
        self.numbers = [duplicate.detach() for duplicate in duplicates]


def _run(
    program: Callable[[], object], arguments: list[str], environment: dict[str, str], directory: str, streams: Any
) -> None:
    """Run ``program`` in the new process."""
    for number, stream in enumerate(streams.numbers):
        os.dup2(stream, number)
        os.close(stream)
    sys.stdin = open(0, closefd=False)  # noqa: SIM115 - until the process ends
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.path[:0] = environment.get("PYTHONPATH", "").split(os.pathsep)
    sys.argv[:] = arguments
    try:
        program()
    finally:
        atexit._run_exitfuncs()  # multiprocessing leaves them out, and a member sets its exit status in one
