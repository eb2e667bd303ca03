"""Automatic backups (``--backup-dir``).

:mod:`.schedule` decides when a member writes one. Only backups of the cluster's own series count; see
:mod:`twistedkv.server.backup.names`. A bucket is treated like a directory.

The state is first copied to a temporary file in the data directory, like a snapshot for a client. Another thread then
copies that to the backup directory. So a slow or hanging file system there neither delays the member nor keeps it from
deleting old revisions. The backup is skipped if the temporary file would leave too little space for the log.

Each backup is read back to verify it. A failure to delete an old backup counts as a failed backup, although the new one
is good. A member's metrics describe the newest backup in its directory, whichever member wrote it.
"""

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.config.types import RetentionPolicy
from twistedkv.errors import KVError
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup, BaseSnapshot, PendingSnapshot, SeriesLink
from twistedkv.server.backup.schedule import BackupSchedule
from twistedkv.server.backup.segments import write_link
from twistedkv.server.backup.store import PART_BYTES, BackupError, DirectoryStore, explained
from twistedkv.server.backup.windows import recovery_windows
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.etcdfiles.writer import StateCopy, copy_state
from twistedkv.server.metrics.primitives import single
from twistedkv.server.parts import ClusterParts
from twistedkv.server.persistence.database import MemberState
from twistedkv.server.persistence.quota import DatabaseQuota
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import META_PARENT
from twistedkv.storage.backend import BackendError, Bucket
from twistedkv.storage.volumes import require_space

CHECKS_PER_INTERVAL: Final = 20
MAX_CHECK_S: Final = 60.0  # The longest time between two checks of the directory.
RETRIES_PER_INTERVAL: Final = 10
MAX_RETRY_S: Final = 600.0
HANGS_S: Final = 600.0  # A backup that takes longer than this is logged as hanging.
PAUSE_S: Final = 0.02  # The pause between two steps of copying, which take about 10 ms each.

_OTHER_SERIES: Final = (
    "{directory} has {count} backups with this cluster ID from another cluster, from before a restore or from an "
    "earlier release; this cluster deletes only its own, whose names have -{series}.db"
)

_log = Logger()


class _Stored(NamedTuple):
    backup: Backup
    size_bytes: int


class _Listing(NamedTuple):
    """The objects of the cluster's series in the backup store."""

    backups: list[Backup]
    bases: list[BaseSnapshot]
    newest: _Stored | None  # The backup with the latest date that is not after the current interval.


