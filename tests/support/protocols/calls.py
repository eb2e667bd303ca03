"""A call that records what its handler does with it."""

from twistedkv.errors import KVError
from twistedkv.protocols.rpc import Call, CallHeaders, CallPeer, ServerMethod


class RecordedCall(Call):
    """A call without a transport.

    Args:
        method: the called method.
        message: the request of a UNARY or SERVER_STREAM method.
    """

    def __init__(self, method: ServerMethod, message: bytes = b"", metadata: dict[str, str] | None = None) -> None:
        super().__init__(
            method, CallHeaders.of(method.path, metadata or {}), CallPeer("192.0.2.7", 4711, None, True), message
        )
        self.sent: list[bytes] = []
        self.error: BaseException | None = None
        self.room = True

    @property
    def writable(self) -> bool:
        return self.room

    def run(self) -> RecordedCall:
        """Call the handler as a transport does: a raised error becomes the call's status."""
        try:
            self.method.handler(self)
        except KVError as error:
            self.fail(error)
        return self

    def reply(self, message: bytes) -> None:
        if not self.done:
            self.sent.append(message)
            self.done = True

    def fail(self, error: BaseException) -> None:
        if not self.done:
            self.error = error
            self.done = True

    def send(self, message: bytes) -> None:
        if not self.done:
            self.sent.append(message)

    def finish(self) -> None:
        self.done = True

    def leave(self) -> None:
        """End the call as a transport does when the client goes away."""
        assert self.on_cancel is not None
        self.cancel_after(self._left)

    def _left(self) -> None:
        self.done = True
        self.forget_callbacks()

    def read(self) -> None:
        """Make room for more messages, as a transport does when the client has read the earlier ones."""
        self.room = True
        assert self.on_writable is not None
        self.on_writable()


class SlowCall(RecordedCall):
    """A client that reads only as much as the test takes from ``unread_bytes``."""

    unread_bytes = 0

    @property
    def unsent_bytes(self) -> int:
        return self.unread_bytes

    def reply(self, message: bytes) -> None:
        super().reply(message)
        self.unread_bytes += len(message)

    def abandon(self) -> None:
        self.unread_bytes = 0
        self.sent.clear()
        super().abandon()


class NarrowCall(RecordedCall):
    """A client that accepts one message at a time."""

    def send(self, message: bytes) -> None:
        super().send(message)
        self.room = False
