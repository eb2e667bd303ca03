"""Receives the bodies of HTTP/1.1 requests in pieces."""

from typing import Any, Protocol

from twisted.internet.defer import Deferred


class BodySink(Protocol):
    """Receives the body of one request in pieces."""

    def take(self, data: bytes) -> None:
        """Process one piece, which is never empty."""

    def complete(self) -> None:
        """The body is complete."""


class BodyReader:
    """A :class:`BodySink` for a coroutine. While it does not read, the connection is not read either.

    Args:
        transport: the transport of the connection.
    """

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self._parts: list[bytes] = []  # The data that was received, but not read yet.
        self._is_complete = False
        self._reader: Deferred[None] | None = None  # This is set while the coroutine waits for more data.

    async def read(self) -> bytes:
        """Return what has arrived, after waiting for it if necessary; empty at the end of the body."""
        if not self._parts and not self._is_complete:
            self._reader = Deferred()
            await self._reader
        elif self._parts:
            self._transport.resumeProducing()
        data = b"".join(self._parts)
        self._parts.clear()
        return data

    async def read_at_least(self, size: int) -> bytes:
        """Read ``size`` bytes or more; fewer at the end of the body."""
        parts: list[bytes] = []
        while size > 0 and (part := await self.read()):
            parts.append(part)
            size -= len(part)
        return b"".join(parts)

    def take(self, data: bytes) -> None:
        self._parts.append(data)
        if self._reader is None:
            self._transport.pauseProducing()
        else:
            self._wake()

    def complete(self) -> None:
        self._is_complete = True
        if self._parts:
            self._transport.resumeProducing()  # What follows is the next request.
        self._wake()

    def _wake(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.callback(None)
