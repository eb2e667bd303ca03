"""A client of etcd's v2 HTTP API that gives access to the exact bytes of HTTP/1.1.

HTTP libraries correct requests that a test wants to send: targets with ``%zz``, repeated headers, a GET with a body.
Here, a request can consist of any bytes, and a response has its headers in their original spelling and order. Bodies
with a length, chunked bodies, empty ones, interim 1xx responses, and bodies that end with the connection are supported
(RFC 9112).
"""

import re
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from tests.support.servers.launchers.processes import HANG_S, ServerProcess

TIMEOUT_S = HANG_S
FORM = "application/x-www-form-urlencoded"
_MOST_HEAD_BYTES = 1 << 20
_CHUNK_BYTES = 5
_STATUS_LINE = re.compile(r"HTTP/1\.[01] (\d{3})(?: .*)?$")
_GONE = (BrokenPipeError, ConnectionResetError, ssl.SSLEOFError)
_NO_BODY = frozenset({204, 304})


class ConnectionEnded(Exception):
    """The server closed the connection before the end of a response."""


class Unreadable(Exception):
    """The response is not valid HTTP/1.1."""


class NothingCame(Exception):
    """The server sent nothing before the timeout."""


class V2Request(NamedTuple):
    """A request. ``target`` and header values are sent unchanged.

    ``Host`` and the headers for the body are added to ``headers``; the body is sent with a length, or in chunks of a
    few bytes.
    """

    method: str
    target: bytes
    body: bytes | None = None
    headers: tuple[tuple[str, str], ...] = ()
    chunked: bool = False

    def encoded(self) -> bytes:
        """The request as bytes."""
        lines = [b"%s %s HTTP/1.1" % (self.method.encode(), self.target), b"Host: 127.0.0.1"]
        lines += [f"{name}: {value}".encode("latin-1") for name, value in self.headers]
        body = self.body or b""
        if self.chunked:
            lines.append(b"Transfer-Encoding: chunked")
            pieces = [body[at : at + _CHUNK_BYTES] for at in range(0, len(body), _CHUNK_BYTES)]
            body = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (*pieces, b""))
        elif self.body is not None:
            lines.append(b"Content-Length: %d" % len(body))
        return b"\r\n".join(lines) + b"\r\n\r\n" + body

    def __str__(self) -> str:
        shown = f"{self.method} {self.target[:300].decode('latin-1')}"
        if self.body is not None:
            shown += f" body {self.body[:300]!r}" + (f"… {len(self.body)} bytes" if len(self.body) > 300 else "")
        return shown + "".join(f" [{name}: {value}]" for name, value in self.headers)


def form(method: str, target: bytes, body: bytes, *more: tuple[str, str]) -> V2Request:
    """A request with a form as its body, like curl's ``-d``."""
    return V2Request(method, target, body, (("Content-Type", FORM), *more))


@dataclass(frozen=True, slots=True)
class V2Response:
    """A response. For a watch that is still open, the body only has what arrived with the headers."""

    status: int
    headers: tuple[tuple[str, str], ...]  # as on the wire
    body: bytes = b""
    interim: tuple[int, ...] = ()  # statuses of 1xx answers before it

    @property
    def chunked(self) -> bool:
        """Whether the body is chunked."""
        return (self.one("transfer-encoding") or "").lower() == "chunked"

    def all(self, name: str) -> tuple[str, ...]:
        """The values of all headers with this name, in any spelling."""
        return tuple(value for each, value in self.headers if each.lower() == name.lower())

    def one(self, name: str) -> str | None:
        """The first value of this header."""
        return next(iter(self.all(name)), None)


