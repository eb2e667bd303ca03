"""Limits the events that wait for clients which do not read, for all watch streams of a member together.

A full stream holds at most one batch, which it usually shares with other streams. But many streams may each have become
full at a different batch. If their events exceed the limit, the streams that have been full for the longest time are
ended. Their clients lose nothing: they watch again from the last revision that they have received.
"""

from collections import Counter
from collections.abc import Iterable

from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.protocols.rpc import Call
from twistedkv.state.watch.events import EncodedResponse

BACKLOG_BYTES = 512 << 20  # The limit for unread events. Beyond it, the stream that has been full longest ends.


class WatchBacklog:
    """The responses that full streams hold. A response counts once, however many streams hold it."""

    def __init__(self, memory: MemoryAccount) -> None:
        self._memory = memory
        # The responses of each stream, in the order in which the streams became full.
        self._responses: dict[Call, dict[EncodedResponse, None]] = {}
        self._stream_bytes: dict[Call, int] = {}
        self._holders = Counter[EncodedResponse]()
        self.total_bytes = 0

    @property
    def held_bytes(self) -> int:
        """The size of the held responses, which is at most :data:`BACKLOG_BYTES`.

        The largest stream does not count, because a revision may have any size.
        """
        return self.total_bytes - max(self._stream_bytes.values(), default=0)

    def add(self, call: Call, responses: Iterable[EncodedResponse]) -> None:
        """Record that a stream holds these responses until its client reads. This may end any stream, even this one."""
        if call.done:
            return
        held = self._responses.setdefault(call, {})
        size_bytes = self._stream_bytes.get(call, 0)
        for response in responses:
            if response in held:
                continue
            held[response] = None
            size_bytes += response.size
            self._holders[response] += 1
            if self._holders[response] == 1:
                self.total_bytes += response.size
        self._stream_bytes[call] = size_bytes
        limit_bytes = self._memory.allowance(BACKLOG_BYTES, self.total_bytes)
        while self.total_bytes > limit_bytes and self.held_bytes > limit_bytes:
            self._abandon(next(iter(self._responses)))

    def discard(self, call: Call) -> None:
        """Forget a stream's responses, because the client has read everything, or the stream has ended."""
        self._stream_bytes.pop(call, None)
        for response in self._responses.pop(call, ()):
            self._holders[response] -= 1
            if not self._holders[response]:
                del self._holders[response]
                self.total_bytes -= response.size

    def _abandon(self, call: Call) -> None:
        call.peer.report("unread_events", "ended a watch stream", "too many events are waiting for clients")
        self.discard(call)
        call.abandon()
