"""Several ``Peers`` in one process, with a common clock, connected by a network in memory."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from tests.support.protocols.fakes import Wire
from twistedkv.protocols.http import CompleteResponse
from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.protocols.peer.peers import Peers
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.raft.messages import Message

CLUSTER = 0xC1


class SnapshotSink:
    """Keeps a snapshot's database. If ``slow``, each part is accepted only when the test calls :meth:`taken`."""

    def __init__(self, message: Message, done: Callable[[Message], None]) -> None:
        self.message = message
        self.content = b""
        self.aborted = False
        self.slow = False
        self.failure: Exception | None = None
        self.waiting: Deferred[None] | None = None
        self._done = done

    def write(self, chunk: bytes) -> Deferred[None] | None:
        if self.waiting is not None:
            raise AssertionError("a part before the one before it was taken")
        if self.failure is not None:
            raise self.failure
        self.content += chunk
        if self.slow:
            self.waiting = Deferred()
        return self.waiting

    def taken(self) -> None:
        waiting, self.waiting = self.waiting, None
        if waiting is not None:
            waiting.callback(None)

    def finish(self) -> Deferred[None]:
        self._done(self.message)
        return succeed(None)

    def abort(self) -> None:
        self.aborted = True


class FakeReceiver:
    """Records all calls."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.lost: list[int] = []
        self.refusals: list[int] = []
        self.snapshots: list[tuple[int, bool]] = []
        self.sinks: list[SnapshotSink] = []
        self.checksums: list[int | None] = []
        self.removed_members: set[int] = set()
        self.history = ""
        self.told_removed = 0
        self.slow_sinks = False
        self.sink_failure: Exception | None = None

    def received(self, message: Message) -> None:
        self.messages.append(message)

    def received_all(self, messages: Sequence[Message]) -> None:
        self.messages += messages

    def snapshot_begin(self, message: Message, crc32c: int | None) -> SnapshotSink:
        self.checksums.append(crc32c)
        self.sinks.append(SnapshotSink(message, self.messages.append))
        self.sinks[-1].slow = self.slow_sinks
        self.sinks[-1].failure = self.sink_failure
        return self.sinks[-1]

    def unreachable(self, member_id: int) -> None:
        self.lost.append(member_id)

    def refused(self, member_id: int) -> None:
        self.refusals.append(member_id)

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        self.snapshots.append((member_id, ok))

    def removed(self) -> None:
        self.told_removed += 1

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.removed_members

    def histories(self) -> str:
        return self.history

    def admit(self, member_id: int, histories: str) -> str | None:
        return None if histories == self.history else "different histories"

    def members_json(self) -> bytes:
        return b"[]\n"

    def version_json(self) -> bytes:
        return b"{}"


class FakeObserver:
    """Records what the transport reports."""

    def __init__(self) -> None:
        self.clock_s: Callable[[], float] = float
        self.sent: dict[int, int] = {}
        self.received: dict[int, int] = {}
        self.appends: list[tuple[str, int, int, int]] = []  # outcome, member, bytes, number of appends
        self.times_s: list[float] = []  # durations of appends
        self.failed_sends = 0
        self.failed_receives = 0
        self.active: set[tuple[int, StreamKind]] = set()
        self.lags_s: list[float] = []
        self.trips: list[tuple[int, float, float]] = []
        self.snapshots: list[tuple[str, int, bool | None]] = []

    def sent_bytes(self, member_id: int, count: int) -> None:
        self.sent[member_id] = self.sent.get(member_id, 0) + count

    def received_bytes(self, member_id: int, count: int) -> None:
        self.received[member_id] = self.received.get(member_id, 0) + count

    def appends_written(self, member_id: int, size: int, count: int, seconds: float) -> None:
        self.sent_bytes(member_id, size)
        self.appends.append(("written", member_id, size, count))
        self.times_s.append(seconds)

    def appends_sent(self, member_id: int, size: int, count: int) -> None:
        self.appends.append(("sent", member_id, size, count))

    def append_posted(self, member_id: int, seconds: float) -> None:
        self.appends.append(("posted", member_id, 0, 1))
        self.times_s.append(seconds)

    def append_lost(self, member_id: int) -> None:
        self.appends.append(("lost", member_id, 0, 1))

    def appends_received(self, member_id: int, size: int, count: int) -> None:
        self.appends.append(("received", member_id, size, count))

    def send_failed(self, member_id: int) -> None:
        self.failed_sends += 1

    def receive_failed(self, member_id: int) -> None:
        self.failed_receives += 1

    def stream_active(self, member_id: int, kind: StreamKind, active: bool) -> None:
        (self.active.add if active else self.active.discard)((member_id, kind))

    def round_trip(self, member_id: int, rtt_s: float, drift_s: float) -> None:
        self.trips.append((member_id, rtt_s, drift_s))

    def sent_packets(self, member_id: int, count: int, lost: int) -> None:
        """The wires have no packets."""

    def ticked(self, lag_s: float) -> None:
        self.lags_s.append(lag_s)

    def snapshot_sending(self, member_id: int) -> None:
        self.snapshots.append(("sending", member_id, None))

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        self.snapshots.append(("sent", member_id, ok))

    def snapshot_receiving(self, member_id: int) -> None:
        self.snapshots.append(("receiving", member_id, None))

    def snapshot_received(self, member_id: int, ok: bool) -> None:
        self.snapshots.append(("received", member_id, ok))


class Network:
    """Connects the members. Each member's id is also its port.

    Args:
        tls: the contexts that all members use as servers and as clients.
    """

    def __init__(self, tls: tuple[ServerContext | None, ClientContext | None] = (None, None)) -> None:
        self.reactor = MemoryReactorClock()
        self.tls = tls
        self.peers: dict[int, Peers] = {}
        self.receivers: dict[int, FakeReceiver] = {}
        self.observers: dict[int, FakeObserver] = {}
        self.wires: list[Wire] = []
        self.cut: set[int] = set()  # ports that refuse new connections
        self.dials: list[int] = []
        self._seen = 0

    def url(self, member: int) -> str:
        """The peer URL of a member."""
        return f"{'https' if self.tls[0] else 'http'}://127.0.0.1:{member}"

    def add(self, member: int, cluster: int = CLUSTER, **options: Any) -> Peers:
        """Add a member that listens, but does not know the others yet."""
        receiver, observer = FakeReceiver(), FakeObserver()
        peers = Peers(
            self.reactor,
            member,
            cluster,
            "3.5.1",
            [self.url(member)],
            *self.tls,
            receiver,
            observer,
            **options,
        )
        peers.listen([self.url(member)])
        self.peers[member], self.receivers[member], self.observers[member] = peers, receiver, observer
        return peers

    def introduce(self) -> None:
        """Make all members known to each other, and let them connect."""
        for one, peers in self.peers.items():
            for other in self.peers:
                if one != other:
                    peers.set_peer(other, [self.url(other)])
        self.settle()

    def settle(self) -> None:
        """Establish connections and transfer data until all members are idle."""
        for _ in range(30):
            self.reactor.advance(0)
            self._connect()
            for wire in self.wires:
                wire.pump()

    def run(self, seconds: float) -> None:
        """Advance the clock in steps of 0.1 s."""
        for _ in range(round(seconds * 10)):
            self.reactor.advance(0.1)
            self.settle_once()

    def settle_once(self) -> None:
        """Establish pending connections and transfer data once."""
        self._connect()
        for wire in self.wires:
            wire.pump()
        self._connect()

    def _connect(self) -> None:
        servers = {port: factory for port, factory, *_ in self.reactor.tcpServers}
        while self._seen < len(self.reactor.tcpClients):
            _, port, factory, *_ = self.reactor.tcpClients[self._seen]
            self._seen += 1
            self.dials.append(port)
            address = IPv4Address("TCP", "127.0.0.1", port)
            server = servers[port].buildProtocol(address) if port in servers and port not in self.cut else None
            if server is None:  # also if the member has stopped
                factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))
            else:
                self.wires.append(Wire(self.reactor, factory.buildProtocol(address), server))

    def partition(self, port: int) -> None:
        """Refuse new connections to this port. Existing ones remain."""
        self.cut.add(port)

    def break_all(self) -> None:
        """Abort all connections."""
        for wire in self.wires:
            for socket in (wire.client, wire.server):
                if socket.connected:
                    socket.connectionLost(Failure(ConnectionAbortedError()))
        self.wires.clear()


def answer_later(answers: list[tuple[str, str, bytes, Deferred[CompleteResponse]]]) -> Any:
    """A handler for additional paths that appends its requests to ``answers``, where the test can respond to them."""

    def answer_one(method: str, path: str, body: bytes) -> Deferred[CompleteResponse]:
        answer: Deferred[CompleteResponse] = Deferred()
        answers.append((method, path, body, answer))
        return answer

    return answer_one


def pieces(count: int, size: int) -> Callable[[], Iterator[bytes]]:
    """A snapshot's database with ``count`` parts of ``size`` bytes."""
    return lambda: (bytes((each % 256,)) * size for each in range(count))
