"""The HTTP API under load: its requests, and long polls. ``longpolls.py`` has the same for the v2 API."""

import re
from collections.abc import Callable

from bench.connections import is_success, is_whole
from tests.support.load.loop import LoadError

_ETAG = re.compile(rb'\r\nETag: ("[^"]*")')


def put_request(address: str, key: bytes, value: bytes) -> bytes:
    """A request that writes ``key`` on the server at ``address``. The key must not need escapes."""
    return b"PUT /kv/%s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s" % (
        key,
        address.encode(),
        len(value),
        value,
    )


def get_request(address: str, key: bytes) -> bytes:
    """A request that reads ``key``."""
    return b"GET /kv/%s HTTP/1.1\r\nHost: %s\r\n\r\n" % (key, address.encode())


class PollLoad:
    """Reads one key, and then waits for its changes by consecutive long polls over one connection.

    Args:
        address: of the server.
        key: what is waited for; it must exist.
        least_bytes: a shorter value is a wrong one.
        got: called with 1 for each change.
        wait_s: after this time, a poll is answered with 304 and is sent again.
    """

    in_flight = 0

    def __init__(
        self, address: str, key: bytes, least_bytes: int, got: Callable[[int], None], wait_s: int = 30
    ) -> None:
        self.created = 0  # 1 from when the first poll is sent; no later change is missed
        self._read = get_request(address, key)
        self._poll = b"GET /kv/%s?wait=%ds HTTP/1.1\r\nHost: %s\r\nIf-None-Match: " % (key, wait_s, address.encode())
        self._least_bytes = least_bytes
        self._got = got
        self._buffer = b""
        self._tag = b""

    def start(self) -> bytes:
        """Return the first bytes to send."""
        return self._read

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""
        self._buffer += data
        head, blank, body = self._buffer.partition(b"\r\n\r\n")
        if not blank:
            return b""
        if not head.startswith(b"HTTP/1.1 304 "):
            if not is_whole(head, body):
                return b""
            self._changed(head, body)
        self._buffer = b""
        return b"%s%s\r\n\r\n" % (self._poll, self._tag)

    def _changed(self, head: bytes, body: bytes) -> None:
        tag = _ETAG.search(head)
        if not is_success(head) or tag is None or tag[1] == self._tag or len(body) < self._least_bytes:
            raise LoadError(f"no new value: {self._buffer[:800].decode(errors='replace')}")
        self._tag = tag[1]
        if self.created:
            self._got(1)
        self.created = 1
