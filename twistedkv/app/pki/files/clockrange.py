"""The time of day as far as it is known, for a machine whose clock may be wrong."""

from dataclasses import dataclass, replace
from datetime import datetime, timedelta


@dataclass(frozen=True, slots=True)
class ClockRange:
    """The range in which the true time lies. A new certificate is valid throughout it.

    :mod:`twistedkv.app.pki.files.clock` says how a member finds the range.
    """

    now: datetime  # What the clock shows.
    earliest: datetime  # The earliest that the true time can be; earliest <= now.
    latest: datetime  # The latest that the true time can be; latest >= now.
    reached: datetime  # The time for steps that cannot be undone. It is <= now, and not much after the true time.
    is_from_history: bool = True  # This is False if the range is based on the current reading of the clock alone.

    @classmethod
    def of(cls, time: datetime | ClockRange) -> ClockRange:
        """The given range, or the range of a single time that is taken to be right."""
        if isinstance(time, ClockRange):
            return time
        return cls(now=time, earliest=time, latest=time, reached=time, is_from_history=False)

    def not_before(self, time: datetime) -> ClockRange:
        """This range without the part before ``time``. The result is only good for the dates of a certificate."""
        return replace(self, earliest=max(self.earliest, time), latest=max(self.latest, time))

    def is_too_far(self, end: datetime, life: timedelta) -> bool:
        """Whether a certificate with this ``life`` can only have got this ``end`` from a clock that was ahead."""
        may_be_behind = self.now < self.latest or not self.is_from_history
        return not may_be_behind and end > self.now + life
