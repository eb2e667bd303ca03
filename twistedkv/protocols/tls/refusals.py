"""Refuses the holders of revoked keys: what a server tells them, and when it closes their connections.

Python's ``ssl`` cannot send the alert ``certificate_revoked``. So the server finishes the handshake, sends a fixed
message, and closes the connection without reading from it. The other side has verified the server by then, so nobody
else can forge that message.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Final

GRACE_S: Final = 1.0  # A spared connection stays open this much longer, so that its last response arrives.

# Our client knows these bytes. They are fewer than the header of a frame, so others only see a closed connection.
# SETTINGS and GOAWAY would not do: Go's clients take SETTINGS for a success, and then connect again without a pause.
HTTP2_REFUSAL: Final = b"revoked\n"


def http1_refusal(status: str, text: bytes, fields: str = "") -> bytes:
    """A complete response. ``status`` has the code and its phrase, and each of ``fields`` ends with CRLF."""
    head = f"HTTP/1.1 {status}\r\n{fields}Content-Length: {len(text)}\r\nConnection: close\r\n\r\n"
    return head.encode("latin-1") + text


HTTP1_REFUSAL: Final = http1_refusal("403 Forbidden", b"twistedkv: the client certificate was revoked\n")


@dataclass(frozen=True, slots=True)
class ConnectionOrigin:
    """Identifies the connection of a client. On a Unix domain socket, it has neither host nor port."""

    host: str
    port: int
    certificate: bytes  # The certificate in DER.


class RevocationEnforcer:
    """Lets the owner of a TLS context close the connections of revoked keys, on all ports that use the context.

    The owner can also spare a connection for a short time.

    Args:
        now_s: the time of the reactor.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._checks: list[Callable[[], Awaitable[None]]] = []
        self._spared_until_s: dict[ConnectionOrigin, float] = {}

    def add(self, check: Callable[[], Awaitable[None]]) -> None:
        """Add the function that closes the refused connections of a port."""
        self._checks.append(check)

    def remove(self, check: Callable[[], Awaitable[None]]) -> None:
        """Undo :meth:`add`."""
        self._checks.remove(check)

    async def run(self) -> None:
        """Close the refused connections of all ports now, except those that are spared."""
        for check in list(self._checks):
            await check()

    @contextmanager
    def sparing(self, origin: ConnectionOrigin) -> Iterator[None]:
        """Keep a connection open until shortly after the block, so that a client can revoke its own key."""
        now_s = self._now_s()
        self._spared_until_s = {key: end_s for key, end_s in self._spared_until_s.items() if end_s > now_s}
        self._spared_until_s[origin] = inf
        try:
            yield
        finally:
            self._spared_until_s[origin] = self._now_s() + GRACE_S

    def spares(self, origin: ConnectionOrigin) -> bool:
        """Whether this connection has to stay open for now."""
        return self._spared_until_s.get(origin, -inf) > self._now_s()
