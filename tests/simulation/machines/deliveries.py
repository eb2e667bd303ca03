"""Snapshots and requests between two members, which take several steps."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost, ConnectionRefusedError

from tests.simulation.machines.clock import ProcessTime, SimulatedClock
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.protocols.peer.receiver import PeerReceiver, SnapshotSink
from twistedkv.raft.messages import Message
from twistedkv.raft.wire import decode_message, encode_message

NOTICE_S = 5.0  # A connection without data counts as lost after this time (etcd rafthttp, ConnReadTimeout).
LIMIT_S = 60.0  # The maximum time for a snapshot.
PIECE_BYTES = 16 * 1024  # A snapshot is sent in small pieces, so that the transfer can be interrupted.

Site = Callable[[str, str, bytes], Deferred[CompleteResponse]]


class Port(Protocol):
    """The transport of one member; see :class:`tests.simulation.machines.network.SimulatedTransport`."""

    me: int
    time: ProcessTime
    receiver: PeerReceiver
    site: Site | None
    deliveries: list[Delivery]


class Ways(Protocol):
    """The network between the transports; see :class:`tests.simulation.machines.network.SimulatedNetwork`."""

    clock: SimulatedClock
    random: Random

    @property
    def cut_share(self) -> float:
        """The share of snapshots whose transfer is interrupted."""

    @property
    def damaged_share(self) -> float:
        """The share of snapshots that are damaged during the transfer."""

    def note(self, what: str, member_id: int, *facts: Any) -> None:
        """Record an event."""

    def damaged_snapshot_taken(self, target: int) -> None:
        """Report that a member has accepted a damaged snapshot."""

    def delay_s(self) -> float:
        """The delay of the next message."""

    def is_cut(self, source: int, target: int) -> bool:
        """Whether messages in this direction are lost."""

    def admits(self, sender: int, port: Any) -> bool:
        """Whether ``port`` accepts the history of a sender."""

    def port_of(self, member: int) -> Port | None:
        """The transport of a member; None if its process does not run."""


class Delivery:
    """One snapshot transfer: each part is read by the sender and then written by the receiver."""

    def __init__(
        self,
        network: Ways,
        source: Port,
        message: Message,
        chunks: Callable[[], Iterator[bytes]],
        crc32c: int,
    ) -> None:
        random = network.random
        self.target = message.to
        self._network = network
        self._source = source
        self._message = encode_message(message)
        self._pieces = _pieces(chunks())
        self._crc32c = crc32c
        self._cut_in = random.randrange(1, 5) if random.random() < network.cut_share else -1
        self._damage_in = random.randrange(1, 4) if random.random() < network.damaged_share else -1
        self._damaged = False
        self._sink: SnapshotSink | None = None
        self._port: Port | None = None  # of the receiver
        self._over = False
        self._limit = network.clock.callLater(LIMIT_S, self.lost)
        source.time.from_outside(network.delay_s(), self._begin)

    def _begin(self) -> None:
        port = self._port = self._network.port_of(self.target)
        if port is None:
            self.lost()
        else:
            self._go_there(self._opened)

    def _opened(self) -> None:
        port = self._port
        assert port is not None
        message = decode_message(self._message)
        if port.receiver.is_removed(message.sender) or not self._network.admits(message.sender, port):
            self.lost()
            return
        self._sink = port.receiver.snapshot_begin(message, self._crc32c)
        self._go_back(self._read)

    def _read(self) -> None:
        self._cut_in -= 1
        if self._cut_in == 0:
            self.lost()
            return
        try:
            piece = next(self._pieces, None)
        except ValueError:  # the sender has closed the copy, because the receiver was removed from the cluster
            self.lost()
            return
        if piece is None:
            self._go_there(self._finish)
            return
        self._damage_in -= 1
        if self._damage_in == 0:
            self._damaged = True
            self._network.note("damage", self.target)
            position = self._network.random.randrange(len(piece))
            flipped = piece[position] ^ 1 << self._network.random.randrange(8)
            piece = piece[:position] + bytes((flipped,)) + piece[position + 1 :]
        self._go_there(self._write, piece)

    def _write(self, piece: bytes) -> None:
        assert self._sink is not None
        written = self._sink.write(piece)
        if written is None:
            self._go_back(self._read)
        else:
            written.addCallbacks(lambda _: self._go_back(self._read), lambda _: self.lost())

    def _finish(self) -> None:
        assert self._sink is not None
        self._sink.finish().addCallbacks(self._taken, lambda _: self.lost())

    def _taken(self, _: None) -> None:
        if self._damaged:
            self._network.damaged_snapshot_taken(self.target)
        self._sink = None
        if not self._over:
            self._go_back(self._end, True)

    def _go_there(self, function: Callable[..., None], *arguments: Any) -> None:
        if not self._over and self._port is not None:
            self._port.time.from_outside(self._network.delay_s(), self._unless_over, function, *arguments)

    def _go_back(self, function: Callable[..., None], *arguments: Any) -> None:
        if self._over:
            return
        if self._network.is_cut(self._source.me, self.target) or self._network.is_cut(self.target, self._source.me):
            self._network.clock.callLater(NOTICE_S, self.lost)
        else:
            self._source.time.from_outside(self._network.delay_s(), self._unless_over, function, *arguments)

    def _unless_over(self, function: Callable[..., None], *arguments: Any) -> None:
        if not self._over:
            function(*arguments)

    def lost(self) -> None:
        """The connection was lost, or one side has aborted the transfer."""
        if not self._over:
            self._abort()
            self._over = True
            self._source.time.from_outside(self._network.delay_s(), self._tell, False)

    def sender_died(self) -> None:
        """Abort the transfer without notifying the sender."""
        if not self._over:
            self._abort()
            self._forget()

    def _end(self, ok: bool) -> None:
        self._over = True
        self._tell(ok)

    def _tell(self, ok: bool) -> None:
        if self in self._source.deliveries:
            self._forget()
            self._network.note("snapshot sent", self._source.me, (self.target, ok))
            self._source.receiver.snapshot_sent(self.target, ok)

    def _forget(self) -> None:
        self._over = True
        if self._limit.active():
            self._limit.cancel()
        if self in self._source.deliveries:
            self._source.deliveries.remove(self)

    def _abort(self) -> None:
        sink, self._sink = self._sink, None
        if sink is not None and self._port is not None:
            self._port.time.from_outside(self._network.delay_s(), sink.abort)


class Asked(NamedTuple):
    """A request to another member."""

    method: str
    path: str
    body: bytes


class Question:
    """One request to another member's peer port, and its response."""

    def __init__(
        self, network: Ways, source: Port, target: int, asked: tuple[str, str, bytes], timeout_s: float
    ) -> None:
        self.reply: Deferred[PeerReply] = Deferred(lambda _: self._end())
        self._network = network
        self._source = source
        self._target = target
        self._asked = Asked(*asked)
        self._over = False
        self._limit = source.time.from_outside(timeout_s, self.fail, ConnectionLost())
        port = network.port_of(target)
        if port is None:
            source.time.from_outside(network.delay_s(), self.fail, ConnectionRefusedError())
        elif not network.is_cut(source.me, target):
            port.time.from_outside(network.delay_s(), self._arrived, port)

    def _arrived(self, port: Port) -> None:
        method, path, body = self._asked
        if path == "/version":
            self._answered(CompleteResponse(200, NO_FIELDS, port.receiver.version_json()))
        elif path == "/members":
            self._answered(CompleteResponse(200, NO_FIELDS, port.receiver.members_json()))
        elif port.site is None:
            self._answered(CompleteResponse(404, NO_FIELDS, b""))
        else:
            answer = port.site(method, path, body)
            answer.addCallbacks(self._answered, lambda _: self._answered(CompleteResponse(500, NO_FIELDS, b"")))

    def _answered(self, answer: CompleteResponse) -> None:
        network = self._network
        if not network.is_cut(self._target, self._source.me):
            reply = PeerReply(answer.status, {}, answer.body or b"".join(answer.parts))
            self._source.time.from_outside(network.delay_s(), self._came, reply)

    def _came(self, reply: PeerReply) -> None:
        if not self._over:
            self._end()
            self.reply.callback(reply)

    def fail(self, error: Exception) -> None:
        """End the request with an error, unless it has ended."""
        if not self._over:
            self._end()
            self.reply.errback(error)

    def _end(self) -> None:
        self._over = True
        if self._limit.active():
            self._limit.cancel()


def _pieces(chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), PIECE_BYTES):
            yield chunk[start : start + PIECE_BYTES]
