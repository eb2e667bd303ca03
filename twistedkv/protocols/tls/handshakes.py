"""Orders and limits the unfinished TLS handshakes of a port.

A handshake takes as much CPU time as thirty small requests, and after a restart all clients begin one. So handshakes
wait in a queue, which gets a part of each reactor turn. Turns follow each other without a pause, so the queue gets all
the time that nothing else needs.

An unfinished handshake is either *queued*, because the client has sent something, or *silent*, because it is the
client's turn. Only a silent one is ever aborted: its client would otherwise begin again, and add to the load.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final, Protocol

from twisted.logger import Logger

from twistedkv.errors import StoppedError
from twistedkv.scheduling.fairness import ConnectionClient, FairQueue
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer

PENDING_HANDSHAKES: Final = 1024  # The limit for peers, and for clients while memory or file descriptors are scarce.
MAX_PENDING_HANDSHAKES: Final = 16_384  # These take about the 20 seconds after which gRPC clients give up.
HANDSHAKE_BYTES: Final = 32 << 10  # The approximate memory of an unfinished handshake.
CROWDED: Final = 7 / 8  # File descriptors are scarce if a port's connections use more than this share of them.
BUDGET_FACTOR: Final = 0.4  # The time for handshakes in each turn, as a multiple of that for other work in slices.
LOG_INTERVAL_S: Final = 10.0
LOGGED_REASONS: Final = 10  # The limit on different reasons in one interval.
LINES_PER_REASON: Final = 3

_log = Logger()


class Handshake(Protocol):
    """A connection whose handshake is unfinished."""

    sender: ConnectionClient

    def continue_handshake(self) -> None:
        """Process what the other side has sent."""

    def abort_handshake(self, reason: str) -> None:
        """Log the reason, and close the connection."""


class HandshakeLimiter:
    """The unfinished handshakes of a port.

    Args:
        limit: the number of unfinished handshakes.
        slicer: the queue gets its own slicer, which is like this one. With None, no handshake waits.
        descriptors_used: returns the share of the available file descriptors that the port's connections use.

    Attributes:
        failures: the number of handshakes that have failed or were aborted.
    """

    def __init__(
        self,
        limit: int = PENDING_HANDSHAKES,
        slicer: Slicer | None = None,
        descriptors_used: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._limit = limit
        self._slicer = slicer and replace(slicer, budget_s=slicer.budget_s * BUDGET_FACTOR)
        self._descriptors_used = descriptors_used
        # The longest silence is first. A value tells whether we have processed any data from that client.
        self._silent: OrderedDict[Handshake, bool] = OrderedDict()
        self.queued: set[Handshake] = set()
        # The order of the queued handshakes. Closed connections stay in here until it is their turn.
        self._begun: deque[Handshake] = deque()
        self._new: FairQueue[Handshake] = FairQueue()
        self._is_serving = False
        self.failures = 0
        self._logged: Counter[str] = Counter()
        self._logged_until_s = -inf

    def __len__(self) -> int:
        return len(self._silent) + len(self.queued)

    def enter(self, handshake: Handshake) -> None:
        """Add a new connection.

        At the limit, the one that has been silent longest is aborted, so that silent connections lock nobody out. But
        if most are queued, the silent ones are probably about to finish, and the new connection is refused instead.
        """
        self._silent[handshake] = False
        if len(self) > self._limit or (len(self) > PENDING_HANDSHAKES and self._descriptors_used() > CROWDED):
            closed, _ = self._silent.popitem(last=len(self.queued) > len(self._silent))
            closed.abort_handshake("too many handshakes are unfinished")

    def received(self, handshake: Handshake) -> None:
        """Let a handshake continue, now or when it is its turn. Those that have begun go first."""
        if self._slicer is None:
            handshake.continue_handshake()
        elif handshake in self._silent:
            self.queued.add(handshake)
            if self._silent.pop(handshake):
                self._begun.append(handshake)
            else:
                self._new.append(handshake.sender.client, handshake)
            if not self._is_serving:
                self._is_serving = True
                self._slicer.run(self._serve()).addErrback(lambda failure: failure.trap(StoppedError))

    def leave(self, handshake: Handshake) -> None:
        """Remove a handshake that is over."""
        self._silent.pop(handshake, None)
        self.queued.discard(handshake)

    def stop(self) -> None:
        """Continue no more handshakes."""
        if self._slicer is not None:
            self._slicer.stop()

    def may_log(self, reason: str, now_s: float) -> bool:
        """Whether to log that a connection was closed for this reason. Thousands may be closed for the same one."""
        if now_s >= self._logged_until_s:
            self._logged.clear()
            self._logged_until_s = now_s + LOG_INTERVAL_S
        if reason not in self._logged and len(self._logged) >= LOGGED_REASONS:
            reason = "other reasons"
        self._logged[reason] += 1
        if self._logged[reason] == LINES_PER_REASON + 1:
            text = "further closed connections are not logged for up to {interval:g} s: {reason}"
            _log.info(text, interval=LOG_INTERVAL_S, reason=reason)
        return self._logged[reason] <= LINES_PER_REASON

    def _serve(self) -> Steps[None]:
        while queue := self._begun or self._new:
            handshake = queue.popleft()
            if handshake in self.queued:
                self.queued.remove(handshake)
                self._silent[handshake] = True
                handshake.continue_handshake()
            yield
        self._is_serving = False
