"""Several members with a common clock, connected without sockets, for readable test scenarios.

Messages are lost, delayed or reordered only if a scenario requests it. ``tests/simulation`` has random faults.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.station import HeldWorker, Station
from tests.support.sortedclock import SortedClock
from twistedkv.errors import KVError
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode
from twistedkv.protocols.peer.identity import VERSION_PATH
from twistedkv.protocols.peer.interfaces import FieldPairs, PeerReply, PeerVersion
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.raft.messages import Message
from twistedkv.raft.wire import decode_message, encode_message
from twistedkv.server.member import Member
from twistedkv.server.persistence import writebehind
from twistedkv.state.cluster.members import MemberInfo

DELAY_S = 0.001  # The delay of a message in one direction.
MAX_STEPS = 200_000  # The limit for one run, which might not end otherwise.


class Wires:
    """Connects the members. Messages are encoded, so that members share no objects."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.ends: dict[int, WireEnd] = {}  # of running processes
        self.cut: dict[frozenset[int], float] = {}  # disconnected pairs, and since when
        self.spoil: Callable[[bytes], bytes] = lambda piece: piece  # may damage parts of snapshots
        self.snapshots: list[tuple[int, bool]] = []  # receiver, and whether it was accepted
        self.versions: dict[int, PeerVersion] = {}  # of members that do not have ours
        self.clocks: dict[int, Callable[[], float]] = {}  # the times of day of members whose clocks may be wrong
        self.change_version: Callable[[int, bytes], bytes] = lambda _, answer: answer  # of a member, as others see it
        self.tell_removed = True  # notify removed members that send messages

    def connect(self, me: int, receiver: PeerReceiver) -> WireEnd:
        """Connect a new process."""
        end = self.ends[me] = WireEnd(self, me, receiver)
        return end

    def disconnect(self, me: int) -> None:
        """Disconnect a process that has ended."""
        del self.ends[me]

    def isolate(self, me: int) -> None:
        """Disconnect this member from all others."""
        for other in self.ends:
            if other != me:
                self.cut.setdefault(frozenset((me, other)), self.clock.seconds())

    def heal(self) -> None:
        """Restore all connections."""
        self.cut.clear()

    def reaches(self, one: int, other: int) -> bool:
        """Whether both members are running and connected."""
        return one in self.ends and other in self.ends and frozenset((one, other)) not in self.cut


