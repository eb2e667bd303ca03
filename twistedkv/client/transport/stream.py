"""Streaming calls of a :class:`~twistedkv.client.transport.channel.Channel`."""

from collections import deque
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import CancelledError, Deferred

from twistedkv.client.transport.connection import GrpcClient
from twistedkv.client.transport.refusals import with_denied_keys
from twistedkv.errors import KVError
from twistedkv.pb.methods import Method
from twistedkv.protocols.grpc.client import DEFAULT_LIMITS, ClientStream, MessageLimits, Metadata

_MAX_UNREAD: Final = 16  # With this many unread messages, flow control stops the server.


class StreamingCall[Q: Message, R: Message]:
    """A streaming call. Iterate over it for the responses: ``async for response in stream``.

    The iteration ends when the server ends the stream, and raises a :class:`KVError` if it ends with an error.

    Args:
        client: the connection to the server.
        error_of: called with the status code and text of a stream that fails. Returns the error to raise.
        avoid_server: makes the channel use another server for its next calls.

    Attributes:
        on_draining: called whenever the iteration has to wait while :attr:`is_draining` is true.
    """

    def __init__(
        self,
        method: Method[Q, R],
        client: GrpcClient,
        metadata: Metadata,
        *,
        error_of: Callable[[int, str], KVError],
        avoid_server: Callable[[], None],
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> None:
        self._method = method
        self._client = client
        self._has_answered = False
        self._request: Q | None = None  # The latest request that was sent.
        self._error_of = error_of
        self._avoid_server = avoid_server
        self._unread: deque[R] = deque()
        self._end: Exception | None = None  # The exception with which the iteration ends.
        self._waiting: Deferred[None] | None = None
        self.on_draining: Callable[[], None] = lambda: None
        client.on_drain[self] = self._wake
        self._call: ClientStream = client.open_stream(
            method.path, self._on_message, self._on_end, metadata, limits=limits
        )

    @property
    def is_draining(self) -> bool:
        """Whether the channel has left this server for a faster one. The stream still works."""
        return self._client.is_draining

    def send(self, request: Q) -> None:
        """Send a request."""
        self._request = request
        self._call.send(request.SerializeToString())

    def half_close(self) -> None:
        """Tell the server that there are no more requests."""
        self._call.half_close()

    def cancel(self) -> None:
        """End the stream. An iteration in progress ends with a CANCELLED error."""
        self._call.cancel()

    def abandon(self) -> None:
        """End the stream because the server does not answer; the channel's next calls go to another one."""
        self._avoid_server()
        self.cancel()

    def __aiter__(self) -> StreamingCall[Q, R]:
        return self

    async def __anext__(self) -> R:
        while not self._unread:
            if self._end is not None:
                raise self._end
            self._waiting = Deferred()
            if self._client.is_draining:
                self.on_draining()
            try:
                await self._waiting
            except CancelledError:
                if not self._has_answered:  # The caller's own timeout may be the only sign that the server is dead.
                    self._client.doubt()
                raise
            finally:
                self._waiting = None
        message = self._unread.popleft()
        if len(self._unread) == _MAX_UNREAD // 2:
            self._call.resume()
        return message

    def _on_message(self, message: bytes) -> None:
        self._has_answered = True
        try:
            self._unread.append(self._method.response.FromString(message))
        except DecodeError:
            self._call.cancel()
            return
        if len(self._unread) >= _MAX_UNREAD:
            self._call.pause()
        self._wake()

    def _on_end(self, code: int, text: str) -> None:
        self._client.on_drain.pop(self, None)
        self._end = with_denied_keys(self._error_of(code, text), self._request) if code else StopAsyncIteration()
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None and not self._waiting.called:
            self._waiting.callback(None)
