"""Fakes shared by several tests: sockets without a network, and a minimal gRPC codec for the client port."""

from collections.abc import Callable
from math import inf
from typing import Any

from twisted.internet.abstract import FileDescriptor
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.interfaces import IProtocol, IReactorTime, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.protocols.rpc import CallPeer
from twistedkv.scheduling.turns import Slicer


def slicer_on(clock: IReactorTime) -> Slicer:
    """A slicer that measures its slices by a test's clock. So a busy machine does not postpone any of them."""
    return Slicer(clock, timer=clock.seconds)


# --- a network in memory -------------------------------------------------------------------------------------------


@implementer(ITCPTransport)
class FakeSocket(FileDescriptor):
    """A socket with Twisted's real buffering and producer rules, which accepts only ``room`` more bytes."""

    def __init__(self, reactor: MemoryReactorClock, protocol: IProtocol, room: int = 1 << 40) -> None:
        super().__init__(reactor)
        self.protocol = protocol
        self.room = room
        self.limit = 1 << 40  # maximum number of bytes that one system call accepts
        self.wire = bytearray()  # sent, but not received by the other end yet
        self.sends = 0  # system calls
        self.options: dict[str, bool] = {}
        self.connected = 1

    def connect(self) -> None:
        """Connect the protocol, as the reactor does for a new connection."""
        self.startReading()
        self.protocol.makeConnection(self)

    def writeSomeData(self, data: bytes) -> int:
        self.sends += 1
        taken = min(len(data), self.room, self.limit)
        self.room -= taken
        self.wire += data[:taken]
        return taken

    def abortConnection(self) -> None:
        if self.connected:
            self.reactor.callLater(0, self.connectionLost, Failure(ConnectionAborted()))

    def connectionLost(self, reason: Failure) -> None:
        if self.connected:
            super().connectionLost(reason)
            self.protocol.connectionLost(reason)

    def turn(self) -> bool:
        """Let the reactor write once. Returns whether there was anything to do."""
        if not self.connected or self not in self.reactor.getWriters() or (not self.room and self._waiting()):
            return False
        end = self.doWrite()
        if end is not None:
            self.connectionLost(Failure(end))
        return True

    def _waiting(self) -> bool:
        return len(self.dataBuffer) > self.offset or bool(self._tempDataLen)

    def loseWriteConnection(self) -> None:
        self.loseConnection()

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", "192.0.2.7", 4711)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", "192.0.2.1", 2379)

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.options["nodelay"] = enabled

    def getTcpNoDelay(self) -> bool:
        return self.options.get("nodelay", False)

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.options["keepalive"] = enabled

    def getTcpKeepAlive(self) -> bool:
        return self.options.get("keepalive", False)


class Wire:
    """One connection between two protocols.

    Args:
        cut: maximum number of bytes per read.
    """

    def __init__(self, reactor: MemoryReactorClock, client: IProtocol, server: IProtocol, cut: int = 65536) -> None:
        self.reactor = reactor
        self.cut = cut
        self.client = FakeSocket(reactor, client)
        self.server = FakeSocket(reactor, server)
        self.server.connect()
        self.client.connect()

    def pump(self) -> bool:
        """Transfer data and closes until both sides are idle. Returns whether there was anything to do."""
        rounds = 0
        while self.step():
            rounds += 1
        return rounds > 0

    def step(self) -> bool:
        """Transfer data and closes once in each direction. Returns whether there was anything to do."""
        self.reactor.advance(0)
        moved = self.client.turn() | self.server.turn()
        return self._carry(self.client, self.server) | self._carry(self.server, self.client) | moved

    def _carry(self, source: FakeSocket, target: FakeSocket) -> bool:
        if not target.connected or target not in self.reactor.getReaders():
            return False
        if source.wire:
            data = bytes(source.wire[: self.cut])
            del source.wire[: self.cut]
            target.protocol.dataReceived(data)
            return True
        if source.connected:
            return False
        target.connectionLost(Failure(ConnectionDone()))
        return True


