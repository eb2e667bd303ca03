"""Compacts the oldest history when this member's database is nearly full (``--auto-compaction-threshold``).

Members can have different quotas and databases, so each decides for itself, and proposes an ordinary compaction.
Members that do so at the same time choose about the same revision, because they count from the same compact revision.

With a threshold of 80 %, in percent of the quota:

=========  =======  ==========================================================================
Live keys  History  Result
=========  =======  ==========================================================================
10         70       The oldest 5 are compacted.
10         90       The oldest 15 are compacted: 5, and half of the excess. Then it is repeated.
85         2        Nothing, until there are 5 to compact.
96         2        All are compacted, because the history is as large as the free space.
100        0.5      Nothing, because less than 1 is not worth the loss of all history.
=========  =======  ==========================================================================
"""

from collections import deque
from contextlib import suppress
from datetime import timedelta
from functools import partial
from math import inf
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.errors import CompactedError, KVError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmRequest, CompactionRequest
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.member import Member
from twistedkv.storage.backend import Backend, BackendError, TimedBackend, last_of, main_of
from twistedkv.storage.mvcc.fetching import StorageQuery
from twistedkv.storage.paging import scan_page
from twistedkv.storage.previous import previous_rows

CHECK_S: Final = 0.25
KEPT_S: Final = 3.0  # The history of this period is never compacted, so that current watches continue.
FORMER_ALARM_S: Final = 3.0  # The alarm of a former member stays this long, so that full members can raise theirs.
_STEP: Final = 1 / 16  # One compaction frees this share of the threshold.
_MIN_ROOM: Final = 0.01  # A smaller share of the quota is worth neither a compaction nor clearing the alarm.
_PAGE_ROWS: Final = 5_000
_ROW_BYTES: Final = 80  # The approximate space of a row and its index entry, without the key and the value.

_log = Logger()


class _Reclaimable(NamedTuple):
    """What a compaction would free, as far as the history has been read."""

    position: int  # The last packed revision that was read.
    revision: int = 0  # The lowest revision whose compaction frees all of ``size_bytes``.
    size_bytes: int = 0
    second: int = 0  # When ``revision`` was reached; 0 if that is unknown.


