"""Writes the audit log on a separate thread, so that a file or pipe that hangs does not stop the member."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, TextIO

from twisted.application.service import Service
from twisted.internet.defer import Deferred, TimeoutError, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.api.auditsearch import find_authors
from twistedkv.errors import TooManyRequestsError
from twistedkv.files.logs import AppendedFile, write_all
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.persistence.worker import StorageWorker

# The memory limit for lines that wait to be written. It is enough for more than 100,000 changes.
MAX_UNWRITTEN_BYTES: Final = 32 << 20
MAX_SEARCHES: Final = 64  # The maximum number of searches that wait for the thread.
STOP_TIMEOUT_S: Final = 5.0  # How long a stop waits for the last lines to be written.

_STANDARD_OUTPUT: Final = "-"
_LINE_BYTES: Final = 40  # The memory that a line needs in addition to its text.

_log = Logger()


class _Stream:
    """Standard output, or what the program has put in its place. All methods block."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._descriptor = -1
        with suppress(OSError):
            self._descriptor = stream.fileno()

    def write(self, data: bytes) -> None:
        if self._descriptor < 0:
            self._stream.write(data.decode())
            self._stream.flush()
        else:  # A thread that hung in the stream itself would hold the stream's lock, which the process needs to exit.
            write_all(self._descriptor, data)

    def close(self) -> None:
        """Leave the stream open for the rest of the program."""


class AuditLogService(Service):
    """Keeps the audit log open. The path ``-`` is standard output. ``worker`` writes and searches the files.

    Attributes:
        unwritten_bytes: the size of the lines that were accepted, but are not in the file yet.
    """

    def __init__(self, path: str, worker: StorageWorker, clock: IReactorTime) -> None:
        self.unwritten_bytes = 0
        self._path = path
        self._worker = worker
        self._clock = clock
        self._output: AppendedFile | _Stream
        self._lines: list[bytes] = []  # The lines that were not passed to the worker yet.
        self._writes = 0  # The number of writes that the worker has not finished.
        self._searches = 0  # The number of searches that the worker has not finished.
        self._dropped = 0  # The number of dropped lines that were not reported in the log yet.
        self._write_error = RepeatedError()

    def startService(self) -> None:
        """Open the file for appending; raises OSError if it cannot be written."""
        self._output = _Stream(sys.stdout) if self._path == _STANDARD_OUTPUT else AppendedFile(self._path)
        super().startService()
        self._worker.start()

    def write(self, line: bytes) -> bool:
        """Append a line soon. Returns False if it is dropped, because too many lines wait."""
        line_bytes = _LINE_BYTES + len(line)
        if self.unwritten_bytes + line_bytes > MAX_UNWRITTEN_BYTES:
            if not self._dropped:
                _log.error("the audit log {name} hangs or is too slow; lines are being dropped", name=self._path)
            self._dropped += 1
            return False
        self._lines.append(line)
        self.unwritten_bytes += line_bytes
        if not self._writes:  # During a write, lines are collected for the next write.
            self._write_lines()
        return True

    def find_authors(self, seconds: Mapping[int, int], created_s: float) -> Deferred[dict[int, str]]:
        """See :func:`twistedkv.api.auditsearch.find_authors`. Fails with a KVError if too many searches wait."""
        if self._path == _STANDARD_OUTPUT:
            return succeed({})
        if self._searches >= MAX_SEARCHES:
            return fail(TooManyRequestsError())
        self._write_lines()  # The search must see the pending lines.
        self._searches += 1
        # The caller gets a Deferred of its own, because a cancelled search still has its place in the worker's queue.
        found: Deferred[dict[int, str]] = Deferred()
        searching = self._worker.run(find_authors, Path(self._path), seconds, created_s)
        searching.addBoth(self._searched, found)
        return found

    def stopService(self) -> Deferred[None]:
        """Write the remaining lines and close the file, but wait for at most :data:`STOP_TIMEOUT_S`."""
        if not self.running:
            return succeed(None)
        super().stopService()
        self._write_lines()
        self._worker.run(self._output.close).addErrback(self._failed)
        return self._worker.stop().addTimeout(STOP_TIMEOUT_S, self._clock).addErrback(self._not_stopped)

    def _write_lines(self) -> None:
        if not self._lines:
            return
        lines, self._lines = self._lines, []
        size_bytes = _LINE_BYTES * len(lines) + sum(map(len, lines))
        self._writes += 1
        writing = self._worker.run(self._output.write, b"\n".join([*lines, b""]))
        writing.addCallbacks(lambda _: self._write_error.clear(), self._failed)
        writing.addCallback(self._written, size_bytes)

    def _written(self, _: None, size_bytes: int) -> None:
        self._writes -= 1
        self.unwritten_bytes -= size_bytes
        if not self._writes:
            self._write_lines()
        if self._dropped and self.unwritten_bytes < MAX_UNWRITTEN_BYTES // 2:
            _log.warn(
                "the audit log {name} is written again; it lacks {count} lines", name=self._path, count=self._dropped
            )
            self._dropped = 0

    def _searched(self, result: dict[int, str] | Failure, found: Deferred[dict[int, str]]) -> None:
        self._searches -= 1
        found.callback(result)

    def _failed(self, failure: Failure) -> None:
        if failure.value is not None and self._write_error.is_new(failure.value):
            _log.error("cannot write to the audit log {name}: {error}", name=self._path, error=failure.value)

    def _not_stopped(self, failure: Failure) -> None:
        failure.trap(TimeoutError)
        _log.error("the audit log {name} hangs; its last lines are lost", name=self._path)
