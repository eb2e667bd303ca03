"""The health check of an HTTP server.

It uses the protocol of Twisted's ``Agent`` directly, because it chooses the address and closes the connection itself.
200 checks a second take about 11 % of a core; ``bench/services.py`` allows 20 %.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from string import punctuation
from typing import Any, Final
from urllib.parse import quote, urljoin, urlsplit

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import HTTP11ClientProtocol, Request  # type: ignore[attr-defined]
from twisted.web.http_headers import Headers

from twistedkv.client.discovery.checks.outcomes import FailedError, NoAnswerError, OverloadedError
from twistedkv.client.discovery.checks.targets import CheckTarget
from twistedkv.client.discovery.checks.tcpprobe import MAX_ANSWER_BYTES, TcpProbe, tls_error
from twistedkv.client.discovery.checks.tlscontexts import TLSContextCache
from twistedkv.client.discovery.hostcache import Addresses
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS
from twistedkv.scheduling.reactor import Reactor

MAX_REDIRECTS: Final = 10  # Consul has the same limit.

_PORTS: Final = {"http": 80, "https": 443}
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_DEFAULT_HEADERS: Final = {"user-agent": "twistedkv", "accept": "*/*", "accept-encoding": "identity"}
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.\d +([1-9]\d\d)(?![^ \r\n])[^\r\n]*")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
# This header may be longer than the lines that Twisted accepts.
_LOCATION: Final = re.compile(rb"(?i)\nlocation:([^\r\n]*)")
_FRAMING: Final = [
    re.compile(rb"(?i)\ncontent-length:[ \t]*\d{1,18}"),
    re.compile(rb"(?i)\ntransfer-encoding:[ \t]*chunked"),
]
_TOO_MANY_REQUESTS: Final = 429
_SWITCHING_PROTOCOLS: Final = 101  # This is the only 1xx status after which no other response follows.


class HttpExchange(HTTP11ClientProtocol):
    """Sends one GET, and receives the beginning of its response.

    Health endpoints are often a few lines of code that follow HTTP loosely, and Twisted refuses a response with one
    invalid header. So it gets only the final status and the headers that delimit the body.

    Attributes:
        status: 0 until the head of the final response is complete.
        location: where a redirect leads, in printable ASCII; otherwise empty.
        done: fires when the response has ended, or enough was read. Fails with OSError if there is no status.
    """

    transport: Any

    def __init__(self, target: CheckTarget) -> None:
        super().__init__()
        self.target = target
        self.status = 0
        self.status_line = ""
        self.location = ""
        self.body = bytearray()
        self.done: Deferred[None] = Deferred()
        self._head = b""
        self._received_bytes = 0

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)  # Otherwise the request waits for the acknowledgement of the TLS handshake.
        self.request(_request(self.target)).addCallbacks(self._take_response, lambda _: self._end())

    def dataReceived(self, data: bytes) -> None:
        self._received_bytes += len(data)
        try:
            data = data if self.status else self._filter_head(data)
        except FailedError as error:
            self._end(error)
        if self.status == _SWITCHING_PROTOCOLS:
            self._end()
        if self.status and not self.done.called:
            super().dataReceived(data)
        if self._received_bytes > MAX_ANSWER_BYTES:
            too_long = FailedError(f"the head of the response is longer than {MAX_ANSWER_BYTES} bytes")
            self._end(None if self.status else too_long)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.status and b"\n" in self._head:
            self._head = self._head.rstrip(b"\r\n")
            self.dataReceived(b"\n\n")  # The end of the connection also ends the head.
        if not self.status:
            self._end(tls_error(reason) or FailedError("the connection was closed without a response"))
        super().connectionLost(reason)

    def _filter_head(self, data: bytes) -> bytes:
        """Collect the head of the final response. Once it is complete, return the data for Twisted's parser."""
        self._head = (self._head + data).lstrip(b"\r\n")
        while b"HTTP/1.".startswith(self._head[:7]):
            head, *rest = _HEAD_END.split(self._head, 1)
            if not rest:
                return b""
            line = _STATUS_LINE.match(head)
            if line is None:
                raise FailedError("the response has no valid status")
            if int(line[1]) >= 200 or int(line[1]) == _SWITCHING_PROTOCOLS:
                self.status, self.status_line = int(line[1]), line[0].decode(errors="replace").rstrip()
                if self.status in _REDIRECTS and (location := _LOCATION.search(head)):
                    self.location = quote(location[1].strip(), safe=punctuation)
                headers = b"".join(found[0] for pattern in _FRAMING if (found := pattern.search(head)))
                return b"HTTP/1.1 %b%b\n\n%b" % (line[1], headers, rest[0])
            self._head = rest[0].lstrip(b"\r\n")
        raise FailedError("the answer is not HTTP/1; check the port, and whether it needs https:// or grpc://")

    def _take_response(self, response: Any) -> None:
        # More is read than is shown, because a server logs an error if it is left with unread data.
        response.deliverBody(_BodyReader(self.body, self._end))

    def _end(self, error: OSError | None = None) -> None:
        if not self.done.called:
            self.done.callback(None if error is None else Failure(error))


