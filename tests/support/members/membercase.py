"""Base classes for tests of one real member, whose clock the test controls."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.askedpeers import AskedPeers
from tests.support.members.nopeers import NoPeers
from tests.support.members.station import Station
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.raft.messages import Entry, EntryType, Message, MessageType
from twistedkv.server.member import Member
from twistedkv.state.cluster.members import MemberInfo

ME = 7
START_S = 1000.0  # The time at which a PlayedCase starts its member.

_RESPONSES = {
    MessageType.APPEND: MessageType.APPEND_RESPONSE,
    MessageType.HEARTBEAT: MessageType.HEARTBEAT_RESPONSE,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESPONSE,
    MessageType.VOTE: MessageType.VOTE_RESPONSE,
    MessageType.READ_INDEX: MessageType.READ_INDEX_RESPONSE,
}


class MemberCase(SynchronousTestCase):
    """A member alone."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.station = Station(ME, Path(self.mktemp()), [MemberInfo(ME, ("https://127.0.0.1:2380",), "default")])
        self.disk = self.station.disk
        self.failures = self.station.failures

    def start(self) -> Member:
        """A member on what the directory and the backend hold, ready to serve."""
        member = self.station.open(self.clock, NoPeers)
        member.start()
        self.clock.advance(0)
        self.clock.advance(0)
        self.assertTrue(member.requests.reads.is_alone)
        return member

    def stop(self, member: Member) -> None:
        self.successResultOf(Deferred.fromCoroutine(member.stop()))

    def grant(self, lease_id: int, ttl_s: int) -> None:
        self.station.propose(InternalRaftRequest(lease_grant=LeaseGrantRequest(ID=lease_id, TTL=ttl_s)))


def started(member_id: int) -> MemberInfo:
    """A voter that has started."""
    return MemberInfo(member_id, (f"http://m{member_id}:2380",), f"m{member_id}", (f"http://m{member_id}:2379",))


def waiting(member_id: int) -> MemberInfo:
    """A voter that was added but has never started."""
    return MemberInfo(member_id, (f"http://m{member_id}:2380",))


def learner(member_id: int) -> MemberInfo:
    """A learner that has started."""
    return MemberInfo(member_id, (f"http://m{member_id}:2380",), f"m{member_id}", is_learner=True)


class PlayedPeers(AskedPeers):
    """Other members that grant every vote, accept every entry and confirm every read, unless they are ``silent``.

    Args:
        version: of the members that have none in ``versions``.
    """

    def __init__(self, clock: Clock, version: PeerVersion) -> None:
        super().__init__()
        self.silent = False
        self._clock = clock
        self._version = version
        self.unanswered: list[Message] = []

    def connect(self, receiver: PeerReceiver) -> PlayedPeers:
        """Pass this to :meth:`Station.open`."""
        self.receiver = receiver
        return self

    def version(self, member_id: int) -> PeerVersion:
        return self.versions.get(member_id, self._version)

    def send(self, messages: Sequence[Message]) -> None:
        super().send(messages)
        self.unanswered += messages
        if not self.silent:
            self._clock.callLater(0, self.respond)

    def respond(self) -> None:
        """Respond to the messages that were sent so far."""
        messages, self.unanswered = self.unanswered, []
        for each in messages:
            if kind := _RESPONSES.get(each.type):
                response = Message(kind, each.sender, each.to, each.term, context=each.context)
                if kind is MessageType.APPEND_RESPONSE:
                    response.index = each.index + len(each.entries)
                elif kind is MessageType.READ_INDEX_RESPONSE:
                    response.term, response.entries = self.receiver.node.term, each.entries
                self.receiver.received(response)


