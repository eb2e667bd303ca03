"""Connections between a client and a server in the same process, without a socket."""

from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import Final, cast

from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectError, ConnectionDone
from twisted.internet.interfaces import (
    IConsumer,
    IDelayedCall,
    IProducer,
    IProtocol,
    IProtocolFactory,
    IPushProducer,
    IReactorTime,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.scheduling.transitions import Transitions

MAX_UNREAD_BYTES: Final = 65536  # With more unread data than this, the other end's producer is paused.


class EndState(IntEnum):
    """The states of one end of a connection."""

    OPEN = 0
    CLOSING = 1  # The connection is lost once the protocol has read everything.
    LOST = 2


OPEN, CLOSING, LOST = EndState
TRANSITIONS: Final = {OPEN: Transitions(CLOSING), CLOSING: Transitions(CLOSING, LOST), LOST: Transitions()}


@implementer(ITransport, IConsumer)
class LoopbackTransport:
    """One end of a connection. The other end receives data in the next reactor iteration.

    Args:
        reactor: calls the protocol.
        protocol: receives what the other end writes.
    """

    def __init__(self, reactor: IReactorTime, protocol: IProtocol) -> None:
        self._reactor = reactor
        self._protocol = protocol
        self._other = self  # connect() replaces this.
        self._state = OPEN
        self._unread = bytearray()
        self._paused = False  # Whether the protocol has stopped reading.
        self._producer: IPushProducer | None = None
        self._producer_paused = False
        self._delivery: IDelayedCall | None = None

    def connect(self, other: LoopbackTransport) -> None:
        """Connect two new ends, and then their protocols."""
        self._other, other._other = other, self
        other._protocol.makeConnection(other)
        self._protocol.makeConnection(self)

    def write(self, data: bytes) -> None:
        other = self._other
        if self._state is not OPEN or other._state is not OPEN:
            return
        other._unread += data
        other._schedule()
        if len(other._unread) > MAX_UNREAD_BYTES and self._producer is not None and not self._producer_paused:
            self._producer_paused = True
            self._producer.pauseProducing()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def loseConnection(self) -> None:
        """Close both ends. The other end first receives what was written before."""
        self._unread.clear()
        self._paused = False
        self._close()
        self._other._close()

    loseWriteConnection = loseConnection

    def abortConnection(self) -> None:
        """Close both ends at once. What the other end has not received is lost."""
        self._other._unread.clear()
        self.loseConnection()

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        """Pause ``producer``, which must be a push producer, while the other end does not read."""
        self._producer = cast(IPushProducer, producer)

    def unregisterProducer(self) -> None:
        self._producer = None

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        self._schedule()

    def getPeer(self) -> UNIXAddress:
        """An address without a name, as for a Unix socket that was never bound."""
        return UNIXAddress(None)

    getHost = getPeer

    def _close(self) -> None:
        if self._state is not LOST:
            self._state = TRANSITIONS[self._state][CLOSING]
            self._schedule()

    def _schedule(self) -> None:
        if self._delivery is None and not self._paused and self._state is not LOST:
            self._delivery = self._reactor.callLater(0, self._deliver)

    def _deliver(self) -> None:
        self._delivery = None
        if self._paused:
            return
        if self._unread:
            data = bytes(self._unread)
            self._unread.clear()
            self._other._resume_producer()
            self._protocol.dataReceived(data)
            if self._state is CLOSING:
                self._schedule()
        elif self._state is CLOSING:
            self._state = TRANSITIONS[self._state][LOST]
            self._protocol.connectionLost(Failure(ConnectionDone()))

    def _resume_producer(self) -> None:
        if self._producer_paused:
            self._producer_paused = False
            if self._producer is not None:
                self._producer.resumeProducing()


@implementer(IStreamClientEndpoint)
class LoopbackEndpoint:
    """Connects clients to a server in this process.

    Args:
        accept: creates the server's protocol for a new connection. Raises ConnectError if there is no server.
    """

    def __init__(self, reactor: IReactorTime, accept: Callable[[], IProtocol]) -> None:
        self._reactor = reactor
        self._accept = accept

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        try:
            server = self._accept()
        except ConnectError:
            return fail()
        client = protocolFactory.buildProtocol(UNIXAddress(None))
        assert client is not None
        LoopbackTransport(self._reactor, client).connect(LoopbackTransport(self._reactor, server))
        return succeed(client)
