"""The file of the audit trail."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from logging import Handler, LogRecord, NullHandler, StreamHandler, makeLogRecord
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from twistedkv.api.auditsearch import find_authors
from twistedkv.privatefiles import opener
from twistedkv.server.persistence.worker import StorageWorker

_log = Logger()


class _AuditFile(WatchedFileHandler):
    """A private file. It is opened again when another program, or SIGHUP, has moved it away."""

    def _open(self) -> Any:
        return open(self.baseFilename, self.mode, encoding="utf-8", opener=opener)

    def handleError(self, record: LogRecord) -> None:
        _log.failure("cannot write to the audit log {name}", name=self.baseFilename)


class AuditLogService(Service):
    """Keeps the audit log open. The path ``-`` is standard output. ``worker`` searches the files."""

    def __init__(self, path: str, worker: StorageWorker) -> None:
        self._path = path
        self._worker = worker
        self._handler: Handler = NullHandler()

    def startService(self) -> None:
        """Open the file for appending; raises OSError if it cannot be written."""
        super().startService()
        self._handler = StreamHandler(sys.stdout) if self._path == "-" else _AuditFile(self._path)
        self._worker.start()

    def write(self, line: str) -> None:
        """Append a line."""
        self._handler.emit(makeLogRecord({"msg": line}))

    def find_authors(self, seconds: Mapping[int, int], created_s: float) -> Deferred[dict[int, str]]:
        """See :func:`twistedkv.api.auditsearch.find_authors`."""
        if self._path == "-":
            return succeed({})
        return self._worker.run(find_authors, Path(self._path), seconds, created_s)

    def stopService(self) -> Deferred[None]:
        """Close the file."""
        super().stopService()
        self._handler.close()
        return self._worker.stop()
