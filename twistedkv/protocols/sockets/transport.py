"""A TCP transport that writes to the socket immediately.

Twisted's own ``transport.write`` queues the data and sends it on the next reactor turn, which costs an extra turn and
system call for every response. Here, data is written to the socket at once if nothing is queued, and only the rest is
left to Twisted. Incoming data is read by a :class:`Poller`, if there is one. Twisted handles the end of the connection.
:mod:`twistedkv.protocols.tls.layer` adds encryption.

For Twisted's TCP transport this object is a protocol. For the protocol ``inner`` it is the transport.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from socket import socket
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.internet.abstract import isIPAddress
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.endpoints import HostnameEndpoint, TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IDelayedCall,
    IProducer,
    IProtocol,
    IPullProducer,
    IPushProducer,
    IReactorTime,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.internet.main import CONNECTION_LOST
from twisted.internet.protocol import Protocol, ServerFactory, connectionDone
from twisted.internet.tcp import Connection
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.protocols.sockets.poller import Poller
from twistedkv.scheduling.fairness import MEMBER, ConnectionClient, client_of
from twistedkv.scheduling.transitions import Transitions

if TYPE_CHECKING:
    from twistedkv.scheduling.reactor import Reactor

READ_BYTES: Final = 65536  # One read takes at most this much, so that other connections get their turn.
CLOSE_TIMEOUT_S: Final = 10.0  # Closing waits this long for the peer to read queued data.
RESET_DELAY_S: Final = 0.5  # How long a peer that is still sending can read our response, as in Go's net/http.


class TransportState(IntEnum):
    """The states of a :class:`DirectTransport`. ``inner`` is the protocol on top of it."""

    CONNECTING = 0  # ``inner`` is not connected yet.
    OPEN = 1
    CLOSING = 2  # loseConnection was called, but the producer has not unregistered yet.
    CLOSED = 3  # The transport accepts no more data, and waits for the end of the connection.
    LOST = 4  # ``inner`` was told of the loss, or was never connected.


CONNECTING, OPEN, CLOSING, CLOSED, LOST = TransportState
TRANSITIONS: Final = {
    CONNECTING: Transitions(OPEN, LOST),
    OPEN: Transitions(CLOSING, CLOSED, LOST),
    CLOSING: Transitions(CLOSED, LOST),
    CLOSED: Transitions(CLOSED, LOST),
    LOST: Transitions(LOST),
}
WRITABLE: Final = frozenset({OPEN, CLOSING})

_log = Logger()


class ProtocolFactory(ServerFactory):
    """Calls ``build`` for each new connection. If it returns None, ``refused`` gets the closed one's address."""

    noisy = False

    def __init__(
        self, build: Callable[[], Protocol | None], refused: Callable[[IAddress | None], None] = lambda _: None
    ) -> None:
        self._build = build
        self._refused = refused

    def logPrefix(self) -> str:
        """The name of our ports in Twisted's log. An embedding application may log its own ports there, too."""
        return "twistedkv"

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        protocol = self._build()
        if protocol is None:
            self._refused(addr)
        return protocol


def tcp_endpoint(
    reactor: Reactor, host: str, port: int, timeout_s: float, attempt_delay_s: float | None = None
) -> IStreamClientEndpoint:
    """Twisted's endpoint for a TCP connection; ``host`` is a name or an IP address.

    Args:
        attempt_delay_s: the time between the attempts at the addresses of a name (RFC 8305 §5).
    """
    if isIPAddress(host):
        return TCP4ClientEndpoint(reactor, host, port, timeout_s)
    if ":" in host:
        return TCP6ClientEndpoint(reactor, host, port, timeout_s)
    return HostnameEndpoint(reactor, host, port, timeout_s, attemptDelay=attempt_delay_s)


@implementer(IPullProducer, IPushProducer)
class _Backlog:
    """Tells whether Twisted has queued data.

    It is registered as a pull producer, because only those are called exactly when the buffer becomes empty.
    """

    def __init__(self, filled: Callable[[], None], drained: Callable[[], None]) -> None:
        self.pauseProducing = filled
        self.resumeProducing = drained

    def stopProducing(self) -> None:
        """Does nothing: the protocol is told separately that the connection was lost."""


