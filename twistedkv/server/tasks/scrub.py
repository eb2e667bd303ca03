"""Reads the whole database slowly, again and again, to find corruption before a client needs the data.

A row that has vanished has no checksum to fail. The member notices at once if it is a record, a revision since the last
compaction, or the current state of a key that a start or a read needs. A start also checks that the newest rows can be
found by their keys. A compaction, and a watch that wants previous values, compare the index with the rows.

Other corruption is found only by this scan. Until then, it has these effects:

- A read of an old revision, a hash or a snapshot can lack other lost rows, and keys whose index entries are lost.
- A watch can get an older value of a deleted key as its previous value, if the index entry of the last one is corrupt.
- A compaction keeps a replaced or deleted row whose index entry is lost, so a snapshot can have a deleted key.
- The count of a range at an old revision can be wrong. The database counts index entries without verifying them,
  because that would take two to three times as long.

The times of revisions have no checksums.
"""

from collections.abc import Iterator
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import MustStopError
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import BackendError
from twistedkv.storage.capabilities import Capabilities

STEP_S: Final = 1.0  # A step reads 1,000 rows at most, so a million take 17 minutes.
PAUSE_S: Final = 3600.0  # The pause between two passes.
RETRY_S: Final = 10.0  # The delay before a retry after an error.

_log = Logger()


class DatabaseScrubber(PeriodicTask):
    """Scans the database, one step in each interval. The database stops the member if a step finds corruption."""

    def __init__(self, database: MemberDatabase, clock: IReactorTime) -> None:
        super().__init__(clock, STEP_S)
        self._database = database
        self._clock = clock
        self._steps: Iterator[None] | None = None
        self._next_pass_s = 0.0
        # The error is remembered until a pass is complete, because each attempt may fail at the same row.
        self._last_error = RepeatedError()

    def startService(self) -> None:
        """Take the first step at once, so that the first pass does not include what clients are about to write."""
        super().startService()
        self.check_now()

    async def check(self) -> None:
        """Take the next step, unless it is too early for the next pass."""
        if self._clock.seconds() < self._next_pass_s:
            return
        steps = self._steps or Capabilities.of(self._database.backend).scrub()
        self._steps = None  # An error ends the iterator, so the pass begins again.
        try:
            is_complete = await self._database.run(lambda _: next(steps, True))
        except BackendError as error:
            self._next_pass_s = self._clock.seconds() + RETRY_S
            # A MustStopError is logged as the reason why the member stops.
            if self._last_error.is_new(error) and not isinstance(error, MustStopError):
                _log.error("cannot check the database for damage, will retry: {error}", error=error)
            return
        if is_complete:
            self._next_pass_s = self._clock.seconds() + PAUSE_S
            self._last_error.clear()
        else:
            self._steps = steps
