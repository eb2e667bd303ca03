"""Answers a request of twisted.web from a coroutine, and sends the body only as fast as the client reads it.

A transport copies what it is given. So if a body of some megabytes were written as a whole, a change that ends hundreds
of blocking queries would need gigabytes.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer, IReactorTime
from twisted.python.failure import Failure
from twisted.web.server import NOT_DONE_YET, Request
from zope.interface import implementer

from twistedkv.scheduling.deferreds import DeferredGroup

IDLE_S: Final = 120  # The idle timeout, which is longer than the time between two requests of Prometheus.
PIECE_BYTES: Final = 64 << 10


def reply(request: Request, clock: IReactorTime, body_of: Callable[[Request], Awaitable[bytes]]) -> int:
    """Start the response, and return ``NOT_DONE_YET``. ``body_of`` is cancelled if the client of a read leaves."""
    is_open = True

    async def respond() -> None:
        await _send(request, await body_of(request), clock)

    def lost(_: Failure) -> None:
        nonlocal is_open
        is_open = False
        responding.cancel()

    def failed(failure: Failure) -> None:
        if is_open:
            request.processingFailed(failure)  # This also logs the failure.

    closed = request.notifyFinish()
    responding = Deferred.fromCoroutine(respond()).addErrback(failed)
    closed.addErrback(lost)
    return NOT_DONE_YET


async def _send(request: Any, body: bytes, clock: IReactorTime) -> None:
    request.setHeader(b"Content-Length", b"%d" % len(body))
    flow = _Flow()
    request.registerProducer(flow, True)
    for start in range(0, len(body), PIECE_BYTES):
        request.write(body[start : start + PIECE_BYTES])
        if flow.is_paused:  # Wait after the last piece too, or the responses to pipelined requests would pile up.
            try:
                await flow.resumed.add().addTimeout(IDLE_S, clock)
            except defer.TimeoutError:  # twisted.web has no timeout while a request is open.
                request.site.consul.report("aborted", request, f"the client has read nothing for {IDLE_S} s")
                request.transport.abortConnection()
                return
    request.unregisterProducer()
    request.finish()


@implementer(IPushProducer)
class _Flow:
    """A producer that tracks whether the buffer of a connection is full."""

    def __init__(self) -> None:
        self.is_paused = False
        self.resumed = DeferredGroup[None]()

    def pauseProducing(self) -> None:
        self.is_paused = True

    def resumeProducing(self) -> None:
        self.is_paused = False
        self.resumed.fire(None)

    def stopProducing(self) -> None:
        """Do nothing: the request reports the loss of its connection, too."""
