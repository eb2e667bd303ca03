"""Verifies a member's backups by a test restore on request, one at a time, and keeps the last result."""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Event
from typing import Final, NamedTuple

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, TimeoutError, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.errors import StoppedError
from twistedkv.pb.diagnosis_pb2 import BackupVerification, RehearseResponse
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import Applier

LIMIT_S: Final = 3600.0  # The time limit for one verification.
HANGS_S: Final = LIMIT_S + 60  # A process that waits for a lost file system cannot even be killed.
# For this long, the result of a slow verification is given to callers that would not wait for a new one.
RECENT_S: Final = 3600.0
MIN_FREE_DISK_BYTES: Final = 256 << 20  # A verification leaves this much disk space to the member's WAL and database.
MIN_FREE_MEMORY_BYTES: Final = 64 << 20  # A verification leaves this much memory to the member.
DIRECTORY_NAME: Final = "twistedkv.rehearsal"  # This directory is in the data directory.

_log = Logger()


class VerifyJob(NamedTuple):
    """The description of a test restore, for :mod:`twistedkv.app.restore.verifyworker`."""

    place: str
    series: str
    key_file: str
    key_command: str
    directory: str  # The directory for temporary files. The worker creates and deletes it.
    database_bytes: int
    member_pid: int


def not_tested(reason: str) -> BackupVerification:
    """The result of a verification that says nothing about the backups."""
    return BackupVerification(outcome=BackupVerification.NOT_TESTED, reason=reason)


@dataclass(kw_only=True, eq=False)
class BackupVerifier(Service):
    """Runs the test restores of a member with ``--backup-dir``.

    Args:
        worker: a thread for this service only, which the service starts and stops. It may hang.
        run_verify_worker: see :func:`twistedkv.app.restore.verifyworker.run_verify_worker`.
    """

    config: Config
    applier: Applier
    quota: DatabaseQuota
    clock: IReactorTime
    worker: StorageWorker
    run_verify_worker: Callable[[VerifyJob, Event], BackupVerification]

    def __post_init__(self) -> None:
        self._directory = self.config.data_dir.absolute() / DIRECTORY_NAME
        self._stopping = Event()
        self._callers = DeferredGroup[None]()
        self._current: Deferred[None] = succeed(None)
        self._is_verifying = False
        self._last: BackupVerification | None = None
        self._ended_s = 0.0  # When the last verification ended.

    def startService(self) -> None:
        """Start the thread, and delete the files of a verification that a power cut has ended."""
        super().startService()
        self.worker.start()
        self.worker.run(shutil.rmtree, self._directory, ignore_errors=True)

    def stopService(self) -> None:
        """Abandon a verification in progress. Does not wait for the thread, which may hang."""
        super().stopService()
        self._stopping.set()
        self._current.cancel()
        self.worker.stop()

    async def result(self, wait_s: float) -> RehearseResponse:
        """Begin a verification or join the current one, and wait; see ``RehearseRequest`` in ``diagnosis.proto``.

        Raises:
            StoppedError: the member stops.
        """
        before = self._last
        if self.running and not self._has_result_for(wait_s):
            ended = self._callers.add()
            if wait_s:
                ended.addTimeout(wait_s, self.clock)
            if not self._is_verifying:
                self._current = Deferred.fromCoroutine(self._verify())
            with suppress(TimeoutError):
                await ended
        if not self.running:
            raise StoppedError
        is_remembered = before is not None and self._last is before
        return RehearseResponse(
            place=self.config.backup_dir,
            last=self._last,
            age_seconds=self.clock.seconds() - self._ended_s if is_remembered else 0,
            is_running=self._is_verifying,
        )

    def _has_result_for(self, wait_s: float) -> bool:
        """Whether the last verification is recent, and a new one would take longer than the caller waits."""
        if self._last is None or not wait_s:
            return False
        return self._last.took_seconds > wait_s and self.clock.seconds() - self._ended_s < RECENT_S

    async def _verify(self) -> None:
        self._is_verifying = True
        began_s = self.clock.seconds()
        try:
            result = await self._try()
        except CancelledError:
            pass  # The member stops.
        else:
            self._ended_s = self.clock.seconds()
            result.took_seconds = self._ended_s - began_s
            self._last = result
            _log_result(result)
        self._is_verifying = False
        self._callers.fire(None)

    async def _try(self) -> BackupVerification:
        config = self.config
        if not self.applier.series:  # Without a series, the backups of another cluster could be restored.
            return not_tested("the cluster has not begun its backups yet")
        job = VerifyJob(
            place=config.backup_dir,
            series=self.applier.series,
            key_file=config.encryption_key_file,
            key_command=config.encryption_key_command,
            directory=str(self._directory),
            database_bytes=self.quota.size.in_use,
            member_pid=os.getpid(),
        )
        try:
            return await self.worker.run(self.run_verify_worker, job, self._stopping).addTimeout(HANGS_S, self.clock)
        except TimeoutError:
            return not_tested(f"it hangs; check that {config.backup_dir} responds")
        except CancelledError:
            raise
        except Exception as error:  # If the error were not caught, the callers would wait for ever.
            _log.failure("cannot rehearse a restore")
            return not_tested(f"{type(error).__name__}: {error}")


def _log_result(result: BackupVerification) -> None:
    if result.outcome == BackupVerification.RESTORED:
        _log.info("rehearsed a restore: the backups reach revision {revision}", revision=result.revision)
    elif result.outcome == BackupVerification.FAILED:
        _log.error("rehearsed a restore: the backups cannot be restored: {reason}", reason=result.reason)
    else:
        _log.warn("could not rehearse a restore: {reason}", reason=result.reason)
