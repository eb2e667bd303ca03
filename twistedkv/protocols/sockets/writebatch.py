"""Collects connections that have output and flushes them together at the end of a reactor turn.

A batch of committed entries may answer a hundred calls on ten connections in one turn. Each connection should then
encrypt and call ``send`` only once.

A connection writes only one piece of a large response at a time. Connections with more to write, and those beyond
``MAX_AT_ONCE``, take turns by client, for a few milliseconds in each reactor turn. The response to a small request does
not wait for them.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final, Protocol

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.scheduling.fairness import ConnectionClient, FairQueue
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer

MAX_AT_ONCE: Final = 64  # At most this many connections are flushed at once.

_log = Logger(__name__)


class Flushable(Protocol):
    """A connection with buffered output."""

    sender: ConnectionClient

    def flush(self) -> None:
        """Send the buffered output. If there is a lot, send one piece, and call :meth:`WriteBatch.mark` again."""

    def abort(self) -> None:
        """Close the connection, because :meth:`flush` failed."""


class WriteBatch:
    """Flushes connections at the end of the outermost ``with write_batch:`` block.

    Args:
        slicer: runs the reading and writing that does not fit into one turn; by default, a new one.
    """

    def __init__(self, reactor: IReactorTime, slicer: Slicer | None = None) -> None:
        self.slicer = slicer or Slicer(reactor)
        self._reactor = reactor
        self._depth = 0
        self._marked: dict[Flushable, None] = {}
        self._scheduled = False
        self._queue: FairQueue[Flushable] = FairQueue()  # The connections that take turns.
        self._queued: set[Flushable] = set()  # The same connections, as a set.
        self._taking_turns = False

    def mark(self, connection: Flushable) -> None:
        """Flush ``connection`` when the ``with`` block ends; outside of one, on the next reactor turn."""
        self._marked[connection] = None
        if not self._depth and not self._scheduled:
            self._scheduled = True
            self._reactor.callLater(0, self._on_next_turn)

    def enqueue(self, connection: Flushable) -> None:
        """Flush ``connection`` after the others that have much to send; at once if there are none."""
        self._join((connection,))
        self._start_turns()

    def __enter__(self) -> None:
        self._depth += 1

    def __exit__(self, *exception: object) -> None:
        if self._depth == 1 and self._marked:
            self.flush()
        self._depth -= 1

    def _on_next_turn(self) -> None:
        self._scheduled = False
        self._depth += 1
        self.__exit__()

    def flush(self) -> None:
        """Flush the marked connections now, instead of at the end of the block."""
        marked, self._marked = self._marked, {}
        if len(marked) > MAX_AT_ONCE:
            self._marked = dict.fromkeys(islice(marked, MAX_AT_ONCE, None))
            marked = dict.fromkeys(islice(marked, MAX_AT_ONCE))
        for connection in marked:
            try:
                connection.flush()
                if connection.sender.listeners:
                    connection.sender.notify()
            except Exception:
                _abort(connection)
        if self._marked:
            self._join(self._marked)
            self._marked.clear()
            self._start_turns()

    def _join(self, connections: Iterable[Flushable]) -> None:
        for connection in connections:
            if connection not in self._queued:
                self._queued.add(connection)
                self._queue.append(connection.sender.client, connection)

    def _start_turns(self) -> None:
        if not self._taking_turns:
            self._taking_turns = True
            self.slicer.run(self._take_turns()).addErrback(lambda failure: _log.failure("cannot write", failure))

    def _take_turns(self) -> Steps[None]:
        try:
            self._flush_next()
            while self._queue:
                yield
                self._flush_next()
        finally:
            self._taking_turns = False

    def _flush_next(self) -> None:
        """Flush the first connection of the queue. Those that it marks, usually itself, join the queue."""
        connection = self._queue.popleft()
        self._queued.remove(connection)
        marked, self._marked = self._marked, {}
        self._depth += 1
        try:
            connection.flush()
            connection.sender.notify()
        except Exception:
            _abort(connection)
        finally:
            self._depth -= 1
            self._join(self._marked)
            self._marked = marked


def _abort(connection: Flushable) -> None:
    """Log the current exception and close the connection that raised it."""
    _log.failure("cannot flush a connection")
    connection.abort()
