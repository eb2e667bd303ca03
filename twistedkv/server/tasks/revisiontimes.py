"""The periodic work for the times of revisions; see :mod:`twistedkv.server.persistence.timerecorder`."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.errors import KVError
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.clusterclock import MAX_SKEW_S, ClusterClock
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, Bucket, TimedBackend
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.mvcc.consistency import META_LAST_TIME

CHECK_S: Final = 1.0
LEAP_FACTOR: Final = 4
MAX_WAIT_S: Final = 86_400  # A clock that has been behind the stored times for this long counts as right.

_log = Logger()


async def until_time_is_known(cluster_clock: ClusterClock, clock: IReactorTime) -> None:
    """Wait for the first readings of the other voters' clocks, for at most :data:`CHECK_S`."""
    end_s = clock.seconds() + CHECK_S
    while not cluster_clock.has_read_majority() and clock.seconds() < end_s:
        await deferLater(clock, CHECK_S / 100)


class PromptnessCheck(PeriodicTask):
    """Proves with a linearizable read that this member is up to date, so that it can date entries without a time.

    A heartbeat is no proof: a member that is behind gets a lower commit index, and a paused one gets old messages.

    Args:
        is_needed: returns whether there can be such entries.
    """

    def __init__(
        self, cluster_clock: ClusterClock, reads: ReadIndexQueue, is_needed: Callable[[], bool], clock: IReactorTime
    ) -> None:
        super().__init__(clock, CHECK_S)
        self._cluster_clock = cluster_clock
        self._reads = reads
        self._is_needed = is_needed

    def startService(self) -> None:
        """Start the task, and check at once."""
        super().startService()
        self.check_now()

    async def check(self) -> None:
        """Read until a read is quick. Without a quorum, nothing is proven."""
        with suppress(KVError):
            while self._is_needed():
                began_s = self._cluster_clock.monotonic_s()
                await self._reads.until_readable()
                await deferLater(self._clock, 0)  # The proof does not cover the batch that has ended the read.
                self._cluster_clock.was_current(began_s)
                if self._cluster_clock.monotonic_s() - began_s < CHECK_S:
                    return


class TimeCorrection(PeriodicTask):
    """Makes revisions undated if they were dated by a clock that was ahead.

    If the clock is behind the last stored time, either of them may be wrong. A clock that is set again was wrong, and
    the times stay. One that runs on until it has reached them, or for a day, counts as right. For example, a member
    finds the time 12:30 stored at 12:00. If its clock is not set by 12:30, all times after 12:00 are dropped.

    Meanwhile, new revisions are undated. So a far leap is dropped at once; see :func:`is_leap`.
    """

    expected_errors = (BackendError, KVError)

    def __init__(self, database: MemberDatabase, monotonic_s: Callable[[], float], clock: IReactorTime) -> None:
        super().__init__(clock, CHECK_S)
        self._database = database
        self._monotonic_s = monotonic_s
        self._doubted_s = 0.0  # When the clock was found to be behind, by monotonic_s.

    async def check(self) -> None:
        """Begin to doubt the times that are ahead of the clock, or decide about them."""
        database, times = self._database, self._database.times
        times.bound_undated()
        database.changed()
        now, waited_s = times.now(), self._monotonic_s() - self._doubted_s
        if not now or not isinstance(database.backend, TimedBackend):
            return
        if times.doubted_after and abs(times.doubted_after + waited_s - now) <= MAX_SKEW_S:
            is_wrong = times.last_second <= now or waited_s >= MAX_WAIT_S
        else:
            times.doubted_after = now if times.last_second > now + MAX_SKEW_S else 0
            self._doubted_s = self._monotonic_s()
            if times.doubted_after:
                _log.warn(
                    "the last revision is dated {seconds} s in the future, so new revisions have no time; "
                    "correct the clock if it is behind",
                    seconds=times.last_second - now,
                )
            is_wrong = times.last_second > now + MAX_WAIT_S and await database.run_after_flush(is_leap, now)
        if is_wrong:
            await self._drop_after(times.doubted_after)
            times.doubted_after = 0

    async def _drop_after(self, second: int) -> None:
        database, times = self._database, self._database.times
        ahead, beginnings = times.last_second, times.beginnings  # The second one changes if a snapshot is installed.
        (first,) = await database.run_after_flush(lambda backend: backend.first_after([second]))
        if not first or times.beginnings != beginnings:
            return
        times.mark_undated(first)  # This is stored first, so that no crash leaves these revisions with an earlier time.
        database.changed()
        last_second = await database.run_after_flush(_drop_times, first)
        if times.beginnings == beginnings:
            if times.last_second == ahead:
                times.last_second = last_second
            times.mark_undated(first)  # The times of new revisions may have been dropped, too.
            _log.warn("a clock was ahead, so the times of the revisions from {first} on are dropped", first=first)

    def report(self, error: BaseException) -> None:
        _log.warn("cannot correct the times of revisions, will retry: {error}", error=error)


def is_leap(backend: TimedBackend, now: int) -> bool:
    """Whether the times after ``now`` suggest that a clock was far ahead for a short time. Blocks.

    They must leap from shortly before ``now`` to LEAP_FACTOR times as far after it. And the times after the leap must
    span no more than has passed between its start and ``now``.
    """
    last = backend.last_time()
    (revision,) = backend.first_after([now])
    if last is None or not revision:
        return False
    (first,) = backend.scan_times(revision, MAX_MAIN, 1)
    earliest = now - (first.second - now) // LEAP_FACTOR
    latest = now - (last.second - first.second)
    after_earliest, after_latest = backend.first_after([earliest, latest])
    return after_earliest != revision == after_latest


def _drop_times(backend: TimedBackend, first: int) -> int:
    """Delete the times from this revision on if the backend can, and return the last second that is left. Blocks."""
    if (replace_times := Capabilities.of(backend).replace_times) is not None:
        # Otherwise the next start would report the last time as missing.
        backend.write(Batch(records={(Bucket.META, META_LAST_TIME): None}))
        replace_times(first, [])
    last = backend.last_time()
    return last.second if last else 0
