"""Decides which voters would be clearly better leaders. The functions are pure."""

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

FACTOR: Final = 3  # A time is clearly shorter than another if it is shorter by this factor,
MARGIN_S: Final = 0.025  # and by this much.


class Rating(NamedTuple):
    """How well a voter would serve as the leader."""

    reached: int  # The number of voters that it reaches, including itself.
    majority_s: float  # Its round trip to a majority; infinite if it does not reach one.
    sync_s: float = 0.0  # The duration of a sync of its WAL.

    @classmethod
    def of(cls, round_trips_s: Mapping[int, float], voters: int, sync_s: float) -> Rating:
        """The rating of one of ``voters`` voters, from its round trips to those that it reaches."""
        ascending = [0.0, *sorted(round_trips_s.values())]
        return cls(len(ascending), ascending[voters // 2] if len(ascending) > voters // 2 else inf, sync_s)


def is_clearly_shorter(time_s: float, other_s: float) -> bool:
    """Whether ``time_s`` is several times shorter than ``other_s``, by a margin that users notice."""
    return time_s * FACTOR < other_s and time_s + MARGIN_S < other_s


def better_leaders(leader: Rating, candidates: Mapping[int, Rating], accepted: Rating | None = None) -> list[int]:
    """The IDs of the candidates that are clearly better than the leader, beginning with the best.

    Args:
        accepted: the leader's rating when an operator chose it. Only what has become worse since then counts.
    """
    counts_reach = accepted is None or leader.reached < accepted.reached
    counts_time = accepted is None or is_clearly_shorter(accepted.majority_s, leader.majority_s)
    better = []
    for member_id, candidate in candidates.items():
        time_s = candidate.majority_s + max(candidate.sync_s - leader.sync_s, 0.0)
        reaches_more = candidate.reached > leader.reached and time_s < inf
        is_faster = candidate.reached >= leader.reached and is_clearly_shorter(time_s, leader.majority_s)
        if (counts_reach and reaches_more) or (counts_time and is_faster):
            better.append((-candidate.reached, time_s, member_id))
    return [member_id for _, _, member_id in sorted(better)]
