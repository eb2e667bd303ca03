"""Reports the result of a start to the caller: one line on standard error, and the exit status.

Without this, ``twistd`` prints a traceback and exits with status 1 if a start fails, and for a daemon the caller only
sees "an error has occurred". Here the process that the caller started waits until the daemon serves or has failed, and
then prints the daemon's message and exits with its status.
"""

import atexit
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import FrameType

from twisted.internet.error import ReactorNotRunning

from twistedkv.scheduling.reactor import Reactor

START_FAILED_STATUS = 2
HALTED_STATUS = 1  # The member had to stop itself after it had started.
DATA_LOST_STATUS = 3  # The data directory is gone, so a restart would begin without data.
REMOVED_STATUS = 0  # As in etcd, a removed member exits with 0, so that a supervisor does not restart it.

_STARTED = b"started"  # Error messages use the same pipe, and end with a newline.
_ENDED_EARLY = b"twistedkv: the process ended before the member had started; see its log\n"


class StartupReporter:
    """Reports the start and the end of one process, in the foreground or as a daemon."""

    def __init__(self) -> None:
        self._reader: int | None = None
        self._writer: int | None = None
        self._launcher = 0  # The ID of the process that waits for the daemon; 0 in the foreground.

    def daemonise(self) -> None:
        """Make the parent of twistd's next ``fork`` wait until the daemon has started or failed.

        If it fails, the parent exits with the daemon's message and status.
        """
        self._reader, self._writer = os.pipe()
        self._launcher = os.getpid()
        os.register_at_fork(after_in_parent=self._await_daemon)

    @contextmanager
    def end_on_sigint(self) -> Iterator[None]:
        """Make SIGINT end the process at once. For the part of the start before the reactor runs.

        By default, Python raises KeyboardInterrupt. A Deferred would store it, and the process would not end.
        """
        before = signal.getsignal(signal.SIGINT)
        if before is signal.default_int_handler:  # Shells start background jobs with SIGINT ignored.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, before)

    def end_on_sigterm(self, reactor: Reactor) -> None:
        """Make SIGTERM end the process with status 0. Call it once the reactor is running.

        With the reactor's own handler, twistd raises the signal again after stopping, so that a supervisor sees a
        killed process.
        """

        def stop(number: int, frame: FrameType | None) -> None:
            signal.signal(number, signal.SIG_IGN)  # Ignore further signals.
            reactor.callFromThread(stop_once, reactor)

        signal.signal(signal.SIGTERM, stop)

    def started(self) -> None:
        """Report that the member has started, so that a waiting parent process exits."""
        self._send_result(_STARTED)

    def ended(self, status: int, line: str) -> None:
        """Report why the member has ended, and make the process exit with ``status``.

        A failed start is reported just before the exit, when pid file and lock are already gone, so that the caller can
        try again at once. Every other reason is reported immediately, because closing the member may take a while.
        """
        atexit.register(_exit, status)
        if status == START_FAILED_STATUS:
            atexit.register(self._report, line)  # This runs before _exit.
        else:
            self._report(line)

    def _report(self, line: str) -> None:
        text = f"twistedkv: {line}\n".encode()
        if not self._send_result(text):
            _write_error(text)

    def _send_result(self, result: bytes) -> bool:
        """Send ``result`` to the waiting parent; returns false if there is none, or it already has one."""
        if self._writer is None or self._reader is None:
            return False
        os.write(self._writer, result)
        os.close(self._writer)
        os.close(self._reader)
        self._reader = self._writer = None
        return True

    def _await_daemon(self) -> None:
        # twistd forks twice. The first child also runs this after its own fork, but must not wait.
        if self._writer is None or self._reader is None or os.getpid() != self._launcher:
            return
        os.close(self._writer)  # Now only the daemon has the writing end, so the pipe closes if it dies.
        with open(self._reader, "rb") as pipe:
            result = pipe.read()
        self._reader = self._writer = None
        if result != _STARTED:
            _write_error(result or _ENDED_EARLY)
            os._exit(START_FAILED_STATUS)


def _exit(status: int) -> None:
    """End the process with ``status``. Exit handlers that were registered earlier do not run any more.

    twistd always exits with status 0 after the reactor stops, and ignores a SystemExit raised inside, but an atexit
    handler can change the status.
    """
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    os._exit(status)


def _write_error(text: bytes) -> None:
    # Do not use sys.stderr, because twistd has redirected it to the log.
    if sys.__stderr__ is not None:
        sys.__stderr__.write(text.decode(errors="replace"))
        sys.__stderr__.flush()


def stop_once(reactor: Reactor) -> None:
    """Stop the reactor, unless it was already stopped."""
    with suppress(ReactorNotRunning):
        reactor.stop()
