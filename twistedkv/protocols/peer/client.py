"""An HTTP/1.1 client for the peer ports of other members.

A :class:`PeerClient` parses the responses on one connection and passes them to its :class:`ConnectionListener`.
"""

from collections import deque
from collections.abc import Callable, Sequence
from io import BytesIO
from typing import Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IProtocolFactory, IStreamClientEndpoint
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.internet.protocol import connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.config.urls import MemberURL
from twistedkv.protocols.http1.bodies import BodyDecoder, InvalidDataError, ResponseHead, parse_response
from twistedkv.protocols.http1.heads import HEAD_END, MAX_HEAD_BYTES
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.protocols.sockets.transport import DirectTransport, tcp_endpoint
from twistedkv.protocols.tls.layer import ClientContext, open_connection
from twistedkv.scheduling.reactor import Reactor

DIAL_TIMEOUT_S: Final = 5.0
# Twisted reports a refusal only after this time for each address of a host name. Its 0.3 s would delay a failover.
ATTEMPT_DELAY_S: Final = 0.02
ANSWER_TIMEOUT_S: Final = 5.0  # The timeout of requests that a member can answer at once.
MAX_ANSWER_BYTES: Final = 256 << 20  # The longest answer is the list of a lease's keys.


class ConnectionListener(Protocol):
    """Receives the events of one connection. ``lost`` is called exactly once, at the end."""

    def connected(self) -> None:
        """The connection is open; requests can be written."""

    def head(self, head: ResponseHead) -> None:
        """A response has started."""

    def body(self, data: bytes) -> None:
        """A part of the response's body, never empty."""

    def end(self) -> None:
        """The response is complete. Another request may follow, unless the response closes the connection."""

    def lost(self, reason: Failure) -> None:
        """The connection failed or was closed. The reason is an InvalidDataError if the peer sent something invalid."""


class PeerClient(TwistedProtocol):
    """One HTTP/1.1 connection to a peer. It closes if the listener raises an InvalidDataError."""

    transport: Any  # This is a DirectTransport.

    def __init__(self, listener: ConnectionListener) -> None:
        self._listener = listener
        self._held = b""  # An incomplete head.
        self._body: BodyDecoder | None = None
        self._reason: Failure | None = None
        self._notified = False
        self.connecting: Deferred[Any] | None = None

    def abort(self) -> None:
        """Close the connection, or stop connecting. The listener is notified; immediately if it was not connected."""
        if self.transport is not None:
            self.transport.abortConnection()
        elif self.connecting is not None:
            self.connecting.cancel()

    def drop(self) -> None:
        """Close the connection, or stop connecting, without notifying the listener."""
        self._notified = True
        self.abort()

    def failed(self, reason: Failure) -> None:
        """Connecting has failed, or the connection was lost."""
        if not self._notified:
            self._notified = True
            self._listener.lost(self._reason or reason)

    # --- called by the transport -------------------------------------------------------------------------------------

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        self._listener.connected()

    def dataReceived(self, data: bytes) -> None:
        if self._reason is not None:
            return
        try:
            if self._body is not None and not self._held:
                data = self._feed(self._body, data)
            while data:
                data = self._begin(data)
        except InvalidDataError:
            self._reason = Failure()
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.failed(reason)

    def _begin(self, data: bytes) -> bytes:
        """Parse a response's head and as much of the body as is there; returns the remaining data."""
        data = self._held + data
        end = data.find(HEAD_END)
        if end < 0:
            if len(data) > MAX_HEAD_BYTES:
                raise InvalidDataError("response header too long")
            self._held = data
            return b""
        self._held = b""
        head = parse_response(data[:end])
        data = data[end + len(HEAD_END) :]
        if head.status < 200:
            return data  # RFC 9110 §15.2: the final response follows
        self._listener.head(head)
        if head.body.done:
            self._listener.end()
            return data
        self._body = head.body
        return self._feed(head.body, data) if data else b""

    def _feed(self, body: BodyDecoder, data: bytes) -> bytes:
        piece = body.feed(data)
        if piece:
            self._listener.body(piece)
        if not body.done:
            return b""
        self._body = None
        self._listener.end()
        return body.rest


class UrlPicker:
    """The URLs of one peer. One is used until it fails, then the next (etcd rafthttp/urlpick.go)."""

    def __init__(self, urls: Sequence[MemberURL]) -> None:
        self._urls = deque(urls)

    @property
    def picked(self) -> MemberURL:
        """The URL to try now."""
        return self._urls[0]

    def failed(self, url: MemberURL) -> None:
        """Move on to the next URL if ``url`` is still the current one. Several connections may report one failure."""
        if url == self._urls[0]:
            self._urls.rotate(-1)