class Recorder(Protocol):
    """Records all events. ``reply``, if set, computes the response to received data."""

    buffered_bytes = blocked_bytes = sent_bytes = 0

    def __init__(self, reply: Callable[[bytes], bytes] | None = None) -> None:
        self.reply = reply
        self.received = b""
        self.reads = 0
        self.made = 0
        self.lost: list[Failure] = []
        self.paused = False
        self.stopped = False

    def connectionMade(self) -> None:
        self.made += 1

    def dataReceived(self, data: bytes) -> None:
        self.received += data
        self.reads += 1
        if self.reply is not None and self.transport is not None:
            self.transport.write(self.reply(data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost.append(reason)

    def go_away(self) -> None:
        """Does nothing, as if a response never ended."""

    def pauseProducing(self) -> None:
        self.paused = True

    def resumeProducing(self) -> None:
        self.paused = False

    def stopProducing(self) -> None:
        self.stopped = True


def record_http1(peer: CallPeer) -> Any:
    """Creates a recorder in place of an HTTP/1.1 connection."""
    return Recorder()


# --- gRPC without HTTP/2 ---------------------------------------------------------------------------------------------


class FakeGrpc:
    """Has the interface of ``GrpcServerConnection``, but echoes its input.

    Some words in the input have an effect: ``hold`` opens a call that :meth:`answer` ends, ``expired`` is a deadline
    that has passed, ``wait`` asks for a pause, ``quit`` for a close, and ``crash`` raises an exception, which the real
    class never does.
    """

    request_bytes = reserved_bytes = blocked_bytes = sent_bytes = 0

    def __init__(self, peer: CallPeer) -> None:
        self.peer = peer
        self.closing = self.is_sharing = False
        self.error = None
        self.uses_room = False
        self.limit_responses = lambda size_bytes: None
        self.held = False
        self.owes_ack = False
        self.idle = True
        self.unparsed_bytes = 0
        self.next_deadline_s = self.check_s = self.reminder_s = inf
        self.due_s: float | None = inf  # what keep_alive returns
        self.received = b""
        self.log: list[str] = []
        self._output = b""

    def start(self, on_output: Callable[[], None]) -> None:
        self.on_output = on_output
        self.log.append("start")
        self._output += b"<settings>"

    def receive(self, data: bytes, now_s: float) -> None:
        self.received += data
        self._output += data
        if b"hold" in data:
            self.idle = False
        if b"expired" in data:
            self.next_deadline_s = now_s
        if b"wait" in data:
            self.held = True
        if b"ping" in data:
            self.owes_ack = True
        if b"quit" in data:
            self.closing = True
        if b"crash" in data:
            raise RuntimeError("crash in receive")

    def resume(self, now_s: float) -> None:
        self.log.append(f"resume {now_s:.2f}")
        self.held = "again" in self.log
        self._output += b"done"

    def answer(self, data: bytes) -> None:
        """Reply outside of :meth:`receive`."""
        self._output += data
        self.idle = True
        if "go_away" in self.log:
            self.closing = True
        self.on_output()

    def take_output(self) -> bytes:
        output, self._output = self._output, b""
        if b"crash-late" in output:
            raise RuntimeError("crash in take_output")
        return output

    def send_owed_ack(self) -> None:
        if self.owes_ack:
            self.owes_ack = False
            self._output += b"<ack>"
            self.on_output()

    def pause_output(self) -> None:
        self.log.append("pause")

    def resume_output(self) -> None:
        self.log.append("resume")

    def expire(self, now_s: float) -> None:
        self.log.append(f"expire {now_s:.2f}")

    def keep_alive(self, now_s: float) -> float | None:
        self.log.append(f"keep_alive {now_s:.2f}")
        return self.due_s

    def go_away(self) -> None:
        self.log.append("go_away")
        self.closing = self.idle

    def interrupt_calls(self) -> None:
        self.log.append("interrupt_calls")

    def lost(self) -> None:
        self.log.append("lost")
