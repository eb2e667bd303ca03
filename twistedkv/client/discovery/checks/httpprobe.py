"""The probe for HTTP.

The status decides. The parser is lenient, unlike that between members, because health endpoints are often a few lines
of code that end lines with a bare line feed, or the body by closing the connection. It reads one response and passes on
nothing, so an ambiguous length does no harm.

Twisted's ``Agent`` is not used, because a check needs only one response and must stay cheap at 200 checks per second.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from dataclasses import replace
from string import punctuation
from typing import Final
from urllib.parse import quote, urljoin, urlsplit

from twistedkv.client.discovery.checks.names import Address
from twistedkv.client.discovery.checks.outcomes import CannotCheckError, FailedError, NoAnswerError
from twistedkv.client.discovery.checks.steps import Steps
from twistedkv.client.discovery.checks.targets import Target
from twistedkv.client.discovery.checks.tcpprobe import MAX_ANSWER_BYTES, TcpProbe, receive, send
from twistedkv.client.discovery.checks.tlscontexts import Trust
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS
from twistedkv.protocols.http1.bodies import BODILESS, Body, ChunkedBody, InvalidDataError, SizedBody

MAX_REDIRECTS: Final = 10  # as in Consul

_PORTS: Final = {"http": 80, "https": 443}
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_DEFAULT_HEADERS: Final = {"user-agent": "twistedkv", "accept": "*/*", "accept-encoding": "identity"}
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.\d +([1-9]\d\d)(?![^ \r\n])[^\r\n]*")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_LENGTH: Final = re.compile(rb"\ncontent-length:[ \t]*(\d{1,18})")
_LOCATION: Final = re.compile(rb"\nlocation:([^\r\n]*)", re.IGNORECASE)
_CHUNKED: Final = re.compile(rb"\ntransfer-encoding:[ \t]*chunked")
_SWITCHING_PROTOCOLS: Final = 101  # the only 1xx after which no other response follows


class Response:
    """Parses a response as it arrives.

    Attributes:
        status: 0 until the head of the final response is complete.
        location: where a redirect leads, in printable ASCII; otherwise empty.
        is_done: there is nothing more to read, or enough was read.
    """

    def __init__(self) -> None:
        self.status = 0
        self.status_line = ""
        self.location = ""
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
        location = _LOCATION.search(head)
        if location and status in _REDIRECTS:
            self.location = quote(location[1].strip(), safe=punctuation)
        head = head.lower()
        if status < 200 or status in BODILESS:
            self._decoder = SizedBody(0)
        elif _CHUNKED.search(head):
            self._decoder = ChunkedBody()
        else:
            length = _LENGTH.search(head)
            self._decoder = SizedBody(int(length[1]) if length else MAX_ANSWER_BYTES)


class HttpProbe(TcpProbe):
    """Passes if a GET is answered with 2xx or 3xx, even if the body is then slow, endless or incomplete.

    A redirect on the same host is followed, and then the last response decides.
    """

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self._redirected_trust: Trust | None = None

    def steps(self, addresses: Sequence[Address]) -> Steps[str]:
        """Check once."""
        target = self.target
        for _ in range(MAX_REDIRECTS + 1):
            with (yield from self._open_redirected(target, addresses)) as connection:
                yield from send(connection, _request(target))
                response = Response()
                while not response.status:
                    response.feed((yield from receive(connection)))
                following = self._redirected(target, response.location) if response.location else None
                # More is read than is shown, because a server logs an error if it is left with unread data.
                try:
                    while not response.is_done:
                        response.feed((yield from receive(connection)))
                except OSError as error:
                    if following is not None and isinstance(error, NoAnswerError):
                        raise  # no time is left for the next request
            if following is None:
                return self._output(response)
            target = following
        raise FailedError(f"more than {MAX_REDIRECTS} redirects; the server may redirect in a loop")

    def _open_redirected(self, target: Target, addresses: Sequence[Address]) -> Steps[socket.socket]:
        try:
            return (yield from self._open(target, addresses))
        except OSError as error:
            if target is self.target or isinstance(error, NoAnswerError | CannotCheckError):
                raise
            raise FailedError(f"after a redirect to port {target.port}: {error.strerror or error}") from error

    def _output(self, response: Response) -> str:
        note = " (to another host, not followed)" if response.location else ""
        output = self._excerpt.of(response.status_line + note, response.body)
        if not 200 <= response.status < 400:
            raise FailedError(output)
        return output

    def _redirected(self, asked: Target, location: str) -> Target | None:
        """The next request, or None if it would be for another host. No error repeats the location."""
        first, origin = self.target, f"{'https' if asked.trust else 'http'}://{asked.authority}"
        try:
            url = urlsplit(urljoin(f"{origin}{asked.path}?{asked.query}", location))
            name = (url.hostname or "").removesuffix(".")
            names = {first.host.removesuffix("."), first.server_name.lower()}
            if first.host in LOOPBACK_HOSTS:
                names.update(LOOPBACK_HOSTS)
            if url.scheme not in _PORTS or name not in names:
                return None
            port, is_tls = url.port or _PORTS[url.scheme], url.scheme == "https"
            before = urlsplit(origin)
            if (url.scheme, name, port) == (
                before.scheme,
                asked.server_name.lower(),
                before.port or _PORTS[before.scheme],
            ):
                port = asked.port  # the header Host may name another port than the one that is checked
        except ValueError:
            raise FailedError("the response redirects to an invalid URL") from None
        # The headers may hold secrets. Another port may be another server, except in a change to TLS.
        keeps_headers = port == asked.port if is_tls == bool(asked.trust) else is_tls
        return replace(
            asked,
            port=port,
            authority=url.netloc.rpartition("@")[2],
            server_name=name,
            path=url.path,
            query=url.query,
            headers=asked.headers if keeps_headers else {},
            trust=self._trust() if is_tls else None,
        )

    def _trust(self) -> Trust:
        """It is made only for a redirect to TLS, because loading the CAs is slow."""
        if self._redirected_trust is None:
            try:
                self._redirected_trust = self.target.trust or Trust(self.target.verify, "http/1.1")
            except ValueError as error:
                raise FailedError(str(error)) from None
        return self._redirected_trust


def _request(target: Target) -> bytes:
    given = {name.lower() for name in target.headers}
    defaults = {name.title(): value for name, value in _DEFAULT_HEADERS.items() if name not in given}
    headers = {"Host": target.authority, **defaults, **target.headers, "Connection": "close"}
    query = f"?{target.query}" if target.query else ""
    lines = [f"GET {target.path or '/'}{query} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()
