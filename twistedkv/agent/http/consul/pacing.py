"""Passes a burst of requests on to the cluster as fast as it responds, so that they do not time out in its queues."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import NO_REPLY, Code, RPCError

MAX_RUNNING_BYTES: Final = 4 << 20
_REQUEST_BYTES: Final = 8 << 10  # Each request counts this much in addition to its body.


class RequestPacer:
    """Starts requests in the order of their arrival. One fails unsent if none has succeeded for ``timeout_s``."""

    def __init__(self, clock: IReactorTime, timeout_s: float) -> None:
        self._clock = clock
        self._timeout_s = timeout_s
        self._waiting: deque[Deferred[None]] = deque()
        self._running_bytes = 0
        self._succeeded_s = 0.0

    async def run[T](self, work: Callable[[], Awaitable[T]], body: bytes = b"") -> T:
        """Call ``work`` when the request with this body has its turn."""
        if self._waiting or self._running_bytes >= MAX_RUNNING_BYTES:
            arrived_s = self._clock.seconds()
            self._waiting.append(Deferred())
            await self._waiting[-1]
            if self._clock.seconds() - max(arrived_s, self._succeeded_s) >= self._timeout_s:
                raise RPCError(Code.UNAVAILABLE, f"{NO_REPLY} {self._timeout_s:g} s to earlier requests")
        self._running_bytes += _REQUEST_BYTES + len(body)
        try:
            result = await work()
            self._succeeded_s = self._clock.seconds()
            return result
        finally:
            self._running_bytes -= _REQUEST_BYTES + len(body)
            if self._waiting:  # A direct call would let the stack grow with each request that ends at once.
                self._clock.callLater(0, self._start_next)

    def _start_next(self) -> None:
        while self._waiting and self._running_bytes < MAX_RUNNING_BYTES:
            self._waiting.popleft().callback(None)
