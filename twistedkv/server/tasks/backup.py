"""Automatic backups (``--backup-dir``).

Time is divided into intervals, such as the hours of a day, and each directory gets one backup in each interval. All
members may have the same options. They take turns, the leader last, and a member writes a backup only if the directory
has none for the current interval. So members that share a directory write one backup together, whichever of them is
down or cannot reach it, and members with directories of their own write one each. Only backups of the cluster's own
series count; see :mod:`twistedkv.server.backup.archive`. A bucket is treated like a directory.

The state is first copied to a temporary file in the data directory, like a snapshot for a client. Another thread then
copies that to the backup directory. So a slow or hanging file system there neither delays the member nor keeps it from
deleting old revisions.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import KVError
from twistedkv.server.backup.archive import Archive, Backup
from twistedkv.server.backup.place import PART_BYTES, BackupError, Directory, explained
from twistedkv.server.backup.spans import spans_of
from twistedkv.server.etcdfiles.writer import StateCopy, copy_state
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import single
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.server.tasks.clusterversion import propose_level
from twistedkv.storage.backend import BackendError
from twistedkv.waiting.periodic import PeriodicTask

CHECKS_PER_INTERVAL: Final = 20
MAX_CHECK_S: Final = 60.0  # between two checks of the directory
RETRIES_PER_INTERVAL: Final = 10
MAX_RETRY_S: Final = 600.0
HANGS_S: Final = 600.0  # a backup that takes longer is logged
PAUSE_S: Final = 0.02  # between two steps of copying, which take about 10 ms each

_OTHER_SERIES: Final = (
    "{directory} has {count} backups with this cluster ID from another cluster, from before a restore or from an "
    "earlier release; this cluster deletes only its own, whose names have -{series}.db"
)

_log = Logger()


class AutoBackup(PeriodicTask, Collector):
    """Writes the backups of a member, and reports them as metrics.

    Args:
        worker: a thread for the backup directory only. It may hang.
    """

    def __init__(self, member: Member, worker: StorageWorker) -> None:
        config, cluster, requests = member.config, member.cluster, member.requests
        self._every_s = config.backup_every_s
        super().__init__(member.reactor, min(self._every_s / CHECKS_PER_INTERVAL, MAX_CHECK_S))
        self._config, self._cluster, self._state, self._node = config, cluster, member.state, member.wal.node
        self._proposer, self._reads, self._quota = requests.proposer, requests.reads, requests.quota
        self._clock, self._wall_s = member.reactor, member.host.wall_s
        self._worker, self._random = worker, member.host.random
        self._archive = Archive(config.backup_dir, member.state.database.keyring, config.own_certificates_directory)
        self._place = self._archive.place
        self._doubts = 0  # calls of check_changes() that are not settled yet
        self._wanted_key = self._written_key = ""  # IDs of encryption keys: see key_changed(), and of the last backup
        self._running_backup: Deferred[None] = succeed(None)  # the current or last call of _back_up_if_due()
        self._has_listed = False  # whether the directory could be read since the start
        self._started_s = self._began_s = 0.0  # the start of the member, and of the current backup
        self._retry_s = 0.0  # no earlier attempt after a failure
        self._logged: set[str] = set()  # failures since there was a backup for the current interval
        self._newest: Backup | None = None  # in the directory, whoever wrote it
        self._newest_bytes = 0
        self._took_s = 0.0  # for the last backup that this member wrote
        self._failures = 0

    def startService(self) -> None:
        """Start the task, and write a backup now if it is due."""
        self._worker.start()
        self._started_s = self._clock.seconds()
        super().startService()
        self.check()

    def stopService(self) -> None:
        """Stop the task, and abandon a backup in progress. Does not wait for the thread, which may hang."""
        super().stopService()
        self._running_backup.cancel()
        self._worker.stop()

    def check(self) -> None:
        now_s = self._clock.seconds()
        if not self._running_backup.called:
            if now_s - self._began_s > HANGS_S:
                self._log_once(
                    f"the automatic backup to {self._place} has not finished after {HANGS_S / 60:.0f} min; if "
                    "its file does not grow, check that the file system responds"
                )
        elif now_s >= self._retry_s:
            self._began_s = now_s
            self._running_backup = Deferred.fromCoroutine(self._back_up_if_due()).addErrback(self._unexpected)

    def check_changes(self) -> None:
        """Write a backup out of turn if the newest changes in the directory have no snapshot to start from."""
        self._doubts += 1
        self._retry_s = 0.0  # the directory works again
        if self.running:
            self.check()

    def key_changed(self, key: str) -> None:
        """Write a backup out of turn, so that the newest moment can be restored with this key alone.

        Each member does so, because another one may have shipped changes with a former key until now.
        """
        self._wanted_key = key
        if self.running:
            self.check()

    def collect(self) -> Iterator[Metric]:
        """The metrics; the time is that of the newest backup in the directory, whichever member wrote it."""
        for name, text, value in (
            ("interval_seconds", "Interval between automatic backups.", self._every_s),
            (
                "last_success_timestamp_seconds",
                "Time of the newest automatic backup, in seconds since 1970; 0 if there is none.",
                self._newest.taken_s if self._newest else 0,
            ),
            ("last_size_bytes", "Size of the newest automatic backup.", self._newest_bytes),
            ("last_duration_seconds", "Duration of the last automatic backup by this member.", self._took_s),
        ):
            yield single(f"twistedkv_backup_{name}", "gauge", text, value)
        yield single("twistedkv_backup_failures_total", "counter", "Failed automatic backups.", self._failures)

    async def _back_up_if_due(self) -> None:
        try:
            series = await self._series()
            now_s = self._wall_s()
            self._newest, self._newest_bytes = await self._worker.run(self._find_newest, now_s, series)
            is_due = self._newest is None or self._newest.taken_s // self._every_s < now_s // self._every_s
            if self._newest is not None and not is_due:
                is_due = not await self._worker.run(self._has_base, self._newest)
            doubts = self._doubts
            lacks_key = self._wanted_key not in ("", self._written_key)
            if lacks_key or (is_due and self._has_turn()) or (doubts and await self._worker.run(self._has_gap, series)):
                await self._back_up(series)
            elif not is_due:
                self._logged.clear()
            self._doubts -= doubts
        except (BackupError, BackendError) as error:
            self._failed(str(error))
        except KVError as error:
            self._failed(f"the members do not confirm that this one is up to date: {error.text}")

    async def _series(self) -> str:
        """The series of the cluster. A leader that runs etcd or an earlier release sets none, so any member may."""
        applier = self._state.applier
        if not applier.series:
            await self._reads.until_readable()  # it may be in an entry that is not applied yet
        if not applier.series:
            await propose_level(applier, self._proposer, random=self._random)
        return applier.series

    def _has_turn(self) -> bool:
        """Whether the members before this one have had enough time in the current interval."""
        me, leader = self._cluster.member_id, self._node.leader
        members = self._cluster.membership.members
        before = sum((each == leader, each) < (me == leader, me) for each in members)
        elapsed_s = min(self._wall_s() % self._every_s, self._clock.seconds() - self._started_s)
        return elapsed_s >= self._every_s * before / (2 * len(members))

    async def _back_up(self, series: str) -> None:
        data_dir, applier = self._config.data_dir, self._state.applier
        began_s = self._clock.seconds()
        _, pieces = await self._worker.run(self._archive.changes, series, applier.applied_index + 1)
        await self._reads.until_readable()  # a follower may be behind
        if pieces and pieces[-1].last > applier.applied_index:
            return  # the cluster has gone back in time, and the shipper is about to begin a new series
        if self._newest is not None:
            # Its writer may have been killed before it pruned, and the directory may be too full for another one.
            with suppress(BackupError):  # reported below if it lasts
                await self._worker.run(self._prune, self._newest)
        await self._worker.run(self._check_space, data_dir, self._quota.size.total)
        taken_s = self._wall_s()
        with explained(data_dir):
            copy = await copy_state(self._state, data_dir, lambda: bool(self.running), pause_s=PAUSE_S)
        if copy is None:
            return
        key = self._archive.keyring.current if self._archive.keyring else ""
        try:
            backup, size = await self._worker.run(self._write, copy, taken_s, self._wall_s())
        finally:
            copy.discard(self._state.database)
        self._newest, self._newest_bytes, self._written_key = backup, size, key
        self._took_s = self._clock.seconds() - began_s
        _log.info(
            "wrote a backup of revision {revision} to {path}, {size} bytes",
            revision=copy.revision,
            path=f"{self._place}/{backup.name}",
            size=self._newest_bytes,
        )
        try:
            await self._worker.run(self._prune, backup)
        except BackupError as error:
            self._failures += 1
            self._log_once(f"the automatic backup was written, but cleaning up after it failed: {error}")

    # --- on the thread for the directory --------------------------------------------------------------

    def _find_newest(self, now_s: float, series: str) -> tuple[Backup | None, int]:
        """Return the newest backup of the series, and its size."""
        backups = [each for each in self._archive.backups() if each.cluster == f"{self._cluster.cluster_id:x}"]
        own = [each for each in backups if each.series == series]
        if not self._has_listed:
            with suppress(BackupError):  # no reason to write no backups; pruning reports it when it is a day old
                self._archive.delete_incomplete(f"{self._cluster.member_id:x}", series)
            self._has_listed = True
            if others := len(backups) - len(own):
                _log.info(_OTHER_SERIES, directory=str(self._place), count=others, series=series)
        for each in reversed(own):
            # Those from later intervals were written while a clock was wrong.
            is_past = each.taken_s // self._every_s <= now_s // self._every_s
            if is_past and (size := self._place.size(each.name)) is not None:  # or another member has just replaced it
                return each, size
        return None, 0

    def _has_base(self, backup: Backup) -> bool:
        """Whether changes can continue it. A member of an earlier release writes no base, and may always be first."""
        return any(each.snapshot == backup.name for each in self._archive.bases(backup.series))

    def _has_gap(self, series: str) -> bool:
        return any(not span.snapshots or not span.start.last for span in spans_of(self._archive, series)[-1:])

    def _check_space(self, data_dir: Path, size: int) -> None:
        """Fail before the temporary copy could fill the disk that the member needs for its log.

        Args:
            size: of the database. The same number of bytes must stay free after the copy.
        """
        is_same_disk = False
        if isinstance(self._place, Directory):
            with explained(path := self._place.path):
                if shutil.disk_usage(path).free < size:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                is_same_disk = path.stat().st_dev == data_dir.stat().st_dev
        with explained(data_dir):
            if shutil.disk_usage(data_dir).free < size * (3 if is_same_disk else 2):
                raise OSError(errno.ENOSPC, "not enough space for a temporary copy of the database")

    def _write(self, copy: StateCopy, taken_s: float, done_s: float) -> tuple[Backup, int]:
        """Copy the state to the directory. Returns the backup and its size."""

        def parts() -> Iterator[bytes]:
            digest = hashlib.sha256()
            with explained(self._config.data_dir):
                while part := copy.read(PART_BYTES):
                    digest.update(part)
                    yield part
            yield digest.digest()

        ids = f"{self._cluster.member_id:x}", f"{self._cluster.cluster_id:x}", copy.series
        backup = self._archive.add(Backup(taken_s, copy.revision, "", *ids), parts(), copy.meta.index, done_s)
        return backup, self._place.size(backup.name) or 0

    def _prune(self, newest: Backup) -> None:
        self._archive.prune(newest, self._config.backup_keep)

    # --- failures ---------------------------------------------------------------------------------------

    def _failed(self, reason: str) -> None:
        self._failures += 1
        self._retry_s = self._clock.seconds() + min(self._every_s / RETRIES_PER_INTERVAL, MAX_RETRY_S)
        self._log_once(f"the automatic backup failed: {reason}")

    def _log_once(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            _log.error("{text}", text=text)

    def _unexpected(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._failures += 1
            _log.failure("unexpected error in an automatic backup", failure)
