"""The simulated network, which randomly delays, loses, repeats and reorders messages.

Messages are encoded, so that members share no objects. As with real connections, messages to a process are lost when it
dies, and its peers notice that.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Protocol

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionLost
from twisted.python.monkey import MonkeyPatcher

from tests.simulation.machines.clock import ProcessTime, SimulatedClock
from tests.simulation.machines.deliveries import NOTICE_S, Delivery, Question, Site
from tests.simulation.machines.inequality import Inequality
from twistedkv.protocols.peer.interfaces import PeerReply, PeerVersion
from twistedkv.protocols.peer.link import PROBE_INTERVAL_S
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.raft.messages import PROPOSALS, Message, MessageType
from twistedkv.raft.wire import EntryEncoder, decode_message, encode_message


@dataclass(frozen=True, slots=True)
class Quality:
    """The delays of a network, and the probabilities of its faults."""

    delay_s: float = 0.001  # minimum in one direction; the maximum is twice as long
    slow: float = 0.0  # share of messages that are delayed by up to a second
    lost: float = 0.0
    repeated: float = 0.0
    reordered: float = 0.0
    snapshots_cut: float = 0.0
    snapshots_damaged: float = 0.0


PERFECT = Quality()

_READ_MESSAGES = (MessageType.READ_INDEX, MessageType.READ_INDEX_RESPONSE)
_LATEST_COPY_S = 3.0  # A copy may arrive after an election.


class Observer(Protocol):
    """Is notified of messages and events; see :class:`tests.simulation.world.World`."""

    def note(self, what: str, member_id: int, *facts: Any) -> None:
        """Record an event."""

    def sent(self, message: Message) -> None:
        """A member has sent a message."""

    def added_delay_s(self, member_id: int, random: Random) -> float:
        """By how much a member's machine delays the next message."""

    def wall_s_of(self, member_id: int) -> float:
        """The time of day on a member's machine."""

    def damaged_snapshot_taken(self, target: int) -> None:
        """A member has accepted a damaged snapshot."""

    def history_refused(self, member_id: int, refusal: str) -> None:
        """A member has refused another one because of its history."""


