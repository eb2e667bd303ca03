"""A lock of the HTTP API stays with its holder for the TTL after each acknowledged heartbeat, unless that releases it.

So it neither expires early, nor does another client take it or release it.
"""

from dataclasses import dataclass

from tests.simulation.checks.truth import Truth, Violation

LOCK = b"locks/http"


@dataclass(slots=True)
class Tenure:
    """The time for which one client holds the lock."""

    holder: str
    revision: int  # that has created the key
    until_s: float  # the true time of day until which the holder relies on the lock


class Tenures:
    """All that the holders of the lock were promised."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._tenures: list[Tenure] = []

    def begin(self, holder: str, revision: int, until_s: float) -> Tenure:
        """Record that a client has taken the lock. The client keeps ``until_s`` of the result up to date."""
        self._tenures.append(Tenure(holder, revision, until_s))
        return self._tenures[-1]

    def check(self) -> None:
        """Compare the promises with the true history.

        Raises:
            Violation: a holder has lost the lock too early.
        """
        truth = self._truth
        for tenure in self._tenures:
            event = truth.at(LOCK, tenure.revision)
            if event is None or event.create_revision != tenure.revision:
                raise Violation(f"{tenure.holder} was told that it has created the lock, and there is {event}")
            end = truth.end_of(LOCK, tenure.revision)
            if end is not None and truth.reached_s[end] < tenure.until_s:
                early_s = tenure.until_s - truth.reached_s[end]
                raise Violation(f"{tenure.holder} has lost its lock at revision {end}, {early_s:.3f} s before its time")
