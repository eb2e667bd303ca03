"""Describes failed and lost connections in plain words, in place of Twisted's texts."""

import os
from typing import Final

from twisted.internet import error as tcp

from twistedkv.errors import NO_RESPONSE, NOT_LISTENING

TIMED_OUT: Final = "connection timed out"

_REASONS: Final = (  # A subclass comes before its base class.
    (tcp.ConnectionRefusedError, NOT_LISTENING),
    (tcp.DNSLookupError, "the host name cannot be resolved"),
    (tcp.TimeoutError, TIMED_OUT),
    (tcp.TCPTimedOutError, TIMED_OUT),
    (tcp.ConnectingCancelledError, TIMED_OUT),  # A caller's timeout has ended the attempt before Twisted's.
    (tcp.ConnectionAborted, NO_RESPONSE),  # This side has given up waiting.
    (tcp.ConnectionDone, "the connection was closed"),
    (tcp.ConnectionLost, "the connection was lost"),
)


def connection_reason(error: BaseException | None) -> str:
    """Why there is no connection. An error that is not one of Twisted's keeps its own text."""
    for kind, reason in _REASONS:
        if isinstance(error, kind):
            return reason
    if isinstance(error, tcp.ConnectError):
        text = os.strerror(error.osError) if isinstance(error.osError, int) else "".join(map(str, error.args))
        return text or "cannot connect"
    return str(error) or type(error).__name__
