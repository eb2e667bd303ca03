"""HTTP/1.1 requests to a server of a cluster, by Twisted's ``Agent``: for metrics, and the JSON and v2 APIs."""

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from OpenSSL import SSL
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.interfaces import IConsumer, IProtocol, IProtocolFactory, IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import Agent, HTTPConnectionPool, RequestTransmissionFailed, ResponseFailed
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IAgentEndpointFactory, IBodyProducer
from zope.interface import implementer

from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint, FileName, file_names
from twistedkv.client.transport.openssl import FilePolicy, HTTPSOptions, connect_https
from twistedkv.errors import Code, RPCError
from twistedkv.protocols.sockets.reasons import connection_reason
from twistedkv.protocols.sockets.transport import ProtocolFactory
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.scheduling.durations import in_seconds

FORM: Final = {"Content-Type": "application/x-www-form-urlencoded"}
_LOST: Final = (ResponseFailed, RequestTransmissionFailed)


def http_agent(
    *,
    ca_file: FileName = "",
    cert_file: FileName = "",
    key_file: FileName = "",
    timeout_s: float | timedelta = TIMEOUT_S,
    pool: HTTPConnectionPool | None = None,
    reactor: object = None,
) -> IAgent:
    """Return a Twisted ``Agent`` that uses a cluster's certificates, to call the HTTP API, for example with treq.

    Args:
        ca_file: the CA certificates to trust, instead of the system's.
        cert_file, key_file: the client's certificate and private key. Changed files apply to new connections.
        timeout_s: the timeout for connecting.
        pool: keeps connections for later requests; by default each request has a new connection.
        reactor: the reactor; by default the installed one.

    Raises:
        ValueError: the files are unusable.
    """
    if reactor is None:
        from twisted.internet import reactor  # noqa: TID251 - the program has chosen it
    cert_file, key_file, ca_file = file_names(cert_file, key_file, ca_file)
    policy = FilePolicy(TLSConfig(cert_file, key_file, ca_file))
    return Agent(reactor, policy, connectTimeout=in_seconds(timeout_s), pool=pool)


class HTTPResponse(NamedTuple):
    """A complete response."""

    status: int
    body: bytes
    date: str | None  # The value of the Date header.
    certificate: bytes | None  # The server's certificate in DER; None without TLS.


