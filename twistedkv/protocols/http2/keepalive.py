"""gRPC keepalive on the server: when the server pings a silent client, and how often clients may ping.

Source: grpc-go ``internal/transport/http2_server.go`` (handlePing, keepalive) and ``internal/transport/defaults.go``;
etcd ``server/embed/etcd.go`` (serveClients) for the meaning of its options.
"""

from dataclasses import dataclass
from math import inf
from typing import Final

from twistedkv.protocols.http2.limits import limit_exceeded

NO_MIN_TIME_S: Final = 300.0  # This is grpc-go's default, which is used if etcd's option is 0.
IDLE_MIN_TIME_S: Final = 7200.0  # As in grpc-go, this applies while the client has no open stream.
MAX_STRIKES: Final = 2


@dataclass(frozen=True, slots=True)
class KeepaliveSettings:
    """Keepalive settings; the defaults are etcd's."""

    min_time_s: float = 5.0  # The minimum time between a client's pings. As in etcd, 0 means NO_MIN_TIME_S.
    interval_s: float = 7200.0  # A client is pinged after this long without data from it. 0 means never.
    timeout_s: float = 20.0  # The time to answer the ping. 0 means unlimited, so no pings are sent.
    policed: bool = True  # Whether to disconnect clients that ping too often.

    @property
    def pings(self) -> bool:
        """Whether the server pings silent clients."""
        return self.interval_s > 0 and self.timeout_s > 0


DEFAULT_KEEPALIVE: Final = KeepaliveSettings()


class PingLimiter:
    """Detects clients that ping too often.

    Any response resets the count, because clients that estimate the bandwidth send a ping for every round trip in which
    they received data.

    Args:
        min_time_s: minimum time between pings while a stream is open; 0 means ``NO_MIN_TIME_S``.
    """

    def __init__(self, min_time_s: float) -> None:
        self._min_time_s = min_time_s or NO_MIN_TIME_S
        self._last_s = -inf
        self._strikes = 0
        self._progress = 0

    def count(self, now_s: float, progress: int, idle: bool) -> None:
        """Count a ping from the client.

        Args:
            progress: :attr:`SendQueue.progress`; it has changed if HEADERS or DATA were sent since the last ping.
            idle: whether no stream is open.

        Raises:
            ProtocolError: the client has sent too many pings.
        """
        since_s, self._last_s = now_s - self._last_s, now_s
        if progress != self._progress:
            self._progress = progress
            self._strikes = 0
        elif since_s < (IDLE_MIN_TIME_S if idle else self._min_time_s):
            self._strikes += 1
            if self._strikes > MAX_STRIKES:
                raise limit_exceeded("too_many_pings")
