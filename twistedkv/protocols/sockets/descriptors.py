"""File descriptors: the limit of the process, and the state of a socket that has not been read yet."""

from __future__ import annotations

import resource
import select
from contextlib import suppress
from socket import socket


def usable_descriptors(needed: int) -> int:
    """How many of the needed descriptors the soft limit allows."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return needed if soft == resource.RLIM_INFINITY else min(soft, needed)


def raise_descriptor_limit(needed: int) -> int:
    """Raise the soft limit, often 1,024, as far as it is needed and allowed; returns :func:`usable_descriptors`."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = needed if hard == resource.RLIM_INFINITY else min(hard, needed)
    if usable_descriptors(needed) < allowed:
        with suppress(OSError, ValueError):  # This can fail on macOS, which has a further limit.
            resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
            return allowed
    return usable_descriptors(needed)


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
