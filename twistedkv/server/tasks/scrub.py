"""Reads the whole database slowly, again and again, to find damage before a client needs the data."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import MustStopError
from twistedkv.server.persistence.database import MemberDatabase
from twistedkv.storage.backend import BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.waiting.periodic import PeriodicTask
from twistedkv.waiting.repeatederror import RepeatedError

STEP_S: Final = 1.0  # a step reads 1,000 rows at most, so a million take 17 minutes
PAUSE_S: Final = 3600.0  # between two passes
RETRY_S: Final = 10.0  # after an error

_log = Logger()


class Scrub(PeriodicTask):
    """Takes one step of the scan in each interval. The database stops the member if a step finds damage."""

    def __init__(self, database: MemberDatabase, clock: IReactorTime) -> None:
        super().__init__(clock, STEP_S)
        self._database = database
        self._clock = clock
        self._steps: Iterator[None] | None = None
        self._next_pass_s = 0.0
        self._error = RepeatedError()  # until a pass is complete, because each attempt may fail at the same row

    async def check(self) -> None:
        """Take the next step, unless it is too early for the next pass."""
        if self._clock.seconds() < self._next_pass_s:
            return
        steps = self._steps or Capabilities.of(self._database.backend).scrub()
        self._steps = None  # an error ends the iterator, so the pass begins again
        try:
            is_complete = await self._database.run(lambda _: next(steps, True))
        except BackendError as error:
            self._next_pass_s = self._clock.seconds() + RETRY_S
            if self._error.is_new(error) and not isinstance(error, MustStopError):  # which is logged as the reason
                _log.error("cannot check the database for damage, will retry: {error}", error=error)
            return
        if is_complete:
            self._next_pass_s = self._clock.seconds() + PAUSE_S
            self._error.clear()
        else:
            self._steps = steps
