"""Client connections with low CPU use: gRPC and HTTP for :mod:`tests.support.load.loop`.

The load generator runs on the same machine as the server, so it uses no reactor and no threads, serialises requests in
advance, and needs one read and one write of a socket for all requests in flight.
"""

from collections.abc import Callable, Iterator
from time import perf_counter

from tests.support.load.loop import LoadError
from twistedkv.protocols.grpc.client import GrpcClientConnection
from twistedkv.protocols.http2.client import ClientConnection
from twistedkv.protocols.http2.hpack import Fields, encode_block
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.http2.streams import HTTP2Stream

Next = Iterator[bytes]
"""Serialised requests; when it ends, the connection sends no more."""


class GrpcLoad:
    """Unary calls of one method over one HTTP/2 connection, with a fixed number in flight.

    Args:
        path: of the method.
        messages: the requests, as protobuf bytes.
        least_bytes: a shorter answer is a wrong one.
        streams: calls in flight.
        done: called with the seconds that each call took.
        token: of a user; empty for none.
    """

    def __init__(
        self,
        path: str,
        messages: Next,
        least_bytes: int,
        streams: int,
        done: Callable[[float], None],
        token: str = "",
    ) -> None:
        self._metadata = (("token", token),) if token else ()
        self._path = path
        self._messages = messages
        self._least_bytes = least_bytes
        self._streams = streams
        self._done = done
        self._connection = GrpcClientConnection()
        self.in_flight = 0

    def start(self) -> bytes:
        """Return the first bytes to send."""
        self._connection.start()
        for _ in range(self._streams):
            self._call()
        return self._connection.take_output()

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""
        self._connection.receive(data)
        return self._connection.take_output()

    def _call(self) -> None:
        message = next(self._messages, None)
        if message is None:
            return
        self.in_flight += 1
        started = perf_counter()

        def on_reply(code: int, text: str, answer: bytes) -> None:
            if code or len(answer) < self._least_bytes:
                raise LoadError(f"{self._path}: status {code} {text!r}, {len(answer)} bytes")
            self._done(perf_counter() - started)
            self.in_flight -= 1
            self._call()

        self._connection.call(self._path, message, on_reply, metadata=self._metadata)


class HttpLoad:
    """Requests over one HTTP/1.1 keep-alive connection, one at a time.

    Args:
        messages: whole requests, heads included.
        least_bytes: an answer with a shorter body is a wrong one.
        done: called with the seconds that each request took.
    """

    def __init__(self, messages: Next, least_bytes: int, done: Callable[[float], None]) -> None:
        self._messages = messages
        self._least_bytes = least_bytes
        self._done = done
        self._buffer = b""
        self._started = 0.0
        self.in_flight = 0

    def start(self) -> bytes:
        """Return the first bytes to send."""
        return self._request()

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""
        self._buffer += data
        head, blank, body = self._buffer.partition(b"\r\n\r\n")
        if not blank or not is_whole(head, body):
            return b""
        if not is_success(head) or len(body) < self._least_bytes:
            raise LoadError(self._buffer[:500].decode(errors="replace"))
        self._buffer = b""
        self._done(perf_counter() - self._started)
        self.in_flight -= 1
        return self._request()

    def _request(self) -> bytes:
        message = next(self._messages, None)
        if message is None:
            return b""
        self.in_flight += 1
        self._started = perf_counter()
        return message


class Http2Load:
    """POST requests to one path over one HTTP/2 connection, with a fixed number in flight.

    Args:
        path: of all requests.
        bodies: of the requests.
        least_bytes: an answer with a shorter body is a wrong one.
        streams: requests in flight.
        done: called with the seconds that each request took.
    """

    def __init__(self, path: str, bodies: Next, least_bytes: int, streams: int, done: Callable[[float], None]) -> None:
        head = {":method": "POST", ":scheme": "https", ":authority": "localhost", ":path": path}
        self._block = encode_block((name.encode(), value.encode()) for name, value in head.items())
        self._bodies = bodies
        self._least_bytes = least_bytes
        self._streams = streams
        self._done = done
        self._connection = _Http2Client(HTTP2Limits())
        self.in_flight = 0

    def start(self) -> bytes:
        """Return the first bytes to send."""
        self._connection.start()
        for _ in range(self._streams):
            self._post()
        return self._connection.take_output()

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""
        self._connection.receive(data, 0.0)
        return self._connection.take_output()

    def _post(self) -> None:
        body = next(self._bodies, None)
        if body is None:
            return
        self.in_flight += 1
        started = perf_counter()

        def on_answer(status: bytes, answer: bytes) -> None:
            if status != b"200" or len(answer) < self._least_bytes:
                raise LoadError(f"status {status!r}, {answer[:500]!r}")
            self._done(perf_counter() - started)
            self.in_flight -= 1
            self._post()

        self._connection.post(self._block, body, on_answer)


class _Http2Client(ClientConnection[bytes]):
    """Store the status from the headers of a response."""

    def post(self, block: bytes, body: bytes, on_answer: Callable[[bytes, bytes], None]) -> None:
        """Send a request; ``on_answer`` is called with status and body."""
        stream = _Http2Request(self, self._next_id, on_answer)
        self._next_id += 2
        self.streams[stream.stream_id] = stream
        self.flow.send_headers(stream.stream_id, block, 0)
        self.flow.send_data(stream, body)
        self.end(stream, b"")

    def _parse_head(self, stream_id: int, fields: Fields) -> bytes:
        return dict(fields)[b":status"]

    def _on_response(self, stream: HTTP2Stream, head: bytes) -> None:
        assert isinstance(stream, _Http2Request)
        stream.status = head


class _Http2Request(HTTP2Stream):
    """A request without a response so far."""

    status = b""

    def __init__(self, connection: _Http2Client, stream_id: int, on_answer: Callable[[bytes, bytes], None]) -> None:
        self.stream_id = stream_id
        self._connection = connection
        self._on_answer = on_answer
        self._body = b""

    def data_received(self, data: bytes) -> None:
        self._body += data
        if self.remote_closed:
            self._on_answer(self.status, self._body)
        else:
            self._connection.credit(self)

    def closed(self, code: int) -> None:
        raise LoadError(f"the server reset a request with code {code}")


def is_success(head: bytes) -> bool:
    """Whether a response indicates success: OK, or Created from the v2 API."""
    return head.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 201 "))


def is_whole(head: bytes, body: bytes) -> bool:
    """Whether this is a complete response. There is never more than one, because requests are not pipelined."""
    _, found, length = head.lower().partition(b"\r\ncontent-length:")
    if found:
        return len(body) >= int(length.partition(b"\r\n")[0])
    return body.endswith(b"0\r\n\r\n")  # chunked; this cannot be inside compact JSON