@implementer(ITransport, IConsumer, IPushProducer)
class DirectTransport(Protocol):
    """The transport of a plaintext connection.

    If ``inner`` raises an exception, it is logged and only this connection is closed.

    Args:
        inner: the protocol on top of this transport.
        clock: for the timeout when closing.
        on_closed: called once, after the connection was lost; also if ``inner`` was never connected.
        poller: reads the socket. Twisted reads instead if this is None, or if the transport is not a socket.

    Attributes:
        sender: the other end. At first only its address is known.
        read_bytes: the most that the poller reads at a time.
    """

    negotiatedProtocol: bytes | None = None  # The protocol that ALPN has selected.
    common_name: str | None = None  # The common name in the peer's verified certificate.
    certificate = b""  # That certificate, in DER.
    workload = ""  # Its SPIFFE ID, if it is from a CA for workloads.
    lacks_certificate = False  # Whether the port requests certificates, but the client has none.
    secure = False
    transport: Any  # This is a TCP transport. It is also an IConsumer, which Twisted's annotation lacks.

    def __init__(
        self,
        inner: IProtocol,
        clock: IReactorTime,
        on_closed: Callable[[DirectTransport], None] | None = None,
        poller: Poller | None = None,
    ) -> None:
        self.sender = ConnectionClient(MEMBER)
        self.read_bytes = READ_BYTES
        self._inner = inner
        self._clock = clock
        self._on_closed = on_closed
        self._producer: IPushProducer | None = None
        self._backlog = _Backlog(self._filled, self._drained)
        self._write_some: Callable[[Any], int | BaseException] | None = None
        self._queued = False  # Whether Twisted has queued data.
        self._gently = False  # Whether to close only our side at first.
        self._state = CONNECTING
        self._closing: IDelayedCall | None = None
        self._poller = poller
        self._descriptor = -1  # The socket's file descriptor, if there is a poller.
        self._recv: Callable[[int], bytes]  # The socket's recv method, if there is a poller.

    # --- called by Twisted's TCP transport ---------------------------------------------------------------------------

    def connectionMade(self) -> None:
        self._start()
        self._connect_inner()

    def dataReceived(self, data: bytes) -> None:
        if data := self._decoded(data):
            self.deliver(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._stop_reading()
        self._poller = None  # Another connection may now get the same descriptor.
        was_connected = self._state in (OPEN, CLOSING, CLOSED)
        self._state = TRANSITIONS[self._state][LOST]
        if self._closing is not None:
            self._closing.cancel()
            self._closing = None
        if was_connected:
            if self._producer is not None:
                self._guard(self._producer.stopProducing)
                self._producer = None
            self._guard(self._inner.connectionLost, reason)
        # These refer to this object. In a cycle, it would wait for the garbage collector.
        self._inner = Protocol()
        self._backlog.pauseProducing = self._backlog.resumeProducing = lambda: None
        if self._on_closed is not None:
            self._on_closed(self)

    def _decoded(self, data: bytes) -> bytes:
        """Convert ``data`` from the socket to the data for the protocol."""
        return data

    def _start(self) -> None:
        self.sender.client = client_of("", None, getattr(self.transport.getPeer(), "host", ""))
        if self._poller is not None and isinstance(self.transport, Connection):
            self._use_socket(self._poller, self.transport.socket)
            return
        self._poller = None
        self._write_some = getattr(self.transport, "writeSomeData", None)
        if self._write_some is None:  # The transport is not a socket, and only reports when its buffer is full.
            self.transport.registerProducer(self._backlog, True)

    # --- the socket --------------------------------------------------------------------------------------------------

    def _use_socket(self, poller: Poller, used: socket) -> None:
        """Read and write the socket directly, without Twisted."""
        self._recv = used.recv
        send = used.send

        def write_some(data: Any) -> int | BaseException:
            try:
                return send(data)
            except BlockingIOError:
                return 0
            except OSError:
                return CONNECTION_LOST

        self._write_some = write_some
        self._descriptor = used.fileno()
        self._start_reading(poller)

    def _start_reading(self, poller: Poller) -> None:
        """Let the poller read the socket, or Twisted if the poller cannot get a file descriptor."""
        try:
            poller.add(self._descriptor, self)
        except OSError:
            self._poller = None
            self.transport.startReading()
        else:
            self.transport.stopReading()

    def _stop_reading(self) -> None:
        if self._poller is not None:
            self._poller.remove(self._descriptor)

    # Called by the poller.

    def receive(self) -> bytes:
        """Read once. At the end of the stream Twisted takes over, reads it again and closes the connection."""
        try:
            data = self._recv(self.read_bytes)
        except BlockingIOError, InterruptedError:
            return b""
        except OSError:
            self.lost(Failure(CONNECTION_LOST))  # Twisted gives the same reason.
            return b""
        if data:
            return self._decoded(data)
        self._stop_reading()
        self._poller = None
        self.transport.startReading()
        return b""

    def deliver(self, data: bytes) -> None:
        """Pass received data to the protocol, unless the connection is closed."""
        if self._state is OPEN:
            try:
                self._inner.dataReceived(data)
            except Exception:
                self._failed()

    def lost(self, reason: Failure) -> None:
        """Close the connection because of ``reason``."""
        self.transport.connectionLost(reason)

    def _connect_inner(self) -> None:
        self._state = TRANSITIONS[self._state][OPEN]
        self._guard(self._inner.makeConnection, self)

    def _guard(self, call: Callable[..., object], *arguments: object) -> None:
        """Call the protocol. If it raises, log the exception and close the connection."""
        try:
            call(*arguments)
        except Exception:
            self._failed()

    def _failed(self) -> None:
        """Log the current exception and close the connection."""
        _log.failure("closing the connection from {peer}", peer=self.getPeer())
        self.abortConnection()

    # --- writing -----------------------------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Send ``data``, after data that is already queued. After :meth:`loseConnection` it may be dropped."""
        if data and self._state in WRITABLE:
            self._send(data)

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def _send(self, data: bytes) -> None:
        if self._queued or self._write_some is None:
            self.transport.write(data)
            return
        sent = self._write_some(data)
        if sent != len(data):
            self._queue(data, sent)

    def _queue(self, data: bytes, sent: int | BaseException) -> None:
        """Write to the socket until it accepts no more, and queue the rest in Twisted."""
        rest = memoryview(data)
        while isinstance(sent, int) and sent > 0:
            rest = rest[sent:]
            if not rest:
                return
            sent = cast(Callable[[Any], "int | BaseException"], self._write_some)(rest)
        # If the connection was lost, Twisted gets the same error on the next turn and closes it properly.
        self.transport.write(bytes(rest))
        self.transport.registerProducer(self._backlog, False)
        self._filled()

    def _filled(self) -> None:
        self._queued = True
        if self._producer is not None:
            self._guard(self._producer.pauseProducing)

    def _drained(self) -> None:
        if not self._queued:
            return  # Twisted calls every pull producer once when it is registered.
        self._queued = False
        if self._write_some is not None:
            self.transport.unregisterProducer()
        if self._producer is not None:
            self._guard(self._producer.resumeProducing)

    # --- transport interface for inner -------------------------------------------------------------------------------

    def loseConnection(self) -> None:
        """Close once the producer, if any, has unregistered and all data is sent, or after a timeout."""
        if self._state > OPEN:
            return
        if self._producer is None:
            self._finish()
        else:
            self._state = TRANSITIONS[self._state][CLOSING]

    def lose_gently(self) -> None:
        """Close like :meth:`loseConnection`, but let a peer that is still sending read what we have sent.

        The kernel resets a connection that is closed with unread data, and the peer may lose our response. So only our
        side is closed at first, and the rest ``RESET_DELAY_S`` later.
        """
        self._gently = True
        self.loseConnection()

    def abortConnection(self) -> None:
        """Close immediately; queued data is lost."""
        self._close()
        self._stop_reading()
        self.transport.abortConnection()

    def _close(self) -> None:
        """Accept no more data."""
        self._state = TRANSITIONS[self._state][CLOSED if OPEN <= self._state <= CLOSED else LOST]

    def _finish(self) -> None:
        if self._closing is not None:
            return  # A second timer would replace this one, which could then never be cancelled.
        self._close()
        self._stop_reading()
        if self._write_some is None:
            self.transport.unregisterProducer()
        if self._queued:
            self._closing = self._clock.callLater(CLOSE_TIMEOUT_S, self._give_up)
        elif self._gently:
            self._closing = self._clock.callLater(RESET_DELAY_S, self._reset)
            self.transport.loseWriteConnection()
            # Keep reading, to discard what arrives and to notice when the peer closes.
            self.transport.resumeProducing()
            return
        self.transport.loseConnection()

    def _reset(self) -> None:
        self._closing = None
        self.transport.loseConnection()

    def _give_up(self) -> None:
        self._closing = None
        self.transport.abortConnection()

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        """Pause ``producer`` while data is queued.

        Raises:
            ValueError: ``producer`` is a pull producer.
            RuntimeError: another producer is already registered.
        """
        if not streaming:
            raise ValueError("only push producers are supported")
        if self._producer is not None:
            raise RuntimeError("a producer is already registered")
        push = cast(IPushProducer, producer)
        if self._state not in WRITABLE:
            push.stopProducing()
            return
        self._producer = push
        if self._queued:
            push.pauseProducing()

    def unregisterProducer(self) -> None:
        self._producer = None
        if self._state is CLOSING:
            self._finish()

    def pauseProducing(self) -> None:
        """Stop reading until :meth:`resumeProducing`; TCP flow control slows the peer down."""
        if self._poller is None:
            self.transport.pauseProducing()
        else:
            self._stop_reading()

    def resumeProducing(self) -> None:
        if self._state > OPEN:
            return
        if self._poller is None:
            self.transport.resumeProducing()
        else:
            self._start_reading(self._poller)

    def stopProducing(self) -> None:
        self.loseConnection()

    def getPeer(self) -> IPv4Address | IPv6Address:
        return cast("IPv4Address | IPv6Address", self.transport.getPeer())

    def getHost(self) -> IPv4Address | IPv6Address:
        return cast("IPv4Address | IPv6Address", self.transport.getHost())

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.transport.setTcpNoDelay(enabled)

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.transport.setTcpKeepAlive(enabled)