class SimulatedNetwork:
    """All connections between processes.

    Args:
        clock: the common clock.
        random: the source of randomness.
        observer: notified of all messages.
        has_extensions: whether members announce their extensions of etcd's protocol.
        has_firewalls: whether a member that is cut off seems to refuse connections.
    """

    def __init__(
        self, clock: SimulatedClock, random: Random, observer: Observer, has_extensions: bool, has_firewalls: bool
    ) -> None:
        self.clock = clock
        self.random = random
        self.observer = observer
        self.note = observer.note
        self.damaged_snapshot_taken = observer.damaged_snapshot_taken
        self.quality = PERFECT
        self.has_extensions = has_extensions
        self.without_extensions: set[int] = set()  # members that lack them although the others have them
        self.inequality: Inequality | None = None
        self._report_random = Random(0)
        self._has_firewalls = has_firewalls
        self._ports: dict[int, SimulatedTransport] = {}  # of running processes
        self._last_ports: dict[int, SimulatedTransport] = {}  # also of processes that have ended
        self._admitted: set[tuple[SimulatedTransport, SimulatedTransport]] = set()  # sender and receiver
        self._cut: dict[tuple[int, int], float] = {}  # interrupted directions, and since when
        self._open_since_s: dict[tuple[int, int], float] = {}  # last repair of each connection; smaller id first
        self._free_s: dict[tuple[int, int], float] = {}  # arrival time of the last ordered message
        self._delayed: list[tuple[SimulatedTransport, bytes]] = []  # until the partition ends

    @property
    def cut_share(self) -> float:
        """The share of snapshots whose transfer is interrupted."""
        return self.quality.snapshots_cut

    @property
    def damaged_share(self) -> float:
        """The share of snapshots that are damaged during the transfer."""
        return self.quality.snapshots_damaged

    def announces_extensions(self, member: int) -> bool:
        """Whether a member announces the extensions of the peer protocol."""
        return self.has_extensions and member not in self.without_extensions

    # --- partitions ----------------------------------------------------------------------------------

    def cut(self, source: int, target: int) -> None:
        """Lose all messages from ``source`` to ``target``."""
        if self._has_firewalls and not self.is_cut(source, target):
            self._refuse(source, target)
        self._cut.setdefault((source, target), self.clock.seconds())

    def heal(self) -> None:
        """Restore all connections."""
        for source, target in self._cut:
            self._open_since_s[_pair(source, target)] = self.clock.seconds()
        self._cut.clear()
        for port, message in self._delayed:
            port.time.from_outside(self.random.random(), port.arrived, [message])
        self._delayed.clear()

    def is_cut(self, source: int, target: int) -> bool:
        """Whether messages in this direction are lost."""
        return (source, target) in self._cut

    def cut_since_s(self, source: int, target: int) -> float:
        """Since when messages in this direction are lost; infinite if they are not."""
        return self._cut.get((source, target), float("inf"))

    def active_since(self, me: int, other: int) -> float | None:
        """The time since which two members are connected; None if they are not."""
        ports = self._ports
        if me not in ports or other not in ports:
            return None
        cut_s = [self._cut[way] for way in ((me, other), (other, me)) if way in self._cut]
        if cut_s and min(cut_s) + NOTICE_S <= self.clock.seconds():
            return None
        return max(self._open_since_s.get(_pair(me, other), 0.0), ports[me].began_s, ports[other].began_s)

    # --- processes ---------------------------------------------------------------------------------

    def connect(self, port: SimulatedTransport) -> None:
        """Let the other members reach this transport."""
        self._ports[port.me] = self._last_ports[port.me] = port

    def admits(self, sender: int, port: SimulatedTransport) -> bool:
        """Whether ``port`` accepts the history of a sender, which two processes compare until they are connected."""
        # A forwarded TRANSFER_LEADER has the next leader as its sender, which may never have started.
        source = self._last_ports.get(sender, port)
        if source is not port and (source, port) not in self._admitted:
            if refusal := port.receiver.admit(sender, source.receiver.histories()):
                self.observer.history_refused(port.me, refusal)
                return False
            self._admitted.add((source, port))
        return True

    def disconnect(self, port: SimulatedTransport) -> None:
        """Remove a transport that was stopped, or whose process has ended."""
        if port.over:
            return
        if self._ports.get(port.me) is port:
            del self._ports[port.me]
        port.over = True
        for each in list(self._ports.values()):
            for delivery in list(each.deliveries):
                if delivery.target == port.me:
                    delivery.lost()
        for delivery in list(port.deliveries):
            delivery.sender_died()

    def close_connections(self, member: int) -> None:
        """Act as the kernel of a machine whose process has ended."""
        for other in self._ports:
            if not self.is_cut(member, other):
                self._refuse(member, other)

    def _refuse(self, source: int, target: int) -> None:
        """Close a connection after its last message. The target connects again, and is refused."""
        port, now_s = self._ports.get(target), self.clock.seconds()
        if port is not None and source != target:
            closed_in_s = max(self.delay_s(), self._free_s.get((source, target), 0.0) - now_s)
            port.time.from_outside(closed_in_s + self.delay_s() + self.delay_s(), port.refused, source)

    def port_of(self, member: int) -> SimulatedTransport | None:
        """The transport of a member; None if its process does not run."""
        return self._ports.get(member)

    # --- messages ------------------------------------------------------------------------------------

    def carry(self, source: SimulatedTransport, target: int, batch: list[bytes], *, once: bool) -> bool:
        """Send messages, which may be lost. Returns False if the sender notices that immediately.

        Args:
            once: the messages must not be repeated.
        """
        port = self._ports.get(target)
        if port is None:
            return False  # connection refused
        random, quality = self.random, self.quality
        if (source.me, target) in self._cut or (quality.lost and random.random() < quality.lost):
            if random.random() < 0.3:
                source.time.from_outside(random.random(), source.unreachable, target)
            return True
        self._arrive(source.me, port, batch)
        if quality.repeated and not once and random.random() < quality.repeated:
            self._arrive(source.me, port, batch)
        return True

    def carry_report(self, source: SimulatedTransport, target: int, report: bytes) -> None:
        """Send a voter's report, with dice of its own, so that the runs that tests name do not depend on reports."""
        port, random = self._ports.get(target), self._report_random
        if port is not None and not self.is_cut(source.me, target) and random.random() >= self.quality.lost:
            with MonkeyPatcher((self, "random", random), (self, "_free_s", dict(self._free_s))):
                self._arrive(source.me, port, [report])

    def maybe_repeat_late(self, source: int, target: int, message: bytes) -> None:
        """If the network repeats messages at all, often deliver a copy of this one after many later ones."""
        port = self._ports.get(target)
        if (
            self.quality.repeated
            and port is not None
            and not self.is_cut(source, target)
            and self.random.random() < 0.5
        ):
            port.time.from_outside(self.random.random() ** 2 * _LATEST_COPY_S, port.arrived, [message])

    def maybe_delay(self, source: int, target: int, message: bytes) -> bool:
        """Often keep a message that a partition would lose, and deliver it when the partition ends, as TCP does."""
        port = self._ports.get(target)
        if port is None or not self.is_cut(source, target) or self.random.random() < 0.5:
            return False
        self._delayed.append((port, message))
        return True

    def _arrive(self, source: int, port: SimulatedTransport, batch: list[bytes]) -> None:
        way = (source, port.me)
        added_s = max(self.observer.added_delay_s(member, self.random) for member in way)
        if self.inequality is not None:
            added_s += self.inequality.link_s(*way)
        arrives_s = self.clock.seconds() + self.delay_s() + added_s
        if not (self.quality.reordered and self.random.random() < self.quality.reordered):
            arrives_s = self._free_s[way] = max(arrives_s, self._free_s.get(way, 0.0))
        port.time.from_outside(arrives_s - self.clock.seconds(), port.arrived, batch)

    def delay_s(self) -> float:
        """The delay of the next message."""
        random, quality = self.random, self.quality
        if quality.slow and random.random() < quality.slow:
            return random.random()
        return quality.delay_s * (1 + random.random())


