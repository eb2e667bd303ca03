"""Connections that a poller reads, on real sockets."""

import contextlib
import select
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251 - the one that trial runs
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.trial.unittest import TestCase

from tests.support.protocols.fakes import Recorder
from twistedkv.protocols.sockets.poller import Poller
from twistedkv.protocols.sockets.transport import DirectTransport
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.fairness import ConnectionClient

reactor: Any = trial_reactor
MAX_TURNS = 600  # The first hundred turns run at once, and the others a millisecond apart.
BUFFER_BYTES = 1 << 17  # The sockets' buffers have a fixed size, so that what they hold does not depend on the system.
BIG = bytes(range(256)) * 8192  # 2 MiB: more than they take as long as nobody reads


class CallbackConnection:
    """A polled connection that calls a function when it is readable, and another with the data that this returns."""

    def __init__(self, read: Callable[[], object], serve: Callable[[bytes], None] | None = None) -> None:
        self.sender = ConnectionClient("one")
        self._read = read
        self._serve = serve
        self.reasons: list[Failure] = []

    def receive(self) -> bytes:
        data = self._read()
        return data if self._serve is not None and isinstance(data, bytes) else b""

    def deliver(self, data: bytes) -> None:
        assert self._serve is not None
        self._serve(data)

    def lost(self, reason: Failure) -> None:
        self.reasons.append(reason)


class Scripted(Recorder):
    """Records received data and then runs its script."""

    act: Callable[[], object] = staticmethod(lambda: None)

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.act()


class Client:
    """The other end: a plain socket that reads only on request."""

    def __init__(self, number: int) -> None:
        self._socket = socket.socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self._socket.connect(("127.0.0.1", number))
        self._socket.setblocking(False)
        self._received = bytearray()
        self._unsent = b""
        self.end = ""  # how it ended, as far as was read

    def send(self, data: bytes = b"") -> bool:
        """Send data; returns whether everything was sent, including earlier data."""
        self._unsent += data
        with contextlib.suppress(BlockingIOError):
            while self._unsent:
                self._unsent = self._unsent[self._socket.send(self._unsent) :]
        return not self._unsent

    def read(self) -> bytes:
        """Everything received so far."""
        try:
            while not self.end:
                data = self._socket.recv(1 << 20)
                self._received += data
                self.end = "" if data else "closed"
        except BlockingIOError:
            pass
        except ConnectionResetError:
            self.end = "reset"
        return bytes(self._received)

    def ended(self) -> str:
        """How the connection ended; empty if it is open."""
        self.read()
        return self.end

    def close(self) -> None:
        self._socket.close()

    def reset(self) -> None:
        """Close the connection with TCP's RST."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._socket.close()


@dataclass
class Link:
    """One connection with both ends."""

    client: Client
    inner: Scripted
    transport: DirectTransport

    @property
    def descriptor(self) -> int:
        return int(self.transport.transport.fileno())


class RealCase(TestCase):
    """A listener on the real reactor, with one poller for all connections."""

    timeout = 20

    def setUp(self) -> None:
        self.poller = Poller(reactor, WriteBatch(reactor))
        self.transports: list[DirectTransport] = []
        self.inners: list[Scripted] = []
        self.clients: list[Client] = []
        self.closed: list[DirectTransport] = []
        factory = Factory()
        factory.buildProtocol = lambda addr: self.build()  # type: ignore[method-assign]
        factory.noisy = False
        port = reactor.listenTCP(0, factory, interface="127.0.0.1")
        port.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)  # which its connections inherit
        self.addCleanup(port.stopListening)
        self.addCleanup(self.end)
        self.number: int = port.getHost().port

    async def end(self) -> None:
        for client in self.clients:
            client.close()
        for transport in self.transports:
            transport.abortConnection()
        await self.until(lambda: len(self.closed) >= len(self.transports))
        self.assert_idle()

    def build(self) -> DirectTransport:
        self.inners.append(Scripted())
        self.transports.append(self.build_transport(self.inners[-1]))
        return self.transports[-1]

    def build_transport(self, inner: Scripted) -> DirectTransport:
        return DirectTransport(inner, reactor, self.closed.append, self.poller)

    async def until(self, condition: Callable[[], object]) -> None:
        """Run the reactor until ``condition`` is true."""
        for turn in range(MAX_TURNS):
            if condition():
                return
            await deferLater(reactor, 0.0 if turn < 100 else 0.001)
        self.fail("it does not happen")

    async def turns(self) -> None:
        """Run some reactor turns, to check that something does not happen."""
        for _ in range(20):
            await deferLater(reactor, 0.0)

    def assert_same(self, data: bytes, wanted: bytes) -> None:
        """Compare large data, with a short error message."""
        self.assertTrue(data == wanted, f"{len(data)} bytes where {len(wanted)} others are wanted")

    def assert_idle(self) -> None:
        """The poller has no connections and no descriptor."""
        self.assertEqual((self.poller.fileno(), self.poller in reactor.getReaders()), (-1, False))

    async def assert_ended(self, inner: Scripted, transport: DirectTransport) -> None:
        """The only connection has ended, and everyone was notified once."""
        await self.until(lambda: inner.lost and self.closed)
        await self.turns()
        self.assertEqual((len(inner.lost), self.closed), (1, [transport]))
        self.assert_idle()


class PlainCase(RealCase):
    async def connect(self) -> Link:
        count = len(self.inners)
        self.clients.append(Client(self.number))
        await self.until(lambda: len(self.inners) > count and self.inners[-1].made)
        return Link(self.clients[-1], self.inners[-1], self.transports[-1])

    async def assert_echoes(self, *links: Link) -> None:
        """These connections still work."""
        for number, link in enumerate(links):
            link.inner.reply = bytes.upper
            before = link.client.read()
            link.client.send(b"<hello %d>" % number)
            wanted = before + b"<HELLO %d>" % number
            await self.until(lambda link=link, wanted=wanted: link.client.read() == wanted)  # type: ignore[misc]

    def read_once(self, *links: Link) -> None:
        """One turn of the poller in which all ``links`` are readable."""
        sockets = [link.transport.transport.socket for link in links]
        for _ in range(1000):
            if len(select.select(sockets, [], [], 1.0)[0]) == len(sockets):
                break
        self.poller.doRead()
