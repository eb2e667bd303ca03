"""Closes accepted connections whose peer has disappeared, for example because its machine has crashed.

The kernel probes an idle connection. It sends no such probes while data waits to be acknowledged, and retransmits for
a quarter of an hour, so a timer ends that wait. ``TCP_USER_TIMEOUT`` would do that, too, but it also disconnects a peer
that is alive and has only paused reading, such as ``tkv get --stream | less``.
"""

import socket
import sys
from contextlib import suppress
from struct import Struct
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.tcp import Port, Server
from twisted.python.failure import Failure

IDLE_S = 30  # The idle time before the first probe, as in etcd's transport/keepalive_listener.go.
DEAD_S = 60  # A peer that acknowledges nothing for this long is dead.
PROBES: Final = 3  # The number of probes or retransmissions that a dead peer has left unanswered.

# The fields tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv of Linux's struct tcp_info.
_TCP_INFO: Final = Struct("=2xBB52xI")


class _ProbedConnection(Server):
    """An accepted connection that is closed if its peer acknowledges nothing for :data:`DEAD_S`."""

    reactor: Any
    _next_check: IDelayedCall | None = None

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._interval_s = (DEAD_S - IDLE_S) // PROBES
        # macOS has TCP_KEEPALIVE in place of TCP_KEEPIDLE.
        options = {"KEEPIDLE": IDLE_S, "KEEPALIVE": IDLE_S, "KEEPINTVL": self._interval_s, "KEEPCNT": PROBES}
        with suppress(OSError):  # macOS refuses options if the peer has already reset the connection.
            for name, value in options.items():
                option = getattr(socket, f"TCP_{name}", None)
                if option is not None:
                    self.socket.setsockopt(socket.IPPROTO_TCP, option, value)
            self.setTcpKeepAlive(True)
        self._next_check = self.reactor.callLater(DEAD_S, self._check)

    def _check(self) -> None:
        self._next_check = None
        if sys.platform == "linux":
            report = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            retransmissions, probes, silent_ms = _TCP_INFO.unpack(report)
            remaining_s = DEAD_S - silent_ms / 1000
            # Silence alone proves nothing: the kernel asks a peer that does not read only every two minutes.
            if remaining_s <= 0 and max(retransmissions, probes) >= PROBES:
                self.abortConnection()
            else:
                wait_s = remaining_s if remaining_s > 0 else self._interval_s
                self._next_check = self.reactor.callLater(wait_s, self._check)

    def connectionLost(self, reason: Failure) -> None:
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None
        super().connectionLost(reason)


class ProbingPort(Port):
    """A TCP port that closes the connections of dead peers."""

    transport: Any = _ProbedConnection
