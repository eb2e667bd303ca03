"""Detects that a database that also stores the WAL has lost writes, through a restore or a failover.

The database itself cannot show that, so the member records its applied index in the data directory.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.files.private import replace_file
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.persistence.worker import StorageWorker

INTERVAL_S: Final = 10.0
# The timeout of the last write. If that write fails, the file has the index of up to one interval ago.
STOP_S: Final = 2.0
_NAME: Final = f"{DATABASE_NAME}.index"

_log = Logger()


class LastIndex(PeriodicTask):
    """Keeps the member's applied index in a file of its data directory."""

    expected_errors = (OSError,)

    def __init__(self, data_dir: Path, applied: Callable[[], int], worker: StorageWorker, clock: IReactorTime) -> None:
        super().__init__(clock, INTERVAL_S)
        self._path = data_dir / _NAME
        self._applied = applied
        self._worker = worker
        self._saved = 0

    def warn_if_older(self, last_index: int) -> None:
        """Warn if the WAL ends before the recorded index. This is no error, because a restore may be intended."""
        try:
            before = int(self._path.read_bytes())
        except OSError, ValueError:
            return
        if last_index < before:
            _log.warn(
                "the database is older than at the last run: its log ends at index {last}, and this member had reached "
                "{before}. Unless you have restored it, writes are lost: stop the member, and check --storage",
                last=last_index,
                before=before,
            )

    async def check(self) -> None:
        """Save the index if it has changed."""
        index = self._applied()
        if index != self._saved:
            await self._worker.run(replace_file, self._path, b"%d\n" % index)
            self._saved = index

    def report(self, error: BaseException) -> None:
        _log.debug("cannot write {path}: {error}", path=str(self._path), error=error)

    def stopService(self) -> Deferred[None]:
        """Stop, and save the index a last time, unless the thread hangs."""
        return self.stop_with_last_check(STOP_S)