class ThresholdCompaction(PeriodicTask):
    """Keeps the database below the threshold, and clears NOSPACE alarms when there is room."""

    expected_errors = (BackendError, KVError)

    def __init__(self, member: Member) -> None:
        super().__init__(member.reactor, CHECK_S)
        self._member = member
        self._store, self._database = member.state.applier.store, member.state.database
        self._quota = member.requests.quota
        self._counts = member.state.applier.executor.counts
        self._measured_put_bytes = 0
        self._limit_bytes = self._quota.limit_bytes if self._quota.limit_bytes > 0 else inf
        self._threshold_bytes = self._limit_bytes * member.config.auto_compaction_threshold / 100
        samples = round(KEPT_S / CHECK_S) + 1
        self._revisions = deque([0] * samples, maxlen=samples)
        self._compacted: int | None = None  # The compact revision that the size and ``_found`` refer to.
        self._found = _Reclaimable(0)
        self._defragmenting_since_s: float | None = None
        self._former_since_s = inf  # Since when there has been an alarm of a member that is not in the cluster.
        self._growth_bytes = 0.0  # What was written while the last compaction ran. The next one frees that, too.

    def tick(self) -> None:
        """Note the current revision."""
        self._revisions.append(self._store.revision)

    async def check(self) -> None:
        """Make room if the threshold is reached."""
        if self._database.failure or not self._member.leader:
            return
        # The quota measures once a second, in which heavy writes can take much of a small one.
        if self._counts.put_bytes - self._measured_put_bytes >= self._limit_bytes * _MIN_ROOM:
            await self._measure()
        if self._quota.estimated_bytes >= self._threshold_bytes:
            await self._make_room()
        await self._clear_alarms()
        await self._defragment()

    def report(self, error: BaseException) -> None:
        _log.warn("cannot make room in the database, will retry: {error}", error=error)

    async def _make_room(self) -> None:
        """Compact once, if that is necessary and frees enough."""
        if self._compacted != self._store.compacted:
            await self._measure_after_compaction()
        size, step_bytes = self._quota.size, self._threshold_bytes * _STEP
        # With some plugins, free space counts against the quota. New rows reuse it.
        used_bytes = self._quota.estimated_bytes - max(size.total - size.held - size.in_use, 0)
        excess_bytes, free_bytes = used_bytes - self._threshold_bytes, self._limit_bytes - used_bytes
        # A defragmentation deletes nothing, so it goes first until half of the space above the threshold is used.
        if excess_bytes < 0 or (self._defragmenting_since_s is not None and excess_bytes < free_bytes):
            return
        # Rows may take twice their estimated space, so only half of the excess is compacted at a time.
        wanted_bytes, last = step_bytes + excess_bytes / 2 + self._growth_bytes, last_of(self._revisions[0])
        put_bytes = self._counts.put_bytes
        while self._found.size_bytes < wanted_bytes and self._found.position < last:
            read = partial(_read_on, self._found, last, wanted_bytes)
            self._found = await self._database.ask(StorageQuery(read, main_of(last)))
        least_bytes = min(step_bytes, max(free_bytes, self._limit_bytes * _MIN_ROOM))
        if self._found.size_bytes < least_bytes or self._compacted != self._store.compacted:
            return
        with suppress(CompactedError):  # Another member was faster.
            await self._compact(self._found.revision, self._found.second, used_bytes)
        await self._measure_after_compaction()
        self._growth_bytes = min(self._counts.put_bytes - put_bytes, self._threshold_bytes / 4)

    async def _measure(self) -> None:
        self._measured_put_bytes = self._counts.put_bytes
        self._quota.size = await self._database.measure()

    async def _measure_after_compaction(self) -> None:
        """Wait until the last compaction has freed its space, so that no history is deleted for that space again."""
        compacted, sweeper = self._store.compacted, self._member.state.sweeper
        await sweeper.swept(compacted)
        await self._measure()
        self._compacted, self._found = compacted, _Reclaimable(last_of(max(compacted, 0)))
        # SQLite frees no page that still has live rows. A database server's free space does not count anyway.
        is_needed = compacted > 0 and self._quota.estimated_bytes >= self._threshold_bytes
        if is_needed and not self._database.is_remote and self._defragmenting_since_s is None:
            self._defragmenting_since_s = self._clock.seconds()
            self._database.count_defragmentation(1)

    async def _compact(self, revision: int, second: int, used_bytes: int) -> None:
        request = InternalRaftRequest(compaction=CompactionRequest(revision=revision))
        await self._member.requests.proposer.propose_request(request)
        metrics, now_s = self._member.host.metrics, self._member.state.wall_s()
        metrics.threshold_compactions += 1
        metrics.threshold_compacted_s = now_s
        metrics.threshold_history_s = max(int(now_s) - second, 0) if second else 0
        _log.warn(
            "history was cut short at revision {revision}, because the database used {share:.0%} of its quota; "
            "{left} revisions{age} are left; to keep more, increase --quota-backend-bytes",
            revision=revision,
            share=used_bytes / self._limit_bytes,
            left=self._store.revision - revision + 1,
            age=f" of the last {timedelta(seconds=metrics.threshold_history_s)}" if second else "",
        )

    async def _defragment(self) -> None:
        """Continue a defragmentation for a short time, so that it delays no compaction."""
        metrics, end_s = self._member.host.metrics, self._clock.seconds() + 0.8 * CHECK_S
        while (began_s := self._defragmenting_since_s) is not None and self._clock.seconds() < end_s:
            has_ended = True  # After an error, compactions continue without it.
            try:
                has_ended = await self._database.run(lambda backend: backend.defragment())
            finally:
                if has_ended:
                    self._defragmenting_since_s = None
                    self._database.count_defragmentation(-1)
            if has_ended:
                metrics.backend_defrag.observe(self._clock.seconds() - began_s)
                await self._measure()

    async def _clear_alarms(self) -> None:
        """Clear this member's alarm, and those of former members, if there is room.

        A member knows only its own room. So one that has none raises its own alarm while the others wait.
        """
        cluster, quota, now_s = self._member.cluster, self._quota, self._clock.seconds()
        alarms = self._member.state.applier.alarms
        raised = {alarm.memberID for alarm in alarms.listed(NOSPACE)} - alarms.for_memory
        former = raised - {0, *cluster.membership.members}  # Only an operator raises an alarm without a member.
        self._former_since_s = min(self._former_since_s, now_s) if former else inf
        if not raised or not quota.size.total:
            return
        room_below = max(self._threshold_bytes, self._limit_bytes * (1 - _MIN_ROOM) - quota.last_refused_bytes)
        if quota.estimated_bytes >= room_below:
            if former and cluster.member_id not in raised:
                await quota.raise_alarm()
            return
        cleared = raised & {cluster.member_id}
        if now_s - self._former_since_s >= FORMER_ALARM_S:
            cleared |= former
        for member_id in sorted(cleared):
            request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=member_id, alarm=NOSPACE)
            await self._member.requests.proposer.propose_request(InternalRaftRequest(alarm=request))
            _log.info("cleared the NOSPACE alarm of member {id:x}, because this database has room", id=member_id)


def _read_on(found: _Reclaimable, last: int, wanted_bytes: float, backend: Backend) -> _Reclaimable:
    """Add the next page of rows up to ``last`` (packed), but no more than are needed for ``wanted_bytes``. Blocks."""
    position, revision, size_bytes, second = found
    rows, has_more = scan_page(backend, position + 1, last, _PAGE_ROWS)
    position = rows[-1].revision if has_more else last
    replaced = previous_rows(backend, [row for row in rows if row.version != 1])
    for row in rows:
        if row.revision in replaced:
            deleted_rows = 2 if row.tombstone else 1
            size_bytes += deleted_rows * (_ROW_BYTES + 2 * len(row.key)) + replaced[row.revision].value_bytes
            revision = main_of(row.revision)
            if size_bytes >= wanted_bytes:
                position = row.revision
                break
    if revision != found.revision and isinstance(backend, TimedBackend):
        (second,) = backend.times([revision])
    return _Reclaimable(position, revision, size_bytes, second)
