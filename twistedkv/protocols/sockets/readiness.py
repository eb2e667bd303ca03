"""Looks at the state of a socket without reading it."""

import select
from socket import socket


def has_input(transport: object) -> bool:
    """Whether data, or the end of the stream, waits in the socket of one of Twisted's transports."""
    return _has_event(transport, "POLLIN")


def has_peer_closed(transport: object) -> bool:
    """Whether the peer has closed its side, even if its last data is still unread."""
    return _has_event(transport, "POLLRDHUP")  # Only Linux has this event. Elsewhere, a close may go unnoticed.


def _has_event(transport: object, name: str) -> bool:
    used = getattr(transport, "socket", None)
    if not isinstance(used, socket) or not hasattr(select, "poll"):
        return False
    poll = select.poll()
    poll.register(used, getattr(select, name, 0))
    return bool(poll.poll(0))