class WireEnd:
    """The :class:`~twistedkv.protocols.peer.interfaces.PeerTransport` of one process."""

    def __init__(self, wires: Wires, me: int, receiver: PeerReceiver) -> None:
        self.receiver = receiver
        self.urls: dict[int, Sequence[str]] = {}
        self._remotes: set[int] = set()
        self._wires = wires
        self._me = me
        self._since_s = wires.clock.seconds()

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        self.urls[member_id] = urls

    def remove_peer(self, member_id: int) -> None:
        self.urls.pop(member_id, None)
        self._remotes.discard(member_id)

    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        if member_id != self._me:
            self._remotes.add(member_id)

    def active_since(self, member_id: int) -> float | None:
        reached = member_id in self.urls and self._wires.reaches(self._me, member_id)
        return max(self._since_s, self._wires.ends[member_id]._since_s) if reached else None

    def wall_s(self, member_id: int) -> float | None:
        return self._wires.clocks.get(member_id, self._wires.clock.seconds)()

    def version(self, member_id: int) -> PeerVersion | None:
        return (
            self._wires.versions.get(member_id, PeerVersion(3, 5, is_ours=True))
            if self.active_since(member_id) is not None
            else None
        )

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if message.to not in self.urls and message.to not in self._remotes:
                continue
            if self._wires.reaches(self._me, message.to):
                self._wires.clock.callLater(DELAY_S, self._arrive, message.to, encode_message(message))
            else:
                self.receiver.unreachable(message.to)

    def _arrive(self, target: int, data: bytes) -> None:
        if self._wires.reaches(self._me, target):
            receiver = self._wires.ends[target].receiver
            if receiver.is_removed(self._me):
                if self._wires.tell_removed:
                    self.receiver.removed()
            else:
                self._wires.ends[target].add_remote(self._me, ())
                receiver.received(decode_message(data))

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        delivery = Deferred.fromCoroutine(self._deliver(message, chunks, crc32c))
        delivery.addCallback(self._delivered, message.to)

    async def _deliver(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> bool | None:
        await self._way()
        if message.to not in self.urls or not self._wires.reaches(self._me, message.to):
            return False
        urls = self.urls[message.to]
        sink = self._wires.ends[message.to].receiver.snapshot_begin(decode_message(encode_message(message)), crc32c)
        try:
            for piece in chunks():
                await self._way()
                if not self._wires.reaches(self._me, message.to) or self.urls.get(message.to) != urls:
                    raise ConnectionError("cut in the middle")
                written = sink.write(self._wires.spoil(piece))
                if written is not None:
                    await written
            await sink.finish()
        except Exception:  # any error means that the snapshot was not delivered
            sink.abort()
            return (
                False if self.urls.get(message.to) == urls else None
            )  # like the real transport, report nothing if the URLs have changed
        await self._way()
        return True

    def _way(self) -> Deferred[None]:
        passed: Deferred[None] = Deferred()
        self._wires.clock.callLater(DELAY_S, passed.callback, None)
        return passed

    def _delivered(self, ok: bool | None, target: int) -> None:
        if ok is not None:
            self._wires.snapshots.append((target, ok))
            self.receiver.snapshot_sent(target, ok)

    def ask(
        self,
        member_id: int,
        method: str,
        path: str,
        body: bytes = b"",
        fields: FieldPairs = (),
        timeout_s: float = 5.0,
    ) -> Deferred[PeerReply]:
        """Only questions for the version are answered."""
        if path != VERSION_PATH or not self._wires.reaches(self._me, member_id):
            return fail(ConnectionError("nobody answers"))
        answer = self._wires.ends[member_id].receiver.version_json()
        return self._way().addCallback(lambda _: PeerReply(200, {}, self._wires.change_version(member_id, answer)))


def founder(member_id: int) -> MemberInfo:
    """An initial member of a cluster."""
    return MemberInfo(member_id, (f"http://192.0.2.{member_id}:2380",), f"m{member_id}")


def added(member_id: int) -> ConfChange:
    """The change that adds a voter."""
    return ConfChange(type=ConfChangeAddNode, node_id=member_id, context=founder(member_id).to_json())


def learner(member_id: int) -> ConfChange:
    """The change that adds a learner."""
    return ConfChange(type=ConfChangeAddLearnerNode, node_id=member_id, context=founder(member_id).to_json())


def removed(member_id: int) -> ConfChange:
    """The change that removes a member."""
    return ConfChange(type=ConfChangeRemoveNode, node_id=member_id)


class WiredCase(SynchronousTestCase):
    """Tests of clusters. After each test all members are stopped, and no delayed calls may remain."""

    def setUp(self) -> None:
        self.clock = SortedClock()
        self.wires = Wires(self.clock)
        self.directory = Path(self.mktemp())
        self.stations: dict[int, Station] = {}

    def tearDown(self) -> None:
        for station in self.running():
            self.stop(station)
        self.run_for(1.0)  # let messages in transit time out
        self.assertEqual(self.clock.getDelayedCalls(), [])

    # --- members -------------------------------------------------------------------------------------

    def cluster(self, size: int = 3, **options: str) -> list[Station]:
        """Start a new cluster. Options are named like their flags, with ``_`` instead of ``-``."""
        founders = [founder(each) for each in range(1, size + 1)]
        stations = [self.station(each.id, founders, **options) for each in founders]
        for station in stations:
            self.start(station)
        return stations

    def station(self, member_id: int, founders: Sequence[MemberInfo] = (), **options: str) -> Station:
        """Create the station of a member, but do not start the member."""
        station = Station(member_id, self.directory / str(member_id), founders, {**options, "name": f"m{member_id}"})
        self.stations[member_id] = station
        return station

    def start(self, station: Station) -> Member:
        """Start a process with the station's existing data."""
        member = station.open(self.clock, lambda receiver: self.wires.connect(station.member_id, receiver))
        for other in self.wires.ends:  # as a joining member does with the existing members
            self.wires.ends[station.member_id].add_remote(other, ())
        member.start()
        return member

    def stop(self, station: Station) -> None:
        """Shut a process down cleanly. Blocked disks and databases are released."""
        stopped = station.stop()
        self.until(lambda: stopped.called)
        self.wires.disconnect(station.member_id)
        self.successResultOf(stopped)
        self.assertEqual(station.clock.getDelayedCalls(), [])

    def crash(self, station: Station) -> None:
        """End a process without any cleanup."""
        self.wires.disconnect(station.member_id)
        station.crash()

    def running(self) -> list[Station]:
        """The stations of all running members."""
        return [self.stations[each] for each in sorted(self.wires.ends)]

    # --- time ----------------------------------------------------------------------------------------

    def run_for(self, seconds: float) -> None:
        """Advance the clock, running all calls that become due."""
        end_s = self.clock.seconds() + seconds
        self._step(lambda: False, end_s)
        self.clock.advance(max(0.0, end_s - self.clock.seconds()))

    def until(self, condition: Callable[[], object], limit_s: float = 60.0) -> None:
        """Advance the clock until ``condition`` is true. Fails after ``limit_s``."""
        self._step(condition, self.clock.seconds() + limit_s)
        self.assertTrue(condition(), f"not in {limit_s} s")

    def _step(self, condition: Callable[[], object], end_s: float) -> None:
        for _ in range(MAX_STEPS):
            due_s = self.clock.next_due_s()
            if condition() or due_s > end_s:
                return
            self.clock.advance(max(0.0, due_s - self.clock.seconds()))
        self.fail("too many steps")

    # --- checks --------------------------------------------------------------------------------------

    def leader(self) -> Station:
        """Advance the clock until all members connected to the only leader follow it. Returns the leader."""
        found: list[Station] = []

        def look() -> bool:
            found[:] = [each for each in self.running() if each.member.is_leader]
            if len(found) != 1:
                return False
            (leader,) = found
            reached = [each for each in self.running() if self.wires.reaches(leader.member_id, each.member_id)]
            return all(each.member.leader == leader.member_id for each in reached)

        self.until(look)
        return found[0]

    def followers(self) -> list[Station]:
        """All running members except the leader."""
        leader = self.leader()
        return [each for each in self.running() if each is not leader]

    def step(self, worker: HeldWorker, condition: Callable[[], object]) -> None:
        """Like :meth:`until`, while a blocked thread runs one job per step of the clock."""
        self.until(lambda: condition() or (worker.queue and worker.step()))

    def done(self, *answers: Any) -> None:
        """Advance the clock until all answers are done."""
        self.until(lambda: all(each.done for each in answers))

    def assert_equal_states(self) -> None:
        """Check that all running members reach the same applied index and the same history of all keys."""
        self.until(lambda: len({each.member.state.applier.applied_index for each in self.running()}) == 1)
        self.run_for(2 * writebehind.DELAY_S)
        histories = [each.backend.scan(0, 1 << 62, 1_000_000) for each in self.running()]
        for history in histories[1:]:
            self.assertEqual(history, histories[0])

    def assert_error(self, answer: Any, kind: type[KVError]) -> None:
        """Check that the request failed with exactly this type of error."""
        self.assertIs(type(answer.error), kind)
