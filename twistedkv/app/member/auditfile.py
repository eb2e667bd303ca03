"""Writes the audit log on a separate thread, so that a file or pipe that hangs does not stop the member.

Lines that cannot be written, as on a full disk, wait like those behind a write that hangs, and are retried.
"""

import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, TextIO

from prometheus_client.metrics_core import Metric
from twisted.application.service import Service
from twisted.internet.defer import Deferred, TimeoutError, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.files.logs import AppendedFile, WriteError, write_all
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.metrics.primitives import single
from twistedkv.server.persistence.worker import StorageWorker

# The memory limit for lines that wait to be written. It is enough for more than 100,000 changes.
MAX_UNWRITTEN_BYTES: Final = 32 << 20
RETRY_S: Final = 0.5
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
    """Keeps the audit log open. The path ``-`` is standard output. ``worker`` writes the file."""

    def __init__(self, path: str, worker: StorageWorker, clock: IReactorTime) -> None:
        self._path = path
        self._worker = worker
        self._clock = clock
        self._output: AppendedFile | _Stream
        self._lines: list[bytes] = []  # The lines that were not passed to the worker yet.
        self._queued_bytes = 0  # The size of those lines, and of the writes that the worker has not finished.
        self._rest = b""  # What the last write has left. Only the worker's thread changes it.
        self._retry: IDelayedCall | None = None
        self._writes = 0  # The number of writes that the worker has not finished.
        self._dropped = 0  # The number of dropped lines that were not reported in the log yet.
        self._dropped_total = 0
        self._write_error = RepeatedError()

    @property
    def unwritten_bytes(self) -> int:
        """The size of the lines that were accepted, but are not in the file yet."""
        return self._queued_bytes + len(self._rest)

    @property
    def external_rotations(self) -> int:
        """See :class:`AppendedFile`."""
        return self._output.external_rotations if self.running and isinstance(self._output, AppendedFile) else 0

    def reopen(self) -> None:
        """Continue in the new file if the old one was moved, without waiting for the next line."""
        if self.running and isinstance(self._output, AppendedFile):
            self._worker.run(self._output.follow).addErrback(self._failed)

    def collect(self) -> Iterator[Metric]:
        """The metrics of the lines that are not in the file."""
        text = "Size of the lines that wait to be written to the audit log."
        yield single("twistedkv_audit_unwritten_bytes", "gauge", text, self.unwritten_bytes)
        text = "Lines that the audit log lacks, because too many were waiting."
        yield single("twistedkv_audit_dropped_lines_total", "counter", text, self._dropped_total)

    def startService(self) -> None:
        """Open the file for appending; raises OSError if it cannot be written."""
        self._output = _Stream(sys.stdout) if self._path == _STANDARD_OUTPUT else AppendedFile(self._path)
        super().startService()
        self._worker.start()
        if isinstance(self._output, AppendedFile) and self._output.ends_within_line():
            self.write(b"")

    def write(self, line: bytes) -> bool:
        """Append a line soon. Returns False if it is dropped, because too many lines wait."""
        line_bytes = _LINE_BYTES + len(line)
        if self.unwritten_bytes + line_bytes > MAX_UNWRITTEN_BYTES:
            if not self._dropped:
                _log.error("the audit log {name} fails or is too slow; lines are being dropped", name=self._path)
            self._dropped += 1
            self._dropped_total += 1
            return False
        self._lines.append(line)
        self._queued_bytes += line_bytes
        if not self._writes and self._retry is None:  # Otherwise lines are collected for the next write.
            self._write_lines()
        return True

    def stopService(self) -> Deferred[None]:
        """Write the remaining lines and close the file, but wait for at most :data:`STOP_TIMEOUT_S`."""
        if not self.running:
            return succeed(None)
        super().stopService()
        self._write_lines()
        self._worker.run(self._close).addErrback(self._failed)
        return self._worker.stop().addTimeout(STOP_TIMEOUT_S, self._clock).addErrback(self._not_stopped)

    def _write_lines(self) -> None:
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        self._retry = None
        if not self._lines and not self._rest:
            return
        lines, self._lines = self._lines, []
        size_bytes = _LINE_BYTES * len(lines) + sum(map(len, lines))
        self._writes += 1
        writing = self._worker.run(self._append, b"\n".join([*lines, b""]))
        writing.addCallbacks(lambda _: self._write_error.clear(), self._failed)
        writing.addCallback(self._written, size_bytes)

    def _written(self, _: None, size_bytes: int) -> None:
        self._writes -= 1
        self._queued_bytes -= size_bytes
        if self._writes or not self.running:
            return
        if self._rest:
            self._retry = self._clock.callLater(RETRY_S, self._write_lines)
            return
        self._write_lines()
        if self._dropped and self.unwritten_bytes < MAX_UNWRITTEN_BYTES // 2:
            _log.warn(
                "the audit log {name} is written again; it lacks {count} lines", name=self._path, count=self._dropped
            )
            self._dropped = 0

    def _failed(self, failure: Failure) -> None:
        if failure.value is not None and self._write_error.is_new(failure.value):
            _log.error(
                "cannot write to the audit log {name}, will retry: {error}", name=self._path, error=failure.value
            )

    def _not_stopped(self, failure: Failure) -> None:
        failure.trap(TimeoutError)
        _log.error("the audit log {name} hangs; its last lines are lost", name=self._path)

    # --- on the worker's thread --------------------------------------------------------------------------

    def _append(self, data: bytes) -> None:
        self._rest += data
        try:
            self._output.write(self._rest)
        except WriteError as error:
            self._rest = self._rest[error.written_bytes :]
            raise
        self._rest = b""

    def _close(self) -> None:
        if count := self._rest.count(b"\n"):
            _log.error("the audit log {name} lacks its last {count} lines", name=self._path, count=count)
        self._output.close()
