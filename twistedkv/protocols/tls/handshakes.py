"""Orders and limits the unfinished TLS handshakes of a port.

A handshake takes as much CPU time as thirty small requests, and after a restart all clients begin one. So handshakes
wait in a queue, which gets a part of each reactor turn. Turns follow each other without a pause, so the queue gets all
the time that nothing else needs.

An unfinished handshake is either *queued*, because the client has sent something, or *silent*, because it is the
client's turn. Waiting in the queue is no reason to abort one: its client would begin again, and add to the load.
"""

import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from math import inf
from typing import Final, Protocol

from twisted.logger import Logger

from twistedkv.errors import StoppedError
from twistedkv.scheduling.fairness import ConnectionClient, FairQueue
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer

PENDING_HANDSHAKES: Final = 1024  # The limit for peers. No limit for clients is lower.
MAX_PENDING_HANDSHAKES: Final = 16_384  # These take longer than the 20 seconds after which gRPC clients give up.
MAX_BEGUN_HANDSHAKES: Final = 4096
HELLO_BYTES: Final = 4 << 10  # A handshake whose first data is larger counts as begun, because it needs more memory.
NEW_BYTES: Final = 24 << 10  # The memory of a handshake that has not begun.
BEGUN_BYTES: Final = 256 << 10  # A client can make OpenSSL allocate this much, although 40 KiB are usual.
CROWDED: Final = 7 / 8  # File descriptors are scarce if a port's connections use more than this share of them.
MAX_STEPS: Final = 16  # A client that sends its handshake in more pieces gets neither priority nor more time.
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


@dataclass(eq=False)
class HandshakeLimiter:
    """The unfinished handshakes of a port.

    Args:
        limit: the number of unfinished handshakes.
        slicer: serves the queue, and nothing else. With None, no handshake waits.
        max_silent, max_begun: the limits for those kinds of handshakes.
        is_crowded: returns whether file descriptors are scarce, which lowers the limit to its default.
    """

    limit: int = PENDING_HANDSHAKES
    slicer: Slicer | None = None
    max_silent: int = PENDING_HANDSHAKES
    max_begun: int = PENDING_HANDSHAKES
    is_crowded: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self.failures = 0  # The number of handshakes that have failed or were aborted.
        self.queued: set[Handshake] = set()
        self._silent: OrderedDict[Handshake, None] = OrderedDict()  # The longest silence is first.
        self._begun: OrderedDict[Handshake, int] = OrderedDict()  # The number of steps so far. The oldest is first.
        # The order of the queued handshakes. Closed connections stay in here until it is their turn.
        self._preferred: deque[Handshake] = deque()
        self._others: FairQueue[Handshake] = FairQueue()
        self._is_serving = False
        self._logged: Counter[str] = Counter()
        self._logged_until_s = -inf

    @classmethod
    def for_clients(
        cls, slicer: Slicer, descriptors: int, connections: Callable[[], int], memory_bytes: int = sys.maxsize
    ) -> HandshakeLimiter:
        """A limiter with a queue, whose limits each allow a quarter of the descriptors or of the memory.

        Args:
            slicer: the queue gets a slicer like this one.
            connections: returns the number of the port's connections.
        """
        return cls(
            limit=max(PENDING_HANDSHAKES, min(memory_bytes // 4 // NEW_BYTES, MAX_PENDING_HANDSHAKES)),
            slicer=replace(slicer, budget_s=slicer.budget_s * BUDGET_FACTOR),
            max_silent=max(PENDING_HANDSHAKES, descriptors // 4),
            max_begun=max(PENDING_HANDSHAKES, min(memory_bytes // 4 // BEGUN_BYTES, MAX_BEGUN_HANDSHAKES)),
            is_crowded=lambda: connections() > descriptors * CROWDED,
        )

    def __len__(self) -> int:
        return len(self._silent) + len(self.queued)

    def enter(self, handshake: Handshake) -> None:
        """Add a new connection.

        At a limit, the one that has been silent longest is aborted, so that silent connections lock nobody out. But
        if most are queued, the silent ones are probably about to finish, and the new connection is refused instead.
        """
        self._silent[handshake] = None
        is_full = len(self) > self.limit or (len(self) > PENDING_HANDSHAKES and self.is_crowded())
        if is_full and len(self.queued) > len(self._silent):
            self._abort(handshake)
        elif is_full or len(self._silent) > self.max_silent:
            self._abort(next(iter(self._silent)))

    def received(self, handshake: Handshake, size_bytes: int) -> None:
        """Let a handshake continue, now or when it is its turn. Those that have begun go first."""
        if self.slicer is None:
            self._step(handshake)
        elif handshake in self._silent:
            del self._silent[handshake]
            self.queued.add(handshake)
            if 0 < self._begun.get(handshake, 0) < MAX_STEPS:
                self._preferred.append(handshake)
            else:
                self._others.append(handshake.sender.client, handshake)
            if size_bytes > HELLO_BYTES:
                self._begin(handshake)
            if not self._is_serving:
                self._is_serving = True
                self.slicer.run(self._serve()).addErrback(lambda failure: failure.trap(StoppedError))

    def may_take_longer(self, handshake: Handshake) -> bool:
        """Whether to extend the timeout of a handshake that waits for the server. Single bytes must not do that."""
        return (handshake in self._silent or handshake in self.queued) and self._begun.get(handshake, 0) < MAX_STEPS

    def leave(self, handshake: Handshake) -> None:
        """Remove a handshake that is over."""
        self._silent.pop(handshake, None)
        self._begun.pop(handshake, None)
        self.queued.discard(handshake)

    def stop(self) -> None:
        """Continue no more handshakes."""
        if self.slicer is not None:
            self.slicer.stop()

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
        while queue := self._preferred or self._others:
            handshake = queue.popleft()
            if handshake in self.queued:
                self.queued.remove(handshake)
                self._silent[handshake] = None
                self._step(handshake)
            yield
        self._is_serving = False

    def _step(self, handshake: Handshake) -> None:
        self._begin(handshake)
        self._begun[handshake] += 1
        handshake.continue_handshake()

    def _begin(self, handshake: Handshake) -> None:
        self._begun.setdefault(handshake, 0)
        if len(self._begun) > self.max_begun:
            self._abort(next(iter(self._begun)))

    def _abort(self, handshake: Handshake) -> None:
        self.leave(handshake)
        handshake.abort_handshake("too many handshakes are unfinished")
