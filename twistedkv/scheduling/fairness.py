"""Fair scheduling of clients: their identity, the detection of contention, and a round-robin queue.

Wherever work waits in a member, it waits in the queue of its client. So a client that sends a thousand requests delays
another client no more than one that sends one. A client that is alone gets the whole member.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

type Client = str
"""The identity of a client: its user, else the name in its certificate, else its address.

Each kind has its own prefix.
"""

MEMBER: Final[Client] = ""  # This stands for the member's own work, which takes turns like one more client.
SHARED_FOR_S: Final = 5.0  # How long a member counts as shared after two clients have used it.
# After this many new clients, a busy client has a turn, so that a stream of new clients starves nobody.
NEW_IN_A_ROW: Final = 4


def client_of(user: str, common_name: str | None, host: str) -> Client:
    """The client that a user, a certificate and an address stand for; the first two may be empty."""
    if user:
        return "user " + user
    return "certificate " + common_name if common_name else "address " + host


class ConnectionClient:
    """The client in whose turns a connection's input and output run: the user of its last call, if it had one.

    Attributes:
        dropped_calls: the calls of a closed connection that are not cancelled yet. Meanwhile, none should be begun.
        listeners: :meth:`notify` calls the values. They must not change this dictionary.
    """

    __slots__ = ("client", "dropped_calls", "listeners", "user")

    def __init__(self, client: Client) -> None:
        self.client = client
        self.user = ""
        self.dropped_calls = 0
        self.listeners: dict[object, Callable[[], None]] = {}

    def notify(self) -> None:
        """Tell the listeners that the connection may have sent or discarded output, or has cancelled a dropped call."""
        for listener in self.listeners.values():
            listener()

    def identify(self, user: str) -> None:
        """Record that a call on the connection is from ``user``.

        Does nothing if no port has accepted the connection.
        """
        if user and self.client != MEMBER:
            self.user, self.client = user, client_of(user, None, "")


class ContentionDetector:
    """Knows whether more than one client has used the member lately.

    Smaller portions of work make the waits shorter, but cost throughput. So they are only used while that helps
    somebody.

    Attributes:
        last: the client that was noted last. Callers on the hot path skip :meth:`note` for it.
        was_shared: the last computed value of :attr:`is_shared`, which is quicker to read. If it is false,
            :attr:`is_shared` is false, too.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.last = MEMBER
        self.was_shared = False
        self._last_change_s = 0.0

    def note(self, client: Client) -> None:
        """Record that ``client`` has sent something."""
        if client in (self.last, MEMBER):
            return
        if self.last != MEMBER:
            self._last_change_s = self._now_s()
            self.was_shared = True
        self.last = client

    @property
    def is_shared(self) -> bool:
        """Whether one client has followed another within the last ``SHARED_FOR_S``."""
        if self.was_shared:
            self.was_shared = 0 <= self._now_s() - self._last_change_s < SHARED_FOR_S
        return self.was_shared


class FairQueue[T]:
    """A round-robin queue: clients take turns, and each client's items keep the order of their arrival.

    A client that had nothing waiting goes before those that were served and have more, as a new flow does in RFC 8290
    §4.2. To be new again, a client has to miss a turn, so nobody gains by sending one item at a time.
    """

    def __init__(self) -> None:
        # The queues of the clients in _new and _served. A queue may be empty.
        self._queues: dict[Client, deque[T]] = {}
        self._new: deque[Client] = deque()
        self._served: deque[Client] = deque()
        self._new_in_a_row = 0
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        """All items, client by client."""
        for queue in self._queues.values():
            yield from queue

    def waiting(self, client: Client) -> int:
        """How many items of ``client`` wait."""
        queue = self._queues.get(client)
        return 0 if queue is None else len(queue)

    def append(self, client: Client, item: T) -> None:
        """Put ``item`` at the end of the client's queue."""
        self._queue(client).append(item)
        self._count += 1

    def appendleft(self, client: Client, item: T) -> None:
        """Put ``item`` at the front of the client's queue."""
        self._queue(client).appendleft(item)
        self._count += 1

    def popleft(self) -> T:
        """Take the first item of the client whose turn it is.

        Raises:
            IndexError: the queue is empty.
        """
        while True:
            takes_new = bool(self._new) and (self._new_in_a_row < NEW_IN_A_ROW or not self._served)
            client = self._new.popleft() if takes_new else self._served.popleft()
            queue = self._queues[client]
            if queue:
                break
            del self._queues[client]
        self._new_in_a_row = self._new_in_a_row + 1 if takes_new else 0
        self._served.append(client)
        self._count -= 1
        return queue.popleft()

    def _queue(self, client: Client) -> deque[T]:
        queue = self._queues.get(client)
        if queue is None:
            queue = self._queues[client] = deque()
            self._new.append(client)
        return queue
