"""The time of day that most voters' clocks show. It dates this member's proposals and backups."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from statistics import median_high, median_low
from typing import Final

from twistedkv.state.cluster.members import Membership
from twistedkv.state.entrytime import MAX_SECOND, time_field

MAX_SKEW_S: Final = 10  # Clocks that differ by more contradict each other.
PROMPT_S: Final = 2.0  # An entry is applied promptly if it was committed at most this long before.
_PRECISION_S: Final = 1.0  # A reading of another member's clock may be this far off.


@dataclass(eq=False)
class ClusterClock:
    """The median of the voters' clocks, so that a minority of wrong clocks has no effect.

    Args:
        wall_s: this machine's time of day in seconds since 1970.
        monotonic_s: a clock that is never set.

    Attributes:
        peer_wall_s: returns the time of day of another member; None if it is unknown.
    """

    member_id: int
    membership: Membership
    wall_s: Callable[[], float]
    monotonic_s: Callable[[], float]

    def __post_init__(self) -> None:
        self.peer_wall_s: Callable[[int], float | None] = lambda member_id: None
        self._field, self._offset_s = b"", 0.0
        self._valid_from_s = self._valid_until_s = 0.0  # When these two are valid, by this machine's clock.
        self._prompt_until_s = -inf
        self._has_read_majority = False

    def second(self) -> int:
        """The current second since 1970; 0 if the clocks contradict each other, or most were not read yet."""
        return int(self._agreed_s(self.wall_s()))

    def time_s(self) -> float:
        """The time of day; this machine's while :meth:`second` is unknown."""
        return self._refresh() + self._offset_s

    def field(self) -> bytes:
        """The end of an entry that is proposed now."""
        self._refresh()
        return self._field

    def has_read_majority(self) -> bool:
        """Whether the clocks of most voters have been read since the start."""
        self._refresh()
        return self._has_read_majority

    def was_current(self, since_s: float) -> None:
        """Report that all entries are applied that were committed before this reading of ``monotonic_s``."""
        self._prompt_until_s = since_s + PROMPT_S

    def is_prompt(self) -> bool:
        """Whether an entry that is applied now is known to have been committed within :data:`PROMPT_S`."""
        return self.monotonic_s() <= self._prompt_until_s

    def _refresh(self) -> float:
        """Compare the clocks once in each second, because writes need the result. Returns this machine's time."""
        own_s = self.wall_s()
        if not self._valid_from_s <= own_s < self._valid_until_s:
            agreed_s = self._agreed_s(own_s)
            self._field, self._offset_s = time_field(int(agreed_s)), (agreed_s or own_s) - own_s
            self._valid_from_s, self._valid_until_s = own_s, own_s + (1 - agreed_s % 1 if agreed_s else 0)
        return own_s

    def _agreed_s(self, own_s: float) -> float:
        voters = [voter.id for voter in self.membership.voters()]
        clocks = (own_s if voter == self.member_id else self.peer_wall_s(voter) for voter in voters)
        readings = [reading for reading in clocks if reading is not None]
        self._has_read_majority |= 2 * len(readings) > len(voters)  # Later, a new voter must not make the time unknown.
        if not (readings and self._has_read_majority):
            return 0.0
        low_s, high_s = median_low(readings), median_high(readings)
        agreed_s = own_s if low_s - _PRECISION_S <= own_s <= high_s + _PRECISION_S else low_s
        return agreed_s if high_s - low_s <= MAX_SKEW_S and 0 < agreed_s <= MAX_SECOND else 0.0