class _BodyReader(Protocol):
    def __init__(self, body: bytearray, on_end: Callable[[], None]) -> None:
        self._body = body
        self._on_end = on_end

    def dataReceived(self, data: bytes) -> None:
        self._body += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._on_end()


class _VerbatimHeaders(Headers):
    """Request headers whose names are sent as they were given, because some health endpoints compare their case."""

    def __init__(self, headers: Mapping[str, str]) -> None:
        super().__init__({name: [value] for name, value in headers.items()})
        self._names = {name.lower().encode(): name.encode() for name in headers}

    def getAllRawHeaders(self) -> Iterator[tuple[bytes, Any]]:
        return ((self._names[name.lower()], values) for name, values in super().getAllRawHeaders())


class HttpProbe(TcpProbe):
    """A probe that passes if a GET is answered with 2xx or 3xx, even if the body is slow, endless or incomplete.

    A redirect on the same host is followed, and then the last response decides.
    """

    def __init__(self, target: CheckTarget) -> None:
        super().__init__(target)
        self._redirect_contexts: TLSContextCache | None = None
        self._exchange: HttpExchange | None = None  # The latest exchange of the check in progress.

    async def run(self, reactor: Reactor, addresses: Addresses, timeout_s: float) -> str:
        try:
            return await super().run(reactor, addresses, timeout_s)
        except NoAnswerError:
            last = self._exchange
            if last is None or not last.status or self._redirected(last.target, last.location):
                raise
            return self._output(last)
        finally:
            self._exchange = None

    async def _check(self, reactor: Reactor, addresses: Addresses) -> str:
        target = self.target
        for _ in range(MAX_REDIRECTS + 1):
            exchange = self._exchange = HttpExchange(target)
            try:
                transport = await self._connect(reactor, addresses, target, exchange)
            except OSError as error:
                if target is self.target:
                    raise
                raise FailedError(f"after a redirect to port {target.port}: {error.strerror or error}") from error
            try:
                await exchange.done
            finally:
                transport.loseConnection()
            redirect = self._redirected(target, exchange.location)
            if redirect is None:
                return self._output(exchange)
            target = redirect
        raise FailedError(f"more than {MAX_REDIRECTS} redirects; the server may redirect in a loop")

    def _output(self, exchange: HttpExchange) -> str:
        note = " (to another host, not followed)" if exchange.location else ""
        output = self._sanitizer.of(exchange.status_line + note, bytes(exchange.body))
        if exchange.status == _TOO_MANY_REQUESTS:
            raise OverloadedError(output)
        if not 200 <= exchange.status < 400:
            raise FailedError(output)
        return output

    def _redirected(self, asked: CheckTarget, location: str) -> CheckTarget | None:
        """Return the target of a redirect on the same host, or None.

        Error messages never include the location.
        """
        if not location:
            return None
        first, origin = self.target, f"{'https' if asked.tls_contexts else 'http'}://{asked.authority}"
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
                port = asked.port  # The header Host may name another port than the one that is checked.
        except ValueError:
            raise FailedError("the response redirects to an invalid URL") from None
        # The headers may hold secrets. Another port may be another server, except in a change to TLS.
        keeps_headers = port == asked.port if is_tls == bool(asked.tls_contexts) else is_tls
        return replace(
            asked,
            port=port,
            authority=url.netloc.rpartition("@")[2],
            server_name=name,
            path=url.path,
            query=url.query,
            headers=asked.headers if keeps_headers else {},
            tls_contexts=self._contexts_for_redirect() if is_tls else None,
        )

    def _contexts_for_redirect(self) -> TLSContextCache:
        """The TLS contexts for a redirect to TLS. They are created only then, because loading the CAs is slow."""
        if self._redirect_contexts is None:
            try:
                self._redirect_contexts = self.target.tls_contexts or TLSContextCache(self.target.verify, "http/1.1")
            except ValueError as error:
                raise FailedError(str(error)) from None
        return self._redirect_contexts


def _request(target: CheckTarget) -> Request:
    given = {name.lower() for name in target.headers}
    defaults = {name.title(): value for name, value in _DEFAULT_HEADERS.items() if name not in given}
    headers = {"Host": target.authority, **defaults, **target.headers}
    uri = (target.path or "/") + (f"?{target.query}" if target.query else "")
    return Request(b"GET", uri.encode(), _VerbatimHeaders(headers), None)
