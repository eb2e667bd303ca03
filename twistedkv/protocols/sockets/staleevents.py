"""Keeps the pending event of a closed socket from reaching a new port.

Twisted polls for a list of events, and looks up each one's socket by its descriptor only when it handles the event:

1. One poll reports a message from the leader, and that a connection to another member, on descriptor 9, was refused.
2. The message removes that member, so descriptor 9 is closed. It also completes this member's start, and the client
   port gets descriptor 9.
3. Twisted passes the refusal to the client port, and closes it. Unlike a connection, a port is never opened again.
"""

from typing import Any

from twisted.internet.base import BasePort


def skip_pending_events(port: Any) -> None:
    """Let a port that has just begun to listen wait for the next poll. The kernel queues its clients meanwhile."""

    def resume() -> None:
        if port.connected and not port.disconnecting:
            port.startReading()

    if isinstance(port, BasePort):  # The ports of a simulated reactor have no descriptor.
        port.stopReading()
        reactor: Any = port.reactor
        reactor.callLater(0, resume)