class PlayedCase(SynchronousTestCase):
    """A real member in a cluster whose other members the test plays.

    The member's Raft clock is stopped, so the leader changes and requests time out only when the test says so. The
    assertions on Deferreds first let the member do everything that needs no time to pass.
    """

    def play(self, *members: MemberInfo, **options: str) -> None:
        """Start the first of these members as the leader. It is stopped after the test, and must leave no timer."""
        self.clock = Clock()
        self.clock.advance(START_S)
        self.peers = PlayedPeers(self.clock, PeerVersion(3, 5, is_ours=True))
        voters = [each for each in members if not each.is_learner]
        self.station = Station(members[0].id, Path(self.mktemp()), voters, options)
        self.member = self.station.open(self.clock, self.peers.connect)
        self.node, self.applier = self.member.wal.node, self.member.state.applier
        self.addCleanup(self._end, self.station)
        self.member.start()
        self.member.raft_driver.stop()
        self.turn()
        self.lead()
        for each in members:
            if each.is_learner:
                self.change(ConfChange(type=ConfChangeAddLearnerNode, node_id=each.id, context=each.to_json()))
        self._first_index = self.node.log.last_index + 1

    def _end(self, station: Station) -> None:
        self.successResultOf(station.stop())
        self.assertEqual((station.clock.getDelayedCalls(), station.member.leader_changes), ([], []))
        self.assertEqual(station.failures, [])

    def turn(self) -> None:
        """Let the member do everything that needs no time to pass."""
        self.clock.advance(0)

    def successResultOf(self, deferred: Any) -> Any:
        self.turn()
        return super().successResultOf(deferred)

    def failureResultOf(self, deferred: Any, *expected: type[BaseException]) -> Failure:
        self.turn()
        return super().failureResultOf(deferred, *expected)

    def assertNoResult(self, deferred: Any) -> None:
        self.turn()
        super().assertNoResult(deferred)

    # --- the cluster ---------------------------------------------------------------------------------

    def lead(self) -> None:
        """Make the member the leader of a new term. Silent peers vote for it, but do not accept its first entry."""
        self.node.campaign(transfer=True)
        self.member.lifecycle.wake()
        self.respond()

    def lead_by(self, leader: int) -> None:
        """Begin a new term, in which another member leads; none for 0."""
        kind = MessageType.HEARTBEAT if leader else MessageType.HEARTBEAT_RESPONSE
        sender = leader or self.member.cluster.other_ids()[0]
        self.peers.receiver.received(Message(kind, self.station.member_id, sender, self.node.term + 1))
        self.turn()

    def respond(self) -> None:
        """Let silent peers respond once, to everything that the member has to send now."""
        self.turn()
        self.peers.respond()
        self.turn()

    def time_out(self) -> None:
        """Let the request timeout pass, which fails the proposals and reads that silent peers have left waiting."""
        self.turn()
        self.clock.advance(self.member.requests.timeout_s)
        self.member.events.tick()

    # --- the log -------------------------------------------------------------------------------------

    def apply(self, **request: Any) -> None:
        """Propose a request that must succeed, given as a field of ``InternalRaftRequest``."""
        self.successResultOf(self.member.requests.proposer.propose_request(InternalRaftRequest(**request)))

    def change(self, change: ConfChange) -> None:
        """Propose a membership change that must succeed."""
        self.successResultOf(self.member.requests.proposer.change_members(change))

    def _entries(self, kind: EntryType) -> list[Entry]:
        """What the member has proposed since :meth:`play`: as the leader, and to other leaders."""
        self.turn()
        last = self.node.log.last_index
        entries = list(self.node.log.slice(self._first_index, last)) if last >= self._first_index else []
        entries += [entry for each in self.peers.sent if each.type is MessageType.PROPOSE for entry in each.entries]
        return [each for each in entries if each.type is kind and each.data]

    def proposed(self, field: str = "header") -> list[InternalRaftRequest]:
        """The requests that the member has proposed, or only those with this field."""
        requests = [InternalRaftRequest.FromString(each.data) for each in self._entries(EntryType.NORMAL)]
        return [each for each in requests if each.HasField(field)]

    def changes(self) -> list[ConfChange]:
        """The membership changes that the member has proposed."""
        return [ConfChange.FromString(each.data) for each in self._entries(EntryType.CONF_CHANGE)]
