"""Reports failures of repeated work, and chooses the pauses between its attempts."""

from random import Random
from typing import Final

from twistedkv.agent.messages import say
from twistedkv.errors import KVError
from twistedkv.scheduling.backoff import jittered
from twistedkv.scheduling.repeatederror import RepeatedError

PAUSES_S: Final = (1.0, 2.0, 4.0, 8.0, 15.0)  # The pauses before successive retries. The last one is repeated.


class RetryReporter:
    """Reports each failure of repeated work once, and says how long to pause."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._failures = 0
        self._error = RepeatedError()

    def failed(self, error: Exception, consequence: str) -> float:
        """Report a failure if it is new, and return the pause before the next attempt."""
        if self._error.is_new(error):
            say(f"{error}; {consequence}")
        self._failures += 1
        if isinstance(error, KVError):
            # Such an attempt only reads keys, and runs no program, so it is repeated soon.
            return jittered(PAUSES_S[0], self._random)
        return PAUSES_S[min(self._failures, len(PAUSES_S)) - 1]

    def succeeded(self) -> None:
        """Record a success, so that the next failure counts as new."""
        self._failures = 0
        self._error.clear()
