"""Checks of all connections of a port, in which one connection's error does not affect the others."""

from collections.abc import Callable, Iterable
from typing import Protocol

from twisted.logger import Logger

_log = Logger()


class AbortableConnection(Protocol):
    """A connection that can be closed at once."""

    def abort(self) -> None:
        """Close the connection, and discard its output."""


def sweep[Connection: AbortableConnection](
    connections: Iterable[Connection], check: Callable[[Connection], object]
) -> None:
    """Call ``check`` for each connection. If it raises an exception, log that and close only this connection."""
    for connection in list(connections):  # Iterate over a copy, because a check may close its connection.
        try:
            check(connection)
        except Exception:
            _log.failure("closing a connection that cannot be checked")
            connection.abort()