class PersistentConnection:
    """Sends requests to one peer, one at a time, on a persistent connection."""

    def __init__(self, dialer: PeerDialer, urls: UrlPicker) -> None:
        self._dialer = dialer
        self._urls = urls
        self._url = urls.picked
        self._client: PeerClient | None = None
        self._connected = False
        self._request: Callable[[MemberURL], bytes] | None = None
        self._waiting: Deferred[PeerReply] | None = None
        self._deadline: IDelayedCall | None = None  # The timeout of the request in progress.
        self._head: ResponseHead | None = None
        self._body = BytesIO()  # BytesIO.getvalue() does not copy.

    @property
    def busy(self) -> bool:
        """Whether a request is in progress."""
        return self._waiting is not None

    def ask(self, request: Callable[[MemberURL], bytes], timeout_s: float = ANSWER_TIMEOUT_S) -> Deferred[PeerReply]:
        """Send a request; fires with the response.

        Fails after the timeout or if the connection is lost. The peer may have processed the request nevertheless.

        Args:
            request: encodes the request for the URL that is used.

        Raises:
            ValueError: another request is in progress.
        """
        if self._waiting is not None:
            raise ValueError("another request is in progress")
        waiting = self._waiting = Deferred(lambda _: self.close(Failure(CancelledError())))
        self._deadline = self._dialer.reactor.callLater(timeout_s, self.close)
        self._request = request
        if self._connected and self._client is not None:
            self._client.transport.write(request(self._url))
        else:
            self._url = self._urls.picked
            self._client = PeerClient(self)
            self._dialer.dial(self._url, self._client)
        return waiting

    def close(self, reason: Failure | None = None) -> None:
        """Close the connection; a request in progress fails."""
        client, self._client, self._connected = self._client, None, False
        self._fail(reason or Failure(TimeoutError("no answer")))
        if client is not None:
            client.drop()

    # --- ConnectionListener ------------------------------------------------------------------------------------------

    def connected(self) -> None:
        if self._client is not None and self._request is not None:
            self._connected = True
            self._client.transport.write(self._request(self._url))

    def head(self, head: ResponseHead) -> None:
        if self._waiting is None:
            raise InvalidDataError("response without a request")
        self._head, self._body = head, BytesIO()

    def body(self, data: bytes) -> None:
        if self._body.tell() + len(data) > MAX_ANSWER_BYTES:
            raise InvalidDataError("response too long")
        self._body.write(data)

    def end(self) -> None:
        head, waiting = self._head, self._end_request()
        if head is None or waiting is None:
            return
        if head.close and self._client is not None:
            client, self._client, self._connected = self._client, None, False
            client.drop()
        body, self._body = self._body.getvalue(), BytesIO()
        waiting.callback(PeerReply(head.status, head.fields, body))

    def lost(self, reason: Failure) -> None:
        self._client, self._connected = None, False
        self._fail(reason)

    def _fail(self, reason: Failure) -> None:
        waiting = self._end_request()
        if waiting is not None:
            self._urls.failed(self._url)
            waiting.errback(reason)

    def _end_request(self) -> Deferred[PeerReply] | None:
        waiting, self._waiting, self._head, self._request = self._waiting, None, None, None
        if self._deadline is not None and self._deadline.active():
            self._deadline.cancel()
        self._deadline = None
        return waiting


class ConnectionPool:
    """The connections to one peer for requests, as many as there are concurrent requests.

    They are all kept, because a new one costs two more round trips. The last one that was used is used first, so those
    that are no longer needed stay idle until the peer closes them.
    """

    def __init__(self, dialer: PeerDialer, urls: UrlPicker) -> None:
        self._dialer = dialer
        self._urls = urls
        self._idle: list[PersistentConnection] = []
        self.busy: set[PersistentConnection] = set()

    def ask(self, request: Callable[[MemberURL], bytes], timeout_s: float = ANSWER_TIMEOUT_S) -> Deferred[PeerReply]:
        """See :meth:`PersistentConnection.ask`."""
        connection = self._idle.pop() if self._idle else PersistentConnection(self._dialer, self._urls)
        self.busy.add(connection)

        def over(result: Any) -> Any:
            self.busy.discard(connection)
            self._idle.append(connection)
            return result

        return connection.ask(request, timeout_s).addBoth(over)

    def ask_anew(self, url: MemberURL, request: Callable[[MemberURL], bytes]) -> Deferred[PeerReply]:
        """Like :meth:`ask`, on a connection to ``url`` that is opened for this request, and closed after it."""
        connection = PersistentConnection(self._dialer, UrlPicker([url]))
        self.busy.add(connection)

        def over(result: Any) -> Any:
            self.busy.discard(connection)
            connection.close()
            return result

        return connection.ask(request).addBoth(over)

    def close(self) -> None:
        """Close all connections; requests in progress fail."""
        for connection in (*self._idle, *self.busy):
            connection.close()


class PeerDialer:
    """Opens connections to peers.

    Args:
        context: for https URLs; must offer only ``http/1.1``. Without it, https URLs fail.

    Attributes:
        secured: the open connections to https URLs, including those whose handshake is not over.
    """

    def __init__(self, reactor: Reactor, context: ClientContext | None) -> None:
        self.reactor = reactor
        self.secured: set[DirectTransport] = set()
        self._context = context

    def dial(self, url: MemberURL, client: PeerClient) -> None:
        """Connect ``client``. Its listener is notified of the result, but never before this method returns."""
        client.connecting = Deferred.fromCoroutine(self._connect(url, client))
        client.connecting.addErrback(client.failed)

    async def _connect(self, url: MemberURL, client: PeerClient) -> None:
        await deferLater(self.reactor, 0)
        if url.secure and self._context is None:
            raise ValueError(f"no certificate authority to verify {url} by")
        wrap = self._context.wrap_for(url.host) if self._context is not None and url.secure else None
        endpoint = tcp_endpoint(self.reactor, url.host, url.port, DIAL_TIMEOUT_S, ATTEMPT_DELAY_S)
        if url.secure:
            endpoint = _RecordingEndpoint(endpoint, self.secured)
        await open_connection(client, self.reactor, endpoint, wrap, DIAL_TIMEOUT_S, self.secured.discard)


@implementer(IStreamClientEndpoint)
class _RecordingEndpoint:
    """Adds each connection to a set before its TLS handshake, so that a revocation during the handshake reaches it."""

    def __init__(self, endpoint: IStreamClientEndpoint, connections: set[DirectTransport]) -> None:
        self._endpoint = endpoint
        self._connections = connections

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:  # noqa: N803
        return self._endpoint.connect(protocolFactory).addCallback(self._record)

    def _record(self, transport: Any) -> Any:
        self._connections.add(transport)
        return transport
