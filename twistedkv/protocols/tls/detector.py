"""Serves TLS and plaintext on one port. The first byte from the client tells which one it uses.

etcd does the same if two client URLs differ only in their scheme (``server/embed/serve.go``, with cmux).
"""

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall, IProtocol, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.policies import TimeoutMixin
from twisted.python.failure import Failure

from twistedkv.protocols.sockets.readiness import has_input

TLS_HANDSHAKE: Final = 22  # The ContentType of RFC 8446 §5.1. HTTP/1.1 and HTTP/2 start with a letter instead.


class TLSDetector(TimeoutMixin, Protocol):
    """The protocol of a new connection until its first byte arrives; then it is replaced.

    Args:
        choose: creates the new protocol; its second argument is whether the client uses TLS.
        on_closed: called instead if the connection closes first.
        timeout_s: the connection is closed if nothing arrives within this time.
    """

    transport: Any  # This is a TCP transport, whose ``protocol`` can be replaced.

    def __init__(
        self,
        clock: IReactorTime,
        choose: Callable[[TLSDetector, bool], IProtocol],
        on_closed: Callable[[TLSDetector], None],
        timeout_s: float,
    ) -> None:
        self._clock = clock
        self._choose = choose
        self._on_closed = on_closed
        self._timeout_s = timeout_s

    def connectionMade(self) -> None:
        self.setTimeout(self._timeout_s)

    def dataReceived(self, data: bytes) -> None:
        self.setTimeout(None)
        chosen = self._choose(self, data[0] == TLS_HANDSHAKE)
        self.transport.protocol = chosen
        chosen.makeConnection(self.transport)
        chosen.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.setTimeout(None)
        self._on_closed(self)

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.transport.abortConnection()

    def timeoutConnection(self) -> None:
        if not has_input(self.transport):  # Otherwise the member is late, and reads the connection in its next turn.
            self.abortConnection()

    def callLater(self, period: float, func: Callable[[], None]) -> IDelayedCall:
        return self._clock.callLater(period, func)