class SimulatedTransport:
    """Takes the place of :class:`~twistedkv.protocols.peer.peers.Peers`, on the simulated network."""

    def __init__(
        self,
        network: SimulatedNetwork,
        me: int,
        time: ProcessTime,
        receiver: PeerReceiver,
        election_timeout_ms: int,
        accepts_any_member: bool = False,
    ) -> None:
        self.me = me
        self.time = time
        self.began_s = time.seconds()
        self.receiver = receiver
        self.site: Site | None = None  # handles requests from other members
        self.over = False
        self.deliveries: list[Delivery] = []  # of snapshots to others
        self._network = network
        self._election_timeout_ms = election_timeout_ms  # the same on all members
        self._peers: dict[int, tuple[str, ...]] = {}
        self._remotes: set[int] = set()
        self._readings: dict[int, tuple[float, float]] = {}  # when each peer's clock was read, and its offset
        self._accepts_any_member = accepts_any_member  # so those that dial this member can be reached
        self._entries = EntryEncoder()
        self._questions: list[Question] = []

    def serve(self, site: Site) -> None:
        """Let ``site`` answer the requests that are not about Raft."""
        self.site = site

    def listen(self, urls: Sequence[str], shared: bool = False) -> None:
        """Open the peer port."""
        self.began_s = self.time.seconds()
        self._network.connect(self)

    def stop(self) -> Deferred[None]:
        """Close the port and all connections. Requests in progress fail."""
        self._network.disconnect(self)
        for question in self._questions:
            question.fail(ConnectionLost())
        return succeed(None)

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        if not urls:
            raise ValueError("a peer without a URL")
        self._peers[member_id] = tuple(urls)

    def remove_peer(self, member_id: int) -> None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        self._peers.pop(member_id, None)
        self._remotes.discard(member_id)
        for delivery in list(self.deliveries):
            if delivery.target == member_id:
                delivery.sender_died()

    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        if member_id != self.me:
            self._remotes.add(member_id)

    def active_since(self, member_id: int) -> float | None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        is_peer = member_id in self._peers or self._accepts_any_member
        return self._network.active_since(self.me, member_id) if is_peer else None

    def wall_s(self, member_id: int) -> float | None:
        """Like the real transport, read the peer's clock when it connects, and then every few seconds."""
        now_s, since_s = self.time.seconds(), self.active_since(member_id)
        read_s, offset_s = self._readings.get(member_id, (0.0, None))
        if since_s is not None and (read_s < since_s or now_s - read_s >= PROBE_INTERVAL_S):
            offset_s = self._network.observer.wall_s_of(member_id) - now_s
            self._readings[member_id] = now_s, offset_s
        return None if offset_s is None else now_s + offset_s

    def is_dialled(self) -> bool:
        """Only asked by a member that has moved, which nobody would reach at its recorded URL."""
        return False

    def version(self, member_id: int) -> PeerVersion:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        extended = self._network.announces_extensions(member_id)
        return PeerVersion(
            3,
            5,
            is_ours=True,
            has_extensions=extended,
            election_timeout_ms=self._election_timeout_ms if extended else 0,
            adds_times=extended,
        )

    def send(self, messages: Sequence[Message]) -> None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        if self.over:
            return
        batches: dict[int, list[bytes]] = {}
        forwards = set()
        for message in messages:
            self._network.observer.sent(message)
            if not (message.to in self._peers or message.to in self._remotes or self._accepts_any_member):
                continue
            encoded = encode_message(message, self._entries)
            if message.type is MessageType.VOTER_REPORT:
                self._network.carry_report(self, message.to, encoded)
                continue
            if message.type in PROPOSALS:
                if self._network.maybe_delay(self.me, message.to, encoded):
                    continue
                # Real connections do not repeat messages, and Raft would apply these twice.
                forwards.add(message.to)
            elif message.type in _READ_MESSAGES:
                self._network.maybe_repeat_late(self.me, message.to, encoded)
            batches.setdefault(message.to, []).append(encoded)
        for target, batch in batches.items():
            if not self._network.carry(self, target, batch, once=target in forwards):
                self.receiver.unreachable(target)

    def unreachable(self, member_id: int) -> None:
        """Report a lost message to the sender."""
        if not self.over:
            self.receiver.unreachable(member_id)

    def refused(self, member_id: int) -> None:
        """Report a refused connection."""
        if not self.over and member_id in self._peers:
            self._network.note("connection refused", self.me, f"{member_id & 0xFFFF:x}")
            self.receiver.refused(member_id)

    def arrived(self, batch: Sequence[bytes]) -> None:
        """Deliver messages to this member."""
        network = self._network
        for data in batch:
            message = decode_message(data)
            if self.over:
                return
            if self.receiver.is_removed(message.sender):
                self._tell_removed(message.sender)
            elif message.to == self.me and network.admits(message.sender, self):
                if message.sender not in self._peers:
                    self.add_remote(message.sender, ())
                network.note("deliver", self.me, message)
                if len(batch) == 1:
                    self.receiver.received_all([message])
                else:
                    self.receiver.received(message)

    def _tell_removed(self, member_id: int) -> None:
        """Tell a removed member that it was removed, if it can be reached."""
        other = self._network.port_of(member_id)
        if other is not None and not self._network.is_cut(self.me, member_id):
            other.time.from_outside(self._network.delay_s(), other.receiver.removed)

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        if self.over:
            return
        self._network.observer.sent(message)
        if message.to in self._peers:
            self.deliveries.append(Delivery(self._network, self, message, chunks, crc32c))
        else:
            self.time.from_outside(0, self.receiver.snapshot_sent, message.to, False)

    def ask(
        self, member_id: int, method: str, path: str, body: bytes = b"", content_type: str = "", timeout_s: float = 5.0
    ) -> Deferred[PeerReply]:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        if self.over or member_id not in self._peers:
            return fail(LookupError(f"{member_id:x} is no peer of ours"))
        question = Question(self._network, self, member_id, (method, path, body), timeout_s)
        self._questions = [each for each in self._questions if not each.reply.called] + [question]
        return question.reply

    def ask_anew(self, member_id: int, url: str, path: str) -> Deferred[PeerReply]:
        """See :class:`~twistedkv.protocols.peer.interfaces.PeerTransport`."""
        return self.ask(member_id, "GET", path)


def _pair(one: int, other: int) -> tuple[int, int]:
    return (one, other) if one < other else (other, one)