@implementer(IAgentEndpointFactory, IStreamClientEndpoint)
class HTTPClient:
    """Sends requests to one server, one at a time, with the certificates of a channel.

    Args:
        timeout_s: for a request, from connecting to the end of the response.
        is_bulk: for many or large requests, which must be idempotent. The connection is kept until :meth:`close`, and
            ``timeout_s`` only limits each wait for the server.
    """

    def __init__(
        self, channel: Channel, endpoint: Endpoint, timeout_s: float = TIMEOUT_S, is_bulk: bool = False
    ) -> None:
        self._channel = channel
        self._endpoint = endpoint
        self._timeout_s = timeout_s
        self._is_bulk = is_bulk
        self._pool = HTTPConnectionPool(channel.reactor, persistent=is_bulk)
        self._pool.retryAutomatically = False  # The pool's own retry would not repeat a PUT.
        self._agent = Agent.usingEndpointFactory(channel.reactor, self, self._pool)
        self._connection: Any = None  # The protocol of the newest connection.
        self._certificate: bytes | None = None

    async def request(
        self, method: str, path: str, body: bytes = b"", fields: Mapping[str, str] | None = None
    ) -> HTTPResponse:
        """Send a request, and return the response.

        Raises:
            RPCError: there is no response.
        """
        authority = quote(self._endpoint.authority, safe="[]:")
        # The scheme is always http, because connect() adds TLS if the endpoint needs it.
        uri = f"http://{authority}{path}".encode("ascii")
        headers = Headers({name: [value] for name, value in (fields or {}).items()})

        def give_up() -> None:
            asking.cancel()

        def on_data() -> None:
            if self._is_bulk and timer.active():
                timer.reset(self._timeout_s)

        timer = self._channel.reactor.callLater(self._timeout_s, give_up)
        asking = Deferred.fromCoroutine(self._ask(method.encode("ascii"), uri, headers, body, on_data))
        try:
            return await asking
        except CancelledError:
            if timer.active():  # The caller has cancelled the request.
                raise
            text = f"{self._endpoint} has not answered an HTTP request within {self._timeout_s:g} s"
            raise RPCError(Code.UNAVAILABLE, text) from None
        except ConnectError as error:
            raise RPCError(Code.UNAVAILABLE, error.text) from error
        finally:
            if timer.active():
                timer.cancel()

    async def close(self) -> None:
        """Close the connection that was kept."""
        await self._pool.closeCachedConnections()

    async def _ask(
        self, method: bytes, uri: bytes, headers: Headers, body: bytes, on_data: Callable[[], None]
    ) -> HTTPResponse:
        kept = self._connection
        try:
            response: Any = await self._agent.request(method, uri, headers, _Body(body) if body else None)
            reader = _BodyReader(on_data, self._connection.transport.abortConnection)
            response.deliverBody(reader)
            date = response.headers.getRawHeaders("date", [None])[0]
            return HTTPResponse(response.code, await reader.done, date, self._certificate)
        except _LOST as error:
            reason = error.reasons[0]
        if reason.check(CancelledError):
            raise CancelledError
        if self._connection is kept:  # The server closed the kept connection while it was idle.
            return await self._ask(method, uri, headers, body, on_data)
        if reason.check(SSL.Error):  # TLS 1.3 refuses a client certificate only after the handshake.
            raise ConnectError.of(self._endpoint, reason.value, self._channel.setting_names)
        raise RPCError(
            Code.UNAVAILABLE, f"{self._endpoint} does not respond by HTTP: {connection_reason(reason.value)}"
        )

    # --- called by the agent -----------------------------------------------------------------------------------------

    def endpointForURI(self, uri: object) -> IStreamClientEndpoint:
        return self

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        self._connection = protocolFactory.buildProtocol(None)  # type: ignore[arg-type]
        return Deferred.fromCoroutine(self._connect(self._connection))

    async def _connect(self, protocol: Protocol) -> IProtocol:
        channel, endpoint = self._channel, self._endpoint
        timeout_s = self._timeout_s if self._is_bulk else channel.connect_timeout_s
        try:
            dialled = endpoint.dial(channel.reactor, timeout_s)
            if endpoint.secure:
                channel.http_context.refresh()
                options = HTTPSOptions(channel.http_context.current(), endpoint.host)
                self._certificate = await connect_https(protocol, dialled, options, channel.reactor, timeout_s)
            else:
                await dialled.connect(ProtocolFactory(lambda: protocol))
        except CancelledError, ConnectingCancelledError:
            raise CancelledError from None
        except Exception as error:
            raise ConnectError.of(endpoint, error, channel.setting_names) from error
        return protocol


@implementer(IBodyProducer)
class _Body:
    """A request body that is written at once."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.length = len(data)

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        consumer.write(self._data)
        return succeed(None)

    def pauseProducing(self) -> None: ...
    def resumeProducing(self) -> None: ...
    def stopProducing(self) -> None: ...


class _BodyReader(Protocol):
    """Collects a response body. Unlike Twisted's ``readBody``, it closes the connection when it is cancelled."""

    def __init__(self, on_data: Callable[[], None], abort: Callable[[], None]) -> None:
        self._on_data = on_data
        self._pieces: list[bytes] = []
        self.done: Deferred[bytes] = Deferred(lambda _: abort())

    def dataReceived(self, data: bytes) -> None:
        self._pieces.append(data)
        self._on_data()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.done.called:
            self.done.callback(reason if reason.check(*_LOST) else b"".join(self._pieces))
