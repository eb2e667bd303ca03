"""Durations as the client library accepts them: seconds, or a ``timedelta``."""

import math
from datetime import timedelta


def in_seconds(duration: float | timedelta) -> float:
    """The seconds of a timeout or a pause."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def in_whole_seconds(ttl: int | timedelta) -> int:
    """The seconds of a TTL. A ``timedelta`` is rounded up, so that nothing expires early.

    Raises:
        ValueError: the ``timedelta`` is not positive. A server would silently use its shortest TTL.
    """
    if not isinstance(ttl, timedelta):
        return ttl
    if ttl <= timedelta(0):
        raise ValueError(f"ttl_s must be positive, not {ttl.total_seconds():g} s")
    return math.ceil(ttl.total_seconds())
