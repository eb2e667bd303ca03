"""Decides what happens to the requests that this member proposed to a former leader.

When a leader's first entry is applied, so is every entry of an earlier term that will ever be committed. A request that
was bound to an earlier term and has no answer by then is lost for certain, so it can be proposed again. DESIGN.md has
the argument. Alarms are repeated, and so are administrative calls that ignore cancellation. These requests are not:

- One from before the member installed a snapshot, which may contain it.
- A membership change, which was checked against the members and their health before the failure.
- One that only a leader may make: an old expiry would revoke a lease that the new leader has renewed.
- One whose client has cancelled it or disconnected, and may have written a newer value through another member.
- One that went to a leader without ``bound-proposals``, as a ``MsgProp``, which is valid in any term.

Such a request without an answer is probably lost. Its client gets an error, without waiting for the timeout. After a
leadership transfer, the error comes later, because the former leader may still pass the request on; see
:mod:`twistedkv.server.core.forwarded`.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import LeaderFailureTimeoutError
from twistedkv.server.core.forwarded import HOLD_TIMEOUTS
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.waiters import RequestWaiters


@dataclass(kw_only=True, eq=False)
class LostProposals:
    """The requests that were proposed in earlier terms. Requests must be proposed in the order of their ids."""

    waiters: RequestWaiters
    clock: IReactorTime
    election_s: float
    metrics: Metrics

    def __post_init__(self) -> None:
        self.term = 0
        self.undecided: list[int] = []  # The requests proposed before that term, until its first entry is applied.
        self._last_unrepeatable = 0
        self._failing: list[int] = []
        self._failing_at_s = 0.0

    @property
    def may_repeat_any(self) -> bool:
        """Whether :meth:`term_began` may return a request. If so, later requests must not be proposed before it."""
        return any(map(self._data_to_repeat, reversed(self.undecided)))

    def never_repeat_up_to(self, request_id: int) -> None:
        """Exclude requests because their proposal is valid in any term, or because a snapshot may contain them."""
        self._last_unrepeatable = max(self._last_unrepeatable, request_id)

    def term_changed(self, term: int, proposed: Iterable[int]) -> None:
        """Record the proposed requests that have no answer. Call this before anything is proposed in ``term``."""
        self.term, self.undecided = term, list(proposed)

    def term_began(self, term: int, *, is_planned: bool) -> dict[int, bytes]:
        """Return the requests to propose again, by ascending id. The others are left to :meth:`expire`.

        Args:
            term: the term of the last applied entry.
            is_planned: whether the current term probably began by a leadership transfer.
        """
        if term != self.term:
            return {}  # The log may still commit later entries of that term.
        lost, self.undecided = [request_id for request_id in self.undecided if request_id in self.waiters], []
        repeated = {request_id: data for request_id in lost if (data := self._data_to_repeat(request_id))}
        if len(repeated) < len(lost):
            delay_s = HOLD_TIMEOUTS * self.election_s if is_planned or self._failing else 0.0
            self._failing = [request_id for request_id in lost if request_id not in repeated]
            self._failing_at_s = self.clock.seconds() + delay_s
        return repeated

    def expire(self) -> None:
        """Fail the requests that are not proposed again, unless a former leader may still pass them on."""
        if not self._failing or self.clock.seconds() < self._failing_at_s:
            return
        failing, self._failing = self._failing, []
        for request_id in failing:
            if (waiter := self.waiters.take(request_id)) is not None:
                self.metrics.proposals_failed += 1
                # The error is a timeout, because a delayed message may still get the request committed.
                waiter.fail(LeaderFailureTimeoutError())

    def _data_to_repeat(self, request_id: int) -> bytes:
        return self.waiters.awaited_data(request_id) if request_id > self._last_unrepeatable else b""