@dataclass(kw_only=True, eq=False)
class AutoBackup(PeriodicTask, Collector):
    """Writes the backups of a member, and reports them as metrics.

    Args:
        worker: a thread for this task only, which the task starts and stops. It may hang.
        every_s: the length of an interval.
        data_dir: the directory for the temporary copy.
        quota: knows the size of the database.
        ensure_series: gives the cluster a series unless it has one.
    """

    archive: BackupArchive
    worker: StorageWorker
    every_s: float
    policy: RetentionPolicy
    data_dir: Path
    state: MemberState
    cluster: ClusterParts
    node: RaftNode
    reads: ReadIndexQueue
    quota: DatabaseQuota
    clock: IReactorTime
    wall_s: Callable[[], float]
    ensure_series: Callable[[], Awaitable[None]]

    expected_errors = (BackupError, BackendError, KVError)

    def __post_init__(self) -> None:
        super().__init__(self.clock, min(self.every_s / CHECKS_PER_INTERVAL, MAX_CHECK_S))
        self._schedule = BackupSchedule(self.every_s)
        self._started_s = 0.0
        self._has_listed = False  # Whether the backup store could be read since the start.
        self._linked_series = ""  # The last series whose links this process has written.
        self._has_reported_hang = False  # Whether the current check has been reported as hanging.
        self._gap_checks_wanted = 0  # The number of calls of check_changes().
        self._gap_checks_done = 0  # How many of those calls a finished check has dealt with.
        self._wanted_key: str | None = None  # The ID that key_changed() was given.
        self._written_key: str | None = None  # The ID of the key of this member's last backup.
        self._newest: _Stored | None = None  # The newest backup in the store, whichever member wrote it.
        self._took_s = 0.0  # The duration of the last backup that this member wrote.
        self._failures = 0

    def startService(self) -> None:
        """Start the task, and write a backup now if it is due."""
        self.worker.start()
        self._started_s = self.clock.seconds()
        super().startService()
        self.check_now()

    def stopService(self) -> None:
        """Stop the task, and abandon a backup in progress. Does not wait for the thread, which may hang."""
        super().stopService()
        self.worker.stop()

    def check_changes(self) -> None:
        """Write an unscheduled backup if the newest log segments have no snapshot to start from."""
        self._gap_checks_wanted += 1
        self.delay_checks(0)  # Changes have just been written, so the backup store works again.
        self.check_now()

    def key_changed(self, key: str) -> None:
        """Write an unscheduled backup, so that the newest state can be restored with the new key alone.

        Each member does so, because another one may have shipped changes with a former key until now.
        """
        self._wanted_key = key
        self.check_now()

    def tick(self) -> None:
        """Report a backup that hangs."""
        if self.busy_s > HANGS_S and not self._has_reported_hang:
            self._has_reported_hang = True
            _log.error(
                "the automatic backup to {place} has not finished after {minutes:.0f} min; if its file does not grow, "
                "check that the file system responds",
                place=str(self.archive.store),
                minutes=HANGS_S / 60,
            )

    async def check(self) -> None:
        """Write a backup if this member has a reason to."""
        self._has_reported_hang = False
        series = await self._series()
        now_s = self.wall_s()
        listing = await self.worker.run(self._list, series, now_s)
        self._newest = listing.newest
        is_due = self._schedule.is_due(listing.backups, listing.bases, now_s, self.clock.seconds())
        if listing.backups:  # The member that wrote the backups may not know all parents of the series.
            await self._link_to_parents(series)
        gap_checks = self._gap_checks_wanted  # Later calls are left to the next check.
        if self._lacks_wanted_key() or (is_due and self._has_turn()):
            await self._back_up(series)
        elif gap_checks > self._gap_checks_done:
            has_gap = await self.worker.run(self._ends_with_gap, series)
            if has_gap:
                await self._back_up(series)
        self._gap_checks_done = gap_checks

    def failed(self, error: BaseException) -> None:
        self._failures += 1
        self.delay_checks(min(self.every_s / RETRIES_PER_INTERVAL, MAX_RETRY_S))

    def report(self, error: BaseException) -> None:
        reason = str(error)
        if isinstance(error, KVError):
            reason = f"the members do not confirm that this one is up to date: {error.text}"
        _log.error("the automatic backup failed: {reason}", reason=reason)

    def collect(self) -> Iterator[Metric]:
        """The metrics; time and size are those of the newest stored backup, whichever member wrote it."""
        taken_s = self._newest.backup.taken_s if self._newest else 0
        size_bytes = self._newest.size_bytes if self._newest else 0
        text = "Interval between automatic backups."
        yield single("twistedkv_backup_interval_seconds", "gauge", text, self.every_s)
        text = "Time of the newest automatic backup, in seconds since 1970; 0 if there is none."
        yield single("twistedkv_backup_last_success_timestamp_seconds", "gauge", text, taken_s)
        text = "Size of the newest automatic backup."
        yield single("twistedkv_backup_last_size_bytes", "gauge", text, size_bytes)
        text = "Duration of the last automatic backup by this member."
        yield single("twistedkv_backup_last_duration_seconds", "gauge", text, self._took_s)
        yield single("twistedkv_backup_failures_total", "counter", "Failed automatic backups.", self._failures)

    # --- whether to write a backup -----------------------------------------------------------------------

    async def _series(self) -> str:
        """Return the series of the cluster, and create one if there is none.

        Any member may create it, because a leader that runs etcd or an earlier release does not.
        """
        applier = self.state.applier
        if not applier.series:
            await self.reads.until_readable()  # It may be in an entry that is not applied yet.
        if not applier.series:
            await self.ensure_series()
        return applier.series

    async def _link_to_parents(self, series: str) -> None:
        """Record the parents of ``series`` in the backup store, so that a restore can tell which series is newer."""
        if self._linked_series == series:
            return
        meta = await self.state.database.run_after_flush(lambda backend: backend.records(Bucket.META))
        parents = {
            key.removeprefix(META_PARENT).decode(): last for key, last in meta.items() if key.startswith(META_PARENT)
        }
        for parent in sorted(parents.keys() - {series}):
            link = SeriesLink(parent, int(parents[parent]), time_ms=int(self.wall_s() * 1000))
            await self.worker.run(write_link, self.archive, series, link)
        self._linked_series = series

    def _lacks_wanted_key(self) -> bool:
        return self._wanted_key is not None and self._wanted_key != self._written_key

    def _has_turn(self) -> bool:
        members, running_s = self.cluster.membership.members, self.clock.seconds() - self._started_s
        return self._schedule.has_turn(self.cluster.member_id, members, self.node.leader, self.wall_s(), running_s)

    # --- writing a backup --------------------------------------------------------------------------------

    async def _back_up(self, series: str) -> None:
        began_s = self.clock.seconds()
        if await self._went_back_in_time(series):
            return  # The shipper is about to begin a new series.
        await self._make_room()
        stored = await self._copy_to_store()
        if stored is None:
            return
        self._newest = stored
        self._took_s = self.clock.seconds() - began_s
        _log.info(
            "wrote a backup of revision {revision} to {path}, {size} bytes",
            revision=stored.backup.revision,
            path=f"{self.archive.store}/{stored.backup.name}",
            size=stored.size_bytes,
        )
        try:
            await self.worker.run(self.archive.prune, stored.backup, self.policy)
        except BackupError as error:  # The next backup tries again, and should not be delayed.
            self._failures += 1
            _log.error("the automatic backup was written, but cleaning up after it failed: {error}", error=error)

    async def _went_back_in_time(self, series: str) -> bool:
        """Catch up with the cluster, and return whether the backups have changes that the cluster lacks."""
        applier = self.state.applier
        later = await self.worker.run(self.archive.segments, series, reaching=applier.applied_index + 1)
        await self.reads.until_readable()
        return bool(later) and later[-1].last > applier.applied_index

    async def _make_room(self) -> None:
        if self._newest is not None:
            # The writer of the newest backup may have been killed before it pruned, and the directory may be too full
            # for another backup.
            with suppress(BackupError):  # A lasting error is reported after the backup.
                await self.worker.run(self.archive.prune, self._newest.backup, self.policy)
        await self.worker.run(self._check_space, self.quota.size.in_use)

    async def _copy_to_store(self) -> _Stored | None:
        """Copy the state to a temporary file, and upload that. Returns None if the task was stopped."""
        began_s = self.wall_s()
        with explained(self.data_dir):
            copy = await copy_state(self.state, self.data_dir, wanted=lambda: bool(self.running), pause_s=PAUSE_S)
        if copy is None:
            return None
        snapshot = PendingSnapshot(
            began_s=began_s,
            done_s=self.wall_s(),
            revision=copy.revision,
            last=copy.meta.index,
            member_id=self.cluster.member_id,
            cluster_id=self.cluster.cluster_id,
            series=copy.series,
        )
        key = self.archive.keyring.current if self.archive.keyring else None  # It may change during the write.
        try:
            await self._link_to_parents(copy.series)  # The series may have changed since this check began.
            stored = await self.worker.run(self._write, copy, snapshot)
        finally:
            copy.discard(self.state.database)
        self._written_key = key
        return stored

    # --- on the task's thread ----------------------------------------------------------------------------

    def _list(self, series: str, now_s: float) -> _Listing:
        of_cluster = [backup for backup in self.archive.backups() if backup.cluster == f"{self.cluster.cluster_id:x}"]
        own = [backup for backup in of_cluster if backup.series == series]
        if not self._has_listed:
            self._has_listed = True
            self._after_first_listing(series, other_series=len(of_cluster) - len(own))
        return _Listing(own, self.archive.bases(series), self._newest_of(own, now_s))

    def _newest_of(self, backups: list[Backup], now_s: float) -> _Stored | None:
        interval_of = self._schedule.interval_of
        for backup in reversed(backups):
            if interval_of(backup.taken_s) > interval_of(now_s):  # A clock was wrong, or is wrong now.
                continue
            size_bytes = self.archive.store.size(backup.name)
            if size_bytes is not None:  # The size is None if another member has just deleted the backup.
                return _Stored(backup, size_bytes)
        return None

    def _after_first_listing(self, series: str, other_series: int) -> None:
        # After an error, backups can still be written, and pruning reports the file when it is a day old.
        with suppress(BackupError):
            self.archive.delete_incomplete(self.cluster.member_id, series)
        if other_series:
            _log.info(_OTHER_SERIES, directory=str(self.archive.store), count=other_series, series=series)

    def _ends_with_gap(self, series: str) -> bool:
        """Whether the newest changes have no snapshot to start from."""
        windows = recovery_windows(self.archive, series)
        return bool(windows) and not windows[-1].can_be_continued

    def _check_space(self, size_bytes: int) -> None:
        """Fail before the temporary copy could fill the disk that the member needs for its log.

        Args:
            size_bytes: the size of the database. The same number of bytes must stay free after the copy.
        """
        needed_bytes = 2 * size_bytes
        store = self.archive.store
        if isinstance(store, DirectoryStore):
            with explained(store.path):
                require_space(store.path, size_bytes, "a backup")
                if store.path.stat().st_dev == self.data_dir.stat().st_dev:
                    needed_bytes += size_bytes
        with explained(self.data_dir):
            require_space(self.data_dir, needed_bytes, "a temporary copy of the database and a reserve of its size")

    def _write(self, copy: StateCopy, snapshot: PendingSnapshot) -> _Stored:
        backup = self.archive.add(snapshot, self._with_checksum(copy))
        return _Stored(backup, self.archive.store.size(backup.name) or 0)

    def _with_checksum(self, copy: StateCopy) -> Iterator[bytes]:
        """The parts of the copy, and then their SHA-256."""
        digest = hashlib.sha256()
        with explained(self.data_dir):
            for part in iter(partial(copy.read, PART_BYTES), b""):
                digest.update(part)
                yield part
        yield digest.digest()
