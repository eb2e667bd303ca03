"""Writes the log to standard error or standard output, without waiting for a reader that hangs.

A pipe takes 64 KiB. After that an ordinary write would block, and the whole member with it. The descriptor is not made
non-blocking, because other processes share that setting.
"""

import os
import select
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import RLock, Thread
from typing import Final

from twisted.logger import Logger

MAX_BACKLOG_BYTES: Final = 4 << 20
DRAIN_TIMEOUT_S: Final = 1.0

_LINE_BYTES: Final = 40  # The memory that a line needs in addition to its text.

_log = Logger()


class LogStream:
    """A text file for Twisted's log observers. Any thread may write to it.

    A line is written at once if the descriptor has room, so a crash does not lose it. Otherwise it waits in a backlog,
    which a thread writes. The thread runs only while there is a backlog, so it is not lost when twistd forks.

    Args:
        lock: the lock that is held while an event is logged. A finalizer may log in any thread at any time, so with a
            second lock two threads could take them in opposite orders.

    Attributes:
        backlog_bytes: the size of the lines that wait to be written.
    """

    def __init__(self, descriptor: int, lock: RLock) -> None:
        self.backlog_bytes = 0
        self._descriptor = descriptor
        self._lock = lock
        self._backlog: deque[bytes] = deque()
        self._thread: Thread | None = None
        self._dropped = 0  # The number of lines that were dropped since the backlog was last empty.

    def write(self, text: str) -> None:
        """Write a line now or later, or drop it if the backlog is full."""
        data = text.encode("utf-8", "backslashreplace")
        with self._lock:
            if self._thread is None and not self._backlog:
                with _without_waiting(self._descriptor) as descriptor:
                    data = self._write_what_fits(descriptor, data)
            if data:
                self._add_to_backlog(data)
            if self._backlog and self._thread is None:
                self._start_thread()

    def flush(self) -> None:
        """Do nothing: what can be written without waiting is written already."""

    def drain(self) -> None:
        """Wait until the backlog is written, for at most :data:`DRAIN_TIMEOUT_S`."""
        thread = self._thread
        if thread is not None:
            thread.join(DRAIN_TIMEOUT_S)

    def _write_what_fits(self, descriptor: int, data: bytes) -> bytes:
        """Write as much as fits without blocking, and return the rest. A writable pipe takes ``PIPE_BUF`` bytes."""
        while data and self._wait_for_room(timeout_ms=0):
            try:
                written = os.write(descriptor, data[: select.PIPE_BUF])
            except BlockingIOError:
                break
            except OSError:  # The reader is gone, or the disk is full; there is no other place to report that.
                return b""
            data = data[written:]
        return data

    def _wait_for_room(self, timeout_ms: int | None) -> bool:
        poll = select.poll()
        poll.register(self._descriptor, select.POLLOUT)
        return bool(poll.poll(timeout_ms))

    def _add_to_backlog(self, data: bytes) -> None:
        # The first line may have been begun, so it is kept whatever its size.
        if self._backlog and self.backlog_bytes + _LINE_BYTES + len(data) > MAX_BACKLOG_BYTES:
            self._dropped += 1
            return
        self._backlog.append(data)
        self.backlog_bytes += _LINE_BYTES + len(data)

    def _start_thread(self) -> None:
        self._thread = Thread(target=self._write_backlog, name="log", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:  # There are too many threads; the next line tries again.
            self._thread = None

    def _write_backlog(self) -> None:
        while True:
            with self._lock:
                if not self._backlog:
                    self._thread = None
                    dropped, self._dropped = self._dropped, 0
                    break
                lines = list(self._backlog)
            self._write_all(b"".join(lines))
            with self._lock:
                for _ in lines:
                    self.backlog_bytes -= _LINE_BYTES + len(self._backlog.popleft())
        if dropped:
            _log.error("{count} lines of the log were dropped, because its reader was too slow", count=dropped)

    def _write_all(self, data: bytes) -> None:
        rest = memoryview(data)
        with suppress(OSError):  # _write_what_fits says why errors are ignored.
            while rest:
                self._wait_for_room(timeout_ms=None)
                with suppress(BlockingIOError):  # Another process may have made the descriptor non-blocking.
                    rest = rest[os.write(self._descriptor, rest) :]


@contextmanager
def _without_waiting(descriptor: int) -> Iterator[int]:
    """For a terminal, a non-blocking descriptor that no other process shares. Otherwise the same descriptor.

    A terminal is reported as writable if it has room for one byte, and a longer write then blocks. It is opened for
    each line, because a daemon must not keep it.
    """
    try:
        terminal = os.open(os.ttyname(descriptor), os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError:  # The descriptor is not a terminal, or the terminal belongs to another user.
        terminal = None
    try:
        yield descriptor if terminal is None else terminal
    finally:
        if terminal is not None:
            os.close(terminal)
