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
from twistedkv.storage.backend import MAX_MAIN, Backend, BackendError, Batch, Bucket, TimedBackend
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.mvcc.consistency import META_LAST_TIME

CHECK_S: Final = 1.0
LEAP_FACTOR: Final = 4
TRUSTED_AFTER_S: Final = 86_400  # A clock that has been behind the stored times for this long counts as right.

_log = Logger()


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

    Stored times never decrease, so otherwise all new revisions would be undated until the real time has caught up. But
    a clock that is behind looks much the same, and must not destroy the times that are right. So times are dropped at
    once only if they suggest that the clock was far ahead for a short time, and otherwise after a day.
    """

    expected_errors = (BackendError, KVError)

    def __init__(self, database: MemberDatabase, clock: IReactorTime) -> None:
        super().__init__(clock, CHECK_S)
        self._database = database
        self._examined_second = 0  # The last second of stored times that were found to be plausible.
        self._examined_s = 0.0  # When they were examined.

    def startService(self) -> None:
        """Start the task, and check at once, before there are new revisions."""
        super().startService()
        self.check_now()

    async def check(self) -> None:
        """Drop the times that are ahead of the clock."""
        database, times = self._database, self._database.times
        times.bound_undated()
        database.changed()
        now, ahead, beginnings = times.now(), times.last_second, times.beginnings
        if not now or ahead <= now + MAX_SKEW_S:
            self._examined_second = 0
            return
        # Look for a leap only once, because a clock that stays behind passes all gaps between the times, and one of
        # them would fit.
        is_trusted = ahead == self._examined_second
        if is_trusted and self._clock.seconds() < self._examined_s + TRUSTED_AFTER_S:
            return
        first = await database.run_after_flush(first_wrong_time, now, is_trusted)
        if not first:
            self._examined_second, self._examined_s = ahead, self._clock.seconds()
        elif times.beginnings == beginnings:  # They differ if a snapshot was installed meanwhile.
            times.mark_undated(first)  # This is stored first, so that no crash leaves them with an earlier time.
            database.changed()
            last_second = await database.run_after_flush(_drop_times, first)
            if (times.last_second, times.beginnings) == (ahead, beginnings):
                times.last_second = last_second
                _log.warn("a clock was ahead, so the times of the revisions from {first} on are dropped", first=first)

    def report(self, error: BaseException) -> None:
        _log.warn("cannot correct the times of revisions, will retry: {error}", error=error)


def first_wrong_time(backend: Backend, now: int, is_trusted: bool) -> int:
    """The first revision that is dated after ``now``, if that time is wrong; otherwise 0. Blocks.

    Unless the clock is trusted, that takes a leap from shortly before ``now`` to LEAP_FACTOR times as far after it. And
    the times after the leap must span no more than has passed between its start and ``now``.
    """
    if Capabilities.of(backend).replace_times is None or not isinstance(backend, TimedBackend):
        return 0
    last = backend.last_time()
    (revision,) = backend.first_after([now])
    if last is None or not revision or is_trusted:
        return revision
    (first,) = backend.scan_times(revision, MAX_MAIN, 1)
    earliest = now - (first.second - now) // LEAP_FACTOR
    latest = now - (last.second - first.second)
    after_earliest, after_latest = backend.first_after([earliest, latest])
    return revision if after_earliest != revision == after_latest else 0


def _drop_times(backend: TimedBackend, first: int) -> int:
    """Delete the times from this revision on, and return the last second that is left. Blocks."""
    replace_times = Capabilities.of(backend).replace_times
    assert replace_times is not None
    # Otherwise the next start would report the last time as missing.
    backend.write(Batch(records={(Bucket.META, META_LAST_TIME): None}))
    replace_times(first, [])
    last = backend.last_time()
    return last.second if last else 0
