"""Looks at the input of a socket without reading it, and limits it."""

import select
from contextlib import suppress
from socket import SO_RCVBUF, SOL_SOCKET, socket


def has_input(transport: object) -> bool:
    """Whether data, or the end of the stream, waits in the socket of one of Twisted's transports."""
    return _has_event(transport, "POLLIN")


def has_peer_closed(transport: object) -> bool:
    """Whether the peer has closed its side, even if its last data is still unread."""
    return _has_event(transport, "POLLRDHUP")  # Only Linux has this event. Elsewhere, a close may go unnoticed.


def limit_input(transport: object, size_bytes: int) -> None:
    """Keep the kernel from enlarging the socket's receive buffer beyond this size."""
    if isinstance(used := getattr(transport, "socket", None), socket):
        with suppress(OSError):
            used.setsockopt(SOL_SOCKET, SO_RCVBUF, size_bytes // 2)  # Linux doubles the number.


def _has_event(transport: object, name: str) -> bool:
    used = getattr(transport, "socket", None)
    if not isinstance(used, socket) or not hasattr(select, "poll"):
        return False
    poll = select.poll()
    poll.register(used, getattr(select, name, 0))
    return bool(poll.poll(0))
