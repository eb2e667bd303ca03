"""Corrects the times of revisions after a clock that was ahead has been set right.

Stored times never decrease. So without a correction, all new revisions would get the wrong time, too, until the real
time has caught up. But a clock that is behind looks much the same, and must not destroy the times that are right. So
times are replaced only if they suggest that the clock was far ahead for a short time; see :func:`correct_times`.
"""

from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import KVError
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import MAX_MAIN, Backend, BackendError, Batch, Bucket, RevisionTime, TimedBackend
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.mvcc.consistency import META_LAST_TIME

CHECK_S: Final = 1.0
MIN_STEP_S: Final = 10  # Smaller steps are not corrected, because the real time soon catches up with them.
LEAP_FACTOR: Final = 4

_log = Logger()


class TimeCorrection(PeriodicTask):
    """Calls :func:`correct_times` once each time that the clock is found to be behind the last revision."""

    expected_errors = (BackendError, KVError)

    def __init__(self, database: MemberDatabase, clock: IReactorTime) -> None:
        super().__init__(clock, CHECK_S)
        self._database = database
        self._examined_second = 0  # The last second of stored times that were found to be plausible.

    def startService(self) -> None:
        """Start the task, and check at once, before there are new revisions."""
        super().startService()
        self.check_now()

    async def check(self) -> None:
        """Correct the times if they are ahead of the clock."""
        times = self._database.times
        now, ahead, beginnings = int(times.wall_s()), times.last_second, times.beginnings
        # Check only once, because a clock that stays behind passes all gaps between the times, and one of them would
        # fit.
        if ahead < now + MIN_STEP_S or ahead == self._examined_second:
            return
        last = await self._database.run_after_flush(correct_times, now)
        if last is None or last.second >= ahead:
            self._examined_second = ahead
        # These values differ if a snapshot was installed meanwhile.
        elif (times.last_second, times.beginnings) == (ahead, beginnings):
            times.last_second = last.second
            _log.warn("a clock was ahead; the revisions that were dated in the future now have the current time")

    def report(self, error: BaseException) -> None:
        _log.warn("cannot correct the times of revisions, will retry: {error}", error=error)


def correct_times(backend: Backend, now: int) -> RevisionTime | None:
    """Replace the times after ``now`` by that second if they follow a leap, and return the last time. Blocks.

    The leap must lead from shortly before ``now`` to LEAP_FACTOR times as far after it. And the times after the leap
    must span no more than has passed between its start and ``now``.
    """
    replace_times = Capabilities.of(backend).replace_times
    if replace_times is None or not isinstance(backend, TimedBackend):
        return None
    last = backend.last_time()
    (revision,) = backend.first_after([now])
    if last is None or not revision:
        return last
    (first,) = backend.scan_times(revision, MAX_MAIN, 1)
    earliest = now - (first.second - now) // LEAP_FACTOR
    latest = now - (last.second - first.second)
    after_earliest, after_latest, after_previous = backend.first_after([earliest, latest, now - 1])
    if after_earliest == revision or after_latest != revision:
        return last
    has_now = after_previous != revision  # Each second can have only one time.
    # Otherwise the next start would report the last time as missing.
    backend.write(Batch(records={(Bucket.META, META_LAST_TIME): None}))
    replace_times(revision, [] if has_now else [RevisionTime(revision, now)])
    return backend.last_time()
