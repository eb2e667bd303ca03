"""Memory that the streams of one connection take turns to use."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from twistedkv.protocols.http2.streams import HTTP2Stream

_ADMITTED_AT_ONCE: Final = 64  # Admitting a stream may run a request, so other connections get a turn after this many.


class Shares:
    """Streams get a share while the shares are below the limit, so the last one may exceed it.

    Streams that wait for similar sizes keep their order. These groups take turns, so that a small request does not wait
    for a burst of large ones.

    Attributes:
        sizes: the share of each stream that has one.
        used_bytes: their sum, and what was released since the last :meth:`admit`, because that may not be sent yet.
        waiting: the group of each stream that waits.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.sizes: dict[HTTP2Stream, int] = {}
        self.waiting: dict[HTTP2Stream, int] = {}
        self._released_bytes = 0
        self._groups: dict[int, OrderedDict[HTTP2Stream, tuple[int, Callable[[], None]]]] = {}

    @property
    def can_admit(self) -> bool:
        """Whether :meth:`admit` would give a stream its share."""
        return bool(self.waiting) and self.can_admit_below(self.limit_bytes)

    def can_admit_below(self, limit_bytes: int) -> bool:
        """Whether it would do so with another limit."""
        return bool(self.waiting) and self.used_bytes - self._released_bytes < limit_bytes

    def ask(self, stream: HTTP2Stream, size_bytes: int, admitted: Callable[[], None]) -> None:
        """Call ``admitted`` when the stream has its share; at once if it has one already."""
        if stream in self.sizes or (self.used_bytes < self.limit_bytes and not self.waiting):
            self.take(stream, size_bytes)
            admitted()
        else:
            self.enqueue(stream, size_bytes, admitted)

    def enqueue(self, stream: HTTP2Stream, size_bytes: int, admitted: Callable[[], None]) -> None:
        """Let a stream wait for :meth:`admit`, even if there is room."""
        if stream not in self.waiting:
            group = self.waiting[stream] = size_bytes.bit_length() // 2
            self._groups.setdefault(group, OrderedDict())[stream] = (size_bytes, admitted)

    def take(self, stream: HTTP2Stream, size_bytes: int) -> None:
        """Give a stream a share of this size, whatever the limit is."""
        if self.waiting:
            self._end_wait(stream)
        self.used_bytes += size_bytes - self.sizes.get(stream, 0)
        self.sizes[stream] = size_bytes

    def release(self, stream: HTTP2Stream) -> None:
        """End the stream's share or its wait, if it has any."""
        if self.waiting:
            self._end_wait(stream)
        self._released_bytes += self.sizes.pop(stream, 0)

    def admit(self) -> None:
        """Give what was released to the streams that wait."""
        self.used_bytes -= self._released_bytes
        self._released_bytes = 0
        count = 0
        while self.waiting and self.used_bytes < self.limit_bytes and count < _ADMITTED_AT_ONCE:
            count += 1
            group = next(iter(self._groups))
            queue = self._groups[group] = self._groups.pop(group)
            stream, (size_bytes, admitted) = next(iter(queue.items()))
            self.take(stream, size_bytes)
            admitted()

    def _end_wait(self, stream: HTTP2Stream) -> None:
        group = self.waiting.pop(stream, None)
        if group is not None:
            del self._groups[group][stream]
            if not self._groups[group]:
                del self._groups[group]
