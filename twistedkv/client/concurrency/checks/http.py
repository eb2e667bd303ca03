"""The probe for HTTP.

The status decides. The parser is lenient, unlike that between members, because health endpoints are often a few lines
of code that end lines with a bare line feed, or the body by closing the connection. It reads one response and passes on
nothing, so an ambiguous length does no harm.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from typing import Final

from twistedkv.client.concurrency.checks.network import MAX_ANSWER_BYTES, NetworkProbe, receive, send
from twistedkv.client.concurrency.checks.outcomes import FailedError
from twistedkv.client.concurrency.checks.steps import Steps
from twistedkv.client.concurrency.checks.targets import Target
from twistedkv.protocols.http1.bodies import BODILESS, Body, ChunkedBody, InvalidDataError, SizedBody

_DEFAULT_HEADERS: Final = {"user-agent": "twistedkv", "accept": "*/*", "accept-encoding": "identity"}
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.\d +([1-9]\d\d)(?![^ \r\n])[^\r\n]*")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_LENGTH: Final = re.compile(rb"\ncontent-length:[ \t]*(\d{1,18})")
_CHUNKED: Final = re.compile(rb"\ntransfer-encoding:[ \t]*chunked")
_SWITCHING_PROTOCOLS: Final = 101  # the only 1xx after which no other response follows


class Response:
    """Parses a response as it arrives.

    Attributes:
        status: 0 until the head of the final response is complete.
        is_done: there is nothing more to read, or enough was read.
    """

    def __init__(self) -> None:
        self.status = 0
        self.status_line = ""
        self.body = b""
        self.is_done = False
        self._head = b""
        self._decoder: Body | None = None
        self._received_bytes = 0

    def feed(self, data: bytes) -> None:
        """Take the next data, which is empty at the end of the connection.

        Raises:
            FailedError: there will be no status.
        """
        self._received_bytes += len(data)
        self.is_done = not data or self._received_bytes > MAX_ANSWER_BYTES
        if self._decoder is None:
            data = self._feed_head(data)
        if self._decoder is not None:
            try:
                self.body += self._decoder.feed(data)
            except InvalidDataError:
                self.is_done = True
            self.is_done |= self._decoder.done
        elif self._received_bytes > MAX_ANSWER_BYTES:
            raise FailedError(f"the head of the response is longer than {MAX_ANSWER_BYTES} bytes")
        elif self.is_done:
            raise FailedError("the connection was closed without a response")

    def _feed_head(self, data: bytes) -> bytes:
        """Returns what follows the head."""
        self._head += data
        if not data and b"\n" in self._head:
            self._head = self._head.rstrip(b"\r\n") + b"\n\n"  # the end of the connection also ends the head
        while self._decoder is None:
            self._head = self._head.lstrip(b"\r\n")
            if not b"HTTP/1.".startswith(self._head[:7]):
                raise FailedError("the answer is not HTTP/1; check the port, and whether it needs https:// or grpc://")
            end = _HEAD_END.search(self._head)
            if end is None:
                return b""
            self._take_head(self._head[: end.start()])
            self._head = self._head[end.end() :]
        return self._head

    def _take_head(self, head: bytes) -> None:
        line = _STATUS_LINE.match(head)
        if line is None:
            raise FailedError("the response has no valid status")
        status = int(line[1])
        if status < 200 and status != _SWITCHING_PROTOCOLS:
            return
        self.status = status
        self.status_line = line[0].decode(errors="replace").rstrip()
        head = head.lower()
        if status < 200 or status in BODILESS:
            self._decoder = SizedBody(0)
        elif _CHUNKED.search(head):
            self._decoder = ChunkedBody()
        else:
            length = _LENGTH.search(head)
            self._decoder = SizedBody(int(length[1]) if length else MAX_ANSWER_BYTES)


class HttpProbe(NetworkProbe):
    """Passes if a GET is answered with 2xx or 3xx, even if the body is then slow, endless or incomplete."""

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        given = {name.lower() for name in target.headers}
        defaults = {name.title(): value for name, value in _DEFAULT_HEADERS.items() if name not in given}
        headers = {"Host": target.authority, **defaults, **target.headers, "Connection": "close"}
        query = f"?{target.query}" if target.query else ""
        lines = [f"GET {target.path or '/'}{query} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
        self._request = "\r\n".join([*lines, "", ""]).encode()

    def _ask(self, connection: socket.socket) -> Steps[str]:
        yield from send(connection, self._request)
        response = Response()
        while not response.status:
            response.feed((yield from receive(connection)))
        # More is read than is shown, because a server logs an error if the connection is closed with unread data.
        with suppress(OSError):
            while not response.is_done:
                response.feed((yield from receive(connection)))
        output = self._excerpt.of(response.status_line, response.body)
        if not 200 <= response.status < 400:
            raise FailedError(output)
        return output
