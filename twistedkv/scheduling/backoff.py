"""Exponential backoff for retries and polls.

Twisted's ``backoffPolicy`` is not used: it keeps no state, and importing it adds to the start-up time of ``tkv``.
"""

from random import Random
from typing import Final

_MAX_DOUBLINGS: Final = 40  # This prevents an overflow. Every delay has reached its maximum by then.


def backoff_s(first_s: float, max_s: float, doublings: int) -> float:
    """Return ``first_s`` doubled ``doublings`` times, but at most ``max_s``."""
    return min(first_s * (1 << min(doublings, _MAX_DOUBLINGS)), max_s)


def jittered(delay_s: float, random: Random) -> float:
    """Shorten a delay by up to a half, so that clients that have failed together do not all retry together."""
    return delay_s * random.uniform(0.5, 1)


class Backoff:
    """The delays between attempts, which double from ``first_s`` to ``max_s``.

    Args:
        random: if given, each delay is :func:`jittered`.

    Attributes:
        delay_s: the current delay without jitter, or 0 if no attempt has failed since the last reset.
    """

    def __init__(self, first_s: float, max_s: float, random: Random | None = None) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._random = random
        self.delay_s = 0.0

    def failed(self) -> float:
        """Record a failed attempt, and return the delay before the next one."""
        self.delay_s = backoff_s(self.delay_s, self._max_s, 1) or self._first_s
        return self.next_delay_s()

    def next_delay_s(self) -> float:
        """The delay before the next attempt."""
        return self.delay_s if self._random is None else jittered(self.delay_s, self._random)

    def reset(self) -> None:
        """Record a successful attempt."""
        self.delay_s = 0.0
