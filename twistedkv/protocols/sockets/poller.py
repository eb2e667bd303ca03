"""Reads many connections with little overhead, through an epoll instance of its own.

For each readable descriptor the reactor enters a logging context, checks whether the connection is still open, and
makes several more calls. That is a tenth of the cost of a small request. An epoll instance is itself a file descriptor
that is readable whenever one of its descriptors is (epoll(7)). So the reactor watches only our epoll instance, and we
read the connections directly.

A group of connections is read and decrypted before any of its requests is processed. The processor's caches are too
small for the code of both steps, so alternating between them would cost a tenth of a small request.

The responses are sent together. If they were sent one by one, a client would wake up for each, which costs more than
the rest of the system call, especially in a virtual machine. ``MAX_HELD_S`` limits how long a response may wait.

Many connections, or many requests on one of them, are served over several turns of the reactor. While several clients
use the member, what is left after the first millisecond waits in the queue of its client, and other clients are read
meanwhile.
"""

import select
import sys
from collections import deque
from time import perf_counter
from typing import Any, Final, Protocol

from twisted.internet.interfaces import IReactorFDSet, IReadDescriptor
from twisted.internet.main import CONNECTION_LOST
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.fairness import ConnectionClient, FairQueue
from twistedkv.scheduling.slices import Steps

GROUP: Final = 16  # This many connections are read together. Their data is in memory at the same time.
DELIVERED_BYTES: Final = 16 << 10  # This much is delivered at a time, which can be several hundred requests.
SHARED_DELIVERED_BYTES: Final = 4 << 10  # This replaces DELIVERED_BYTES while several clients use the member.
MAX_HELD_S: Final = 0.001  # How long a response may wait while other connections are served.
# If more connections are queued, epoll stops reporting them. Otherwise each turn would have to skip thousands.
MAX_POLLED_IN_QUEUES: Final = 64
# On other systems, the reactor reads the connections.
SUPPORTED: Final = sys.platform == "linux" and hasattr(select, "epoll")

_log = Logger()


class Pollable(Protocol):
    """A connection that a :class:`Poller` can read."""

    sender: ConnectionClient

    def receive(self) -> bytes:
        """Read once; there is data, or the connection has ended. Returns decrypted data for :meth:`deliver`, if any."""

    def deliver(self, data: bytes) -> None:
        """Process the data. The connection may have been closed since it was read."""

    def lost(self, reason: Failure) -> None:
        """Close the connection because of ``reason``."""


