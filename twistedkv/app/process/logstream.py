"""Writes the log to standard error or standard output, without waiting for a reader that hangs.

A pipe takes 64 KiB. After that an ordinary write would block, and the whole member with it. The descriptor is not made
non-blocking, because other processes share that setting.
"""

from __future__ import annotations

import os
import select
from collections import deque
from contextlib import suppress
from threading import RLock, Thread
from typing import Final

from twisted.logger import Logger

MAX_BACKLOG_BYTES: Final = 4 << 20
DRAIN_TIMEOUT_S: Final = 1.0

_LINE_BYTES: Final = 40  # memory of a line without its text

_log = Logger()


class LogStream:
    """A text file for Twisted's log observers. Any thread may write to it.

    A line is written at once if the descriptor has room, so a crash does not lose it. Otherwise it waits in a backlog,
    which a thread writes. The thread runs only while there is a backlog, so it is not lost when twistd forks.

    Attributes:
        backlog_bytes: of the lines that wait.
    """

    def __init__(self, descriptor: int) -> None:
        self.backlog_bytes = 0
        self._descriptor = descriptor
        self._lock = RLock()  # a finalizer or a signal handler may log in the middle of a write
        self._backlog: deque[bytes] = deque()
        self._thread: Thread | None = None
        self._dropped = 0  # lines since the backlog was last empty

    def write(self, text: str) -> None:
        """Write a line now or later, or drop it if the backlog is full."""
        data = text.encode("utf-8", "backslashreplace")
        with self._lock:
            if self._thread is None:
                data = self._write_what_fits(data)
            if data:
                self._add_to_backlog(data)

    def flush(self) -> None:
        """Do nothing: what can be written without waiting is written already."""

    def drain(self) -> None:
        """Wait until the backlog is written, for at most :data:`DRAIN_TIMEOUT_S`."""
        thread = self._thread
        if thread is not None:
            thread.join(DRAIN_TIMEOUT_S)

    def _write_what_fits(self, data: bytes) -> bytes:
        """Returns the rest. A pipe that is reported as writable takes ``PIPE_BUF`` bytes without blocking."""
        while data and self._wait_for_room(timeout_ms=0):
            try:
                written = os.write(self._descriptor, data[: select.PIPE_BUF])
            except BlockingIOError:
                break
            except OSError:  # the reader is gone, or the disk is full; there is no other place to report that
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
        if self._thread is None:
            self._thread = Thread(target=self._write_backlog, name="log", daemon=True)
            self._thread.start()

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
        with suppress(OSError):  # see _write_what_fits
            while rest:
                self._wait_for_room(timeout_ms=None)
                with suppress(BlockingIOError):  # another process may have made the descriptor non-blocking
                    rest = rest[os.write(self._descriptor, rest) :]