class V2Connection:
    """A connection, which is opened immediately, with TLS if the server uses it."""

    def __init__(self, server: ServerProcess, timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._buffer = bytearray()
        self._socket = socket.create_connection(("127.0.0.1", server.port), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.tls:
            context = server.tls.client_context("http/1.1")
            self._socket = context.wrap_socket(self._socket, server_hostname="127.0.0.1")

    def send(self, data: bytes) -> None:
        """Send bytes. The server may respond and close before it has read everything (413, 431); the response can still
        be read."""
        with suppress(*_GONE):
            self._socket.sendall(data)

    def ask(self, request: V2Request) -> V2Response:
        """Send a request and read the complete response."""
        self.send(request.encoded())
        return self.read_reply(request.method)

    def read_reply(self, method: str) -> V2Response:
        """Read the next response with its body. ``method`` is that of the request, because responses to HEAD have no
        body."""
        reply = self.read_head()
        body = b"" if method == "HEAD" or reply.status in _NO_BODY else b"".join(self.read_body(reply))
        return V2Response(reply.status, reply.headers, body, reply.interim)

    def read_head(self) -> V2Response:
        """Read the next response up to the end of its headers."""
        interim: list[int] = []
        while True:
            while (end := self._buffer.find(b"\r\n\r\n")) < 0:
                if len(self._buffer) > _MOST_HEAD_BYTES:
                    raise Unreadable("a head without end")
                self._receive()
            lines = bytes(self._buffer[:end]).decode("latin-1").split("\r\n")
            del self._buffer[: end + 4]
            if not (line := _STATUS_LINE.match(lines[0])):
                raise Unreadable(f"{lines[0][:200]!r} is no status line")
            status = int(line[1])
            if 100 <= status < 200:
                interim.append(status)
                continue
            pairs = tuple((name, value.strip()) for name, _, value in (line.partition(":") for line in lines[1:]))
            return V2Response(status, pairs, b"", tuple(interim))

    def read_chunk(self, timeout_s: float | None = None) -> bytes:
        """Read one chunk of a chunked body; empty at its end.

        Raises:
            NothingCame: not within the time; what has come of it is kept for the next call.
        """
        deadline = time.monotonic() + (self._timeout_s if timeout_s is None else timeout_s)
        while (end := self._buffer.find(b"\r\n")) < 0:
            self._receive(deadline)
        try:
            size = int(self._buffer[:end].split(b";")[0], 16)
        except ValueError:
            raise Unreadable(f"{bytes(self._buffer[:200])!r} is no chunk") from None
        while len(self._buffer) < end + 2 + size + 2:
            self._receive(deadline)
        data = bytes(self._buffer[end + 2 : end + 2 + size])
        del self._buffer[: end + 2 + size + 2]
        return data

    def close(self) -> None:
        """Close the connection, even during a response."""
        self._socket.close()

    def read_body(self, reply: V2Response) -> Iterator[bytes]:
        """Yield the body of this response as it arrives."""
        if reply.chunked:
            while chunk := self.read_chunk():
                yield chunk
            return
        length = reply.one("content-length")
        if length is None:
            with suppress(ConnectionEnded):
                while True:
                    self._receive()
            yield bytes(self._buffer)
            self._buffer.clear()
            return
        while len(self._buffer) < int(length):
            self._receive()
        yield bytes(self._buffer[: int(length)])
        del self._buffer[: int(length)]

    def _receive(self, deadline: float | None = None) -> None:
        left = self._timeout_s if deadline is None else deadline - time.monotonic()
        if left <= 0:
            raise NothingCame
        self._socket.settimeout(left)
        try:
            data = self._socket.recv(1 << 16)
        except TimeoutError:
            raise NothingCame from None
        except _GONE:
            data = b""
        finally:
            self._socket.settimeout(self._timeout_s)
        if not data:
            raise ConnectionEnded(f"after {bytes(self._buffer[-200:])!r}")
        self._buffer += data


class V2Client:
    """A keep-alive connection that is reopened if necessary, and separate connections for watches."""

    def __init__(self, server: ServerProcess, timeout_s: float = TIMEOUT_S) -> None:
        self.server = server
        self._timeout_s = timeout_s
        self._connection: V2Connection | None = None

    def ask(self, request: V2Request) -> V2Response:
        """Send a request and read the response. If the server has closed the connection, try once more with a new
        one."""
        if self._connection is not None:
            try:
                return self._finish(self._connection, request)
            except ConnectionEnded:
                self.close()
        self._connection = V2Connection(self.server, self._timeout_s)
        return self._finish(self._connection, request)

    def watch(self, target: bytes) -> LongPoll:
        """Open a long poll on its own connection, and return when its headers have arrived."""
        return LongPoll(V2Connection(self.server, self._timeout_s), V2Request("GET", target))

    def close(self) -> None:
        """Close the connection, but not those of watches."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _finish(self, connection: V2Connection, request: V2Request) -> V2Response:
        reply = connection.ask(request)
        if (reply.one("connection") or "").lower() == "close":
            self.close()
        return reply


class LongPoll:
    """A long poll whose headers have arrived."""

    def __init__(self, connection: V2Connection, request: V2Request) -> None:
        self._connection = connection
        self._partial = b""
        self._ended = False
        self.request = request
        connection.send(request.encoded())
        self.head = connection.read_head()

    def next(self, timeout_s: float = TIMEOUT_S) -> bytes:
        """Return the next line of JSON, even if it was split over several chunks; empty at the end of the response.

        If the response is not chunked, as for a refused watch, it is a single line.

        An answer that is not chunked, as that of a refused watch, is one line and the end.

        Raises:
            NothingCame: not within the time.
            ConnectionEnded: the connection broke off in the middle of the answer.
        """
        if self._ended:
            return b""
        if not self.head.chunked:
            self._ended = True
            return b"".join(self._connection.read_body(self.head))
        while b"\n" not in self._partial:
            chunk = self._connection.read_chunk(timeout_s)
            if not chunk:
                self._ended = True
                return self._partial
            self._partial += chunk
        line, _, self._partial = self._partial.partition(b"\n")
        return line + b"\n"

    def close(self) -> None:
        """Disconnect."""
        self._connection.close()
