"""Statistics for ``/v2/stats``: rates of sent and received appends, and their latency for each follower.

Writes are recorded, not single appends, because this is on the hot path: each write costs a few additions and an entry
in a queue of limited length. Everything else is calculated on request. Sizes are those of the frames on the wire; etcd
uses the protobuf size of the messages, which is about thirty bytes more.

Source: etcd ``server/etcdserver/api/v2stats/{server,leader,queue}.go``. Differences: the leader is the one that Raft
reports, not the sender of the last append. If a rate cannot be calculated it is 0, while etcd responds without a body.
And the deviation is 0 if rounding makes the variance negative.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from math import sqrt
from typing import Final, NamedTuple

CAPACITY: Final = 200  # A rate covers this many appends (etcd v2stats/queue.go, queueCapacity).
STALE_S: Final = 1.0  # Rates are 0 after this time without an append.
NO_MINIMUM_MS: Final = float(1 << 63)  # The initial minimum latency of a follower (etcd v2stats/leader.go, Follower).


class AppendRates(NamedTuple):
    """The rate of appends; zeros if there are none."""

    appends_per_s: float
    bytes_per_s: float


class AppendLatency(NamedTuple):
    """How long appends took, in milliseconds."""

    current: float  # The time per append in the last write.
    average: float
    standard_deviation: float
    minimum: float
    maximum: float


class AppendStats:
    """Statistics of the Raft appends in one direction, sent or received.

    Args:
        clock_s: a monotonic clock.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.count = 0
        self._clock_s = clock_s
        # The time, the number of appends and the bytes of each write.
        self._writes: deque[tuple[float, int, int]] = deque(maxlen=CAPACITY)

    def note(self, count: int, size: int) -> None:
        """Record ``count`` appends with ``size`` bytes in total."""
        self.count += count
        self._writes.append((self._clock_s(), count, size))

    def rates(self) -> AppendRates:
        """The rates over the last :data:`CAPACITY` appends; zeros after :data:`STALE_S` without any."""
        writes = self._writes
        if not writes:
            return AppendRates(0.0, 0.0)
        end_s = writes[-1][0]
        if self._clock_s() - end_s > STALE_S:
            writes.clear()
            return AppendRates(0.0, 0.0)
        appends = size = 0
        start_s = end_s
        for noted_s, count, size_of_one in reversed(writes):
            start_s = noted_s
            appends += count
            size += size_of_one
            if appends >= CAPACITY:
                break
        duration_s = end_s - start_s
        if duration_s <= 0:
            return AppendRates(0.0, 0.0)
        return AppendRates(appends / duration_s, size / duration_s)


class FollowerStats:
    """Statistics of the appends to one follower."""

    def __init__(self) -> None:
        self.succeeded = 0
        self.failed = 0
        self._current_ms = 0.0
        self._sum_ms = 0.0
        self._square_sum = 0.0  # The sum of the squared times of all appends.
        self._minimum_ms = NO_MINIMUM_MS
        self._maximum_ms = 0.0

    def success(self, count: int, seconds: float) -> None:
        """Record ``count`` appends (at least one) that took ``seconds`` together."""
        sum_ms = seconds * 1000
        each_ms = sum_ms / count
        self.succeeded += count
        self._current_ms = each_ms
        self._sum_ms += sum_ms
        self._square_sum += sum_ms * each_ms
        if each_ms < self._minimum_ms:
            self._minimum_ms = each_ms
        if each_ms > self._maximum_ms:
            self._maximum_ms = each_ms

    def latency(self) -> AppendLatency:
        """The latency of all successful appends, rounded to nanoseconds."""
        average_ms = deviation_ms = 0.0
        if self.succeeded:
            average_ms = self._sum_ms / self.succeeded
            deviation_ms = sqrt(max(0.0, self._square_sum / self.succeeded - average_ms * average_ms))
        current, minimum, maximum = (round(ms, 6) for ms in (self._current_ms, self._minimum_ms, self._maximum_ms))
        return AppendLatency(current, average_ms, deviation_ms, minimum, maximum)


class PeerStats:
    """The replication statistics of one member since it started."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.sent = AppendStats(clock_s)
        self.received = AppendStats(clock_s)
        self.followers: defaultdict[int, FollowerStats] = defaultdict(FollowerStats)  # The statistics by member id.
