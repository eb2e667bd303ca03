"""Carries out the writes that have arrived on a connection, even if the client has closed it."""

from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel

WRITES: Final = (b"PUT", b"DELETE")
MAX_DRAINING: Final = 10_000  # Closed connections need their own limit, because the port no longer counts them.


class DrainingChannel(HTTPChannel):
    """A connection whose loss cancels its reads and an incomplete request, but not its writes.

    Args:
        draining: the closed connections of the site that still have writes, oldest first.
    """

    factory: Any

    def __init__(self, draining: list[DrainingChannel]) -> None:
        super().__init__()
        self.is_closed = False
        self._draining = draining

    def connectionMade(self) -> None:
        super().connectionMade()
        self._host = super().getHost()

    def getHost(self) -> Any:
        return self._host  # Each request asks for this address, and a closed socket has none.

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closed = True
        Deferred.fromCoroutine(self._drain(reason))

    async def _drain(self, reason: Failure) -> None:
        self._draining.append(self)
        try:
            while self._handlingRequest and self.requests:  # The end of a request starts the next pipelined one.
                request = self.requests[0]
                if request.method not in WRITES or request.startedWriting:
                    request.connectionLost(reason)
                    self.unregisterProducer()
                    self.requestDone(request)
                elif len(self._draining) <= MAX_DRAINING:
                    await request.notifyFinish()
                else:
                    problem = f"its client has left, and {MAX_DRAINING} such writes are pending"
                    self.factory.consul.report("cancelled", request, problem)
                    break
        finally:
            self._draining.remove(self)
            super().connectionLost(reason)
