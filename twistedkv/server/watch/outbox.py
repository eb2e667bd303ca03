"""The messages of one watch stream, in order, on their way to its call.

A stream that had room when a batch reached it takes the events of that batch for all its watches, and holds them by
reference while the call is full. Otherwise the first watches would fill the call, and the batch would be read and
encoded again and again for the others.
"""

from collections import deque
from collections.abc import Callable

from twistedkv.errors import Code, RPCError
from twistedkv.protocols.rpc import Call
from twistedkv.scheduling.slices import Steps
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.state.watch.events import SHARED_BYTES, EncodedResponse
from twistedkv.state.watch.recent import BATCH_BYTES

HELD_BYTES = 2 * BATCH_BYTES  # When different responses of this total size are held, further watches fall behind.
MAX_RESPONSE_BYTES = 2**31 - 100  # No client parses a message of 2 GiB (etcd v3rpc/grpc.go, maxSendBytes).

_COLLECT_BYTES = 8 << 10  # Events are sent together up to this size. More would save little.


class StreamOutbox:
    """Sends the messages of a watch stream as fast as the client reads them.

    Args:
        has_room: called when nothing is held any more, and the call is writable again.
    """

    def __init__(self, call: Call, delivery: EventDelivery, has_room: Callable[[], None]) -> None:
        self._call = call
        self._delivery = delivery
        self._has_room = has_room
        self._collected: list[bytes] = []  # The messages of several watches, to be sent together.
        self._collected_bytes = 0
        # The held messages follow the collected ones. Each is a watch's id field and a response, or a whole message and
        # None.
        self._held: deque[tuple[bytes, EncodedResponse | None]] | None = None
        self._held_bytes = 0
        self._last_held: list[EncodedResponse] | None = None  # Holding these for another watch needs next to no memory.
        self._batch = 0  # The last batch that found room.
        self._resuming = False
        self._closed = False

    def accepts(self, batch: int) -> bool:
        """Whether there is room for events of this batch."""
        if self._closed:
            return False
        return (self._held is None and self._call.writable) or (batch == self._batch and self._held_bytes < HELD_BYTES)

    def send_events(self, batch: int, id_field: bytes, responses: list[EncodedResponse]) -> bool:
        """Send or hold all ``responses``, or none. Returns False if there is no room. Call it within a slice."""
        if self._held is None and not self._closed and self._call.writable:
            self._batch = batch
            response = responses[0]
            # This is the usual case; see _send_response.
            if response.size < SHARED_BYTES and response is responses[-1]:
                if not self._collected:
                    self._delivery.after_slice.append(self._flush)
                self._collected.append(response.messages.get(id_field) or response.join(id_field))
                self._collected_bytes += response.size
                if self._collected_bytes >= _COLLECT_BYTES:
                    self._flush()
                return True
            for number, response in enumerate(responses):
                if number and not self._call.writable:
                    self._hold(id_field, responses[number:])
                    break
                self._send_response(id_field, response)
        elif self.accepts(batch) or (responses is self._last_held and batch == self._batch):
            self._hold(id_field, responses)
        else:
            return False
        return True

    def send(self, message: bytes) -> None:
        """Send a message without events after all earlier ones, even if there is no room."""
        if self._held is None:
            self._flush()
            self._call.send(message)
        else:
            self._held.append((message, None))

    def resume(self) -> None:
        """Continue sending, because the call is writable again."""
        if self._held is None:
            self._delivery.backlog.discard(self._call)
            self._has_room()
        elif not self._resuming:
            self._resuming = True
            self._delivery.start(self._send_held(self._held), self._call.client)

    def close(self) -> None:
        """Accept no more events, and drop what is held."""
        self._closed = True
        self._held = self._last_held = None
        # The stream refers to this outbox, and a cycle would keep the call and its connection alive.
        self._has_room = lambda: None
        self._delivery.backlog.discard(self._call)

    def _hold(self, id_field: bytes, responses: list[EncodedResponse]) -> None:
        if self._held is None:
            self._held = deque()
        self._held += [(id_field, response) for response in responses]
        if responses is not self._last_held:
            self._last_held = responses
            self._held_bytes += sum(response.size for response in responses)
            self._delivery.backlog.add(self._call, responses)

    def _send_held(self, held: deque[tuple[bytes, EncodedResponse | None]]) -> Steps[None]:
        budget = self._delivery.budget
        while held and not self._closed and self._call.writable:
            first, response = held.popleft()
            if response is None:
                self._flush()
                self._call.send(first)
            else:
                self._send_response(first, response)
                budget.spend(len(response.parts) - 1, response.size if response.size < SHARED_BYTES else 0)
            if budget.spend(1) and held:
                yield
        self._resuming = False
        if not held:
            self._held, self._held_bytes, self._last_held = None, 0, None
            if self._call.writable:
                self.resume()

    def _send_response(self, id_field: bytes, response: EncodedResponse) -> None:
        if response.size > MAX_RESPONSE_BYTES:
            self._flush()
            text = f"twistedkv: the events of one revision have {response.size} bytes; watch with fragment"
            self._call.interrupt(RPCError(Code.RESOURCE_EXHAUSTED, text))
            return
        if response.size >= SHARED_BYTES:
            self._flush()
            self._call.send_parts([response.header + id_field, *response.parts])
            if not self._call.writable:
                self._delivery.backlog.add(self._call, (response,))
            return
        if not self._collected:
            self._delivery.after_slice.append(self._flush)
        self._collected.append(response.messages.get(id_field) or response.join(id_field))
        self._collected_bytes += response.size
        if self._collected_bytes >= _COLLECT_BYTES:
            self._flush()

    def _flush(self) -> None:
        if self._collected:
            messages, self._collected, self._collected_bytes = self._collected, [], 0
            self._call.send_all(messages)