@implementer(IReadDescriptor)
class Poller:
    """Reads all readable connections, in order. Level-triggered: unread data is reported again.

    The epoll instance exists only while there are connections.

    Args:
        reactor: watches the epoll instance.
        write_batch: sends the responses together.
        takes_turns: whether connections wait in the queues of their clients. This is true for the client port.
    """

    def __init__(self, reactor: IReactorFDSet, write_batch: WriteBatch, *, takes_turns: bool = False) -> None:
        self._takes_turns = takes_turns
        self._contention = write_batch.slicer.contention
        self._reactor = reactor
        self._write_batch = write_batch
        self._epoll: Any = None  # This is a select.epoll, a type that does not exist on every platform.
        self._connections: dict[int, Pollable] = {}
        self._ready: deque[tuple[int, int]] = deque()  # The descriptors that were polled, but not read yet.
        self._received: deque[tuple[int, Pollable, bytes]] = deque()  # The data that was read, but not delivered yet.
        # The postponed work of each client. The data is empty if the connection was not read yet.
        self._queues: FairQueue[tuple[int, Pollable, bytes]] = FairQueue()
        # The connections in _queues. They must not be read again, or their data could get out of order.
        self._queued: set[Pollable] = set()
        self._disabled: set[int] = set()  # The descriptors of queued connections that epoll does not report.
        self._is_serving_queues = False

    def add(self, descriptor: int, connection: Pollable) -> None:
        """Start reading a connection; does nothing if it was already added.

        Raises:
            OSError: the kernel refuses the descriptor; nothing has changed.
        """
        if sys.platform != "linux":
            raise OSError("only Linux has epoll")
        if descriptor in self._connections:
            return
        if self._epoll is None:
            self._epoll = select.epoll()
            try:
                self._epoll.register(descriptor, select.EPOLLIN)
                self._reactor.addReader(self)
            except BaseException:
                self._close()
                raise
        else:
            self._epoll.register(descriptor, select.EPOLLIN)
        self._connections[descriptor] = connection

    def remove(self, descriptor: int) -> None:
        """Stop reading a connection. The descriptor should still be open."""
        if self._connections.pop(descriptor, None) is None:
            return
        self._disabled.discard(descriptor)
        if self._connections:
            try:
                self._epoll.unregister(descriptor)
            except OSError:
                return  # The descriptor is already closed.
        else:
            self._reactor.removeReader(self)
            self._close()

    def _close(self) -> None:
        self._epoll.close()
        self._epoll = None

    # Called by the reactor.

    def fileno(self) -> int:
        """The descriptor of the epoll instance; -1 while there is none."""
        return -1 if self._epoll is None else int(self._epoll.fileno())

    def doRead(self) -> None:
        """Serve the connections that are readable, unless those of an earlier turn are not served yet."""
        if self._ready or self._received:
            return
        if self._queues:
            self._poll_beside_queues()
        else:
            self._ready += self._epoll.poll(0)
        is_shared = self._contention.was_shared and self._takes_turns and self._contention.is_shared
        # The more writes there are in a turn, the fewer syncs the log needs, so poll again. A single client is spared
        # that cost.
        polls = len(self._ready) > 1 and not self._queues
        if self._serve(polls, SHARED_DELIVERED_BYTES if is_shared else DELIVERED_BYTES):
            return
        if is_shared:
            self._postpone()
        else:
            self._run(self._serve_rest())

    def logPrefix(self) -> str:
        return "connections"

    def connectionLost(self, reason: Failure) -> None:
        """Close our connections when the reactor stops, because the reactor does not know them."""
        for connection in list(self._connections.values()):
            connection.lost(reason)

    def _run(self, steps: Steps[None]) -> None:
        rest = self._write_batch.slicer.run(steps)
        rest.addErrback(lambda failure: _log.failure("cannot read the connections", failure))

    def _serve_rest(self) -> Steps[None]:
        while not self._serve(polls=False, piece_bytes=DELIVERED_BYTES):
            yield

    def _serve(self, polls: bool, piece_bytes: int) -> bool:
        """Read and deliver for MAX_HELD_S, and send the responses. Returns whether nothing is left.

        Args:
            polls: also serve connections that become readable meanwhile.
            piece_bytes: how much is delivered at a time.
        """
        ready, received = self._ready, self._received
        with self._write_batch:
            until_s = perf_counter() + MAX_HELD_S
            while ready or received:
                if not received:
                    self._receive_group()
                if received:
                    descriptor, connection, data = received.popleft()
                    if len(data) > piece_bytes:
                        received.appendleft((descriptor, connection, data[piece_bytes:]))
                        data = data[:piece_bytes]
                    try:
                        connection.deliver(data)
                    except Exception:
                        self._drop(descriptor, connection)
                if perf_counter() > until_s:
                    break
                if polls and not (ready or received) and self._epoll is not None:
                    ready += self._epoll.poll(0)
                    polls = len(ready) > 1
        return not (ready or received)

    def _receive_group(self) -> None:
        """Read the next connections. One without data ends the group, because a TLS handshake takes long."""
        ready, received = self._ready, self._received
        while ready and len(received) < GROUP:
            descriptor, _ = ready.popleft()
            connection = self._connections.get(descriptor)
            if connection is None:
                continue  # It was closed while another connection was served.
            try:
                data = connection.receive()
            except Exception:
                self._drop(descriptor, connection)
                return
            if not data:
                return
            received.append((descriptor, connection, data))

    # The following methods are used while several clients use the member.

    def _poll_beside_queues(self) -> None:
        """Find the readable connections. Only those of clients with nothing queued are served at once."""
        for descriptor, events in self._epoll.poll(0):
            connection = self._connections.get(descriptor)
            if connection is None:
                continue
            if connection in self._queued:
                if len(self._queued) > MAX_POLLED_IN_QUEUES and descriptor not in self._disabled:
                    self._epoll.modify(descriptor, 0)
                    self._disabled.add(descriptor)
            elif self._queues.waiting(connection.sender.client):
                self._enqueue(descriptor, connection, b"")
            else:
                self._ready.append((descriptor, events))

    def _postpone(self) -> None:
        """Put all that is not served yet into the queues of its clients."""
        while self._received:
            self._enqueue(*self._received.popleft())
        while self._ready:
            descriptor, _ = self._ready.popleft()
            if descriptor in self._connections:
                self._enqueue(descriptor, self._connections[descriptor], b"")
        if self._queues and not self._is_serving_queues:
            self._is_serving_queues = True
            self._run(self._serve_queues())

    def _enqueue(self, descriptor: int, connection: Pollable, data: bytes) -> None:
        self._queued.add(connection)
        self._queues.append(connection.sender.client, (descriptor, connection, data))

    def _serve_queues(self) -> Steps[None]:
        try:
            while self._queues:
                yield  # Yield first, because this turn has already had its millisecond.
                with self._write_batch:
                    until_s = perf_counter() + MAX_HELD_S
                    while self._queues and perf_counter() <= until_s:
                        self._serve_next()
        finally:
            self._is_serving_queues = False

    def _serve_next(self) -> None:
        """Deliver a piece of data for the client whose turn it is."""
        descriptor, connection, data = self._queues.popleft()
        self._queued.remove(connection)
        try:
            if descriptor in self._disabled and sys.platform == "linux":
                self._disabled.remove(descriptor)
                self._epoll.modify(descriptor, select.EPOLLIN)
            # A connection that is no longer registered is paused or closed.
            if not data and self._connections.get(descriptor) is connection:
                data = connection.receive()
            if len(data) > SHARED_DELIVERED_BYTES:
                self._queued.add(connection)
                self._queues.appendleft(
                    connection.sender.client, (descriptor, connection, data[SHARED_DELIVERED_BYTES:])
                )
            if data:
                connection.deliver(data[:SHARED_DELIVERED_BYTES])
        except Exception:
            self._drop(descriptor, connection)

    def _drop(self, descriptor: int, connection: Pollable) -> None:
        """Log the current exception and close the connection that raised it."""
        _log.failure("cannot read a connection")
        self.remove(descriptor)
        try:
            connection.lost(Failure(CONNECTION_LOST))
        except Exception:
            _log.failure("cannot close a connection")
