"""A proposal queue with a Raft node, whose messages the test provides."""

from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.station import RecordedResult
from twistedkv.errors import (
    KVError,
)
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, Message, MessageType
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.proposals import ProposalQueue
from twistedkv.server.ids import RequestIds
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.persistence.sizelimit import SizeLimit
from twistedkv.server.waiters import RequestWaiters
from twistedkv.state.cluster.members import MemberInfo, Membership

ME, OTHER, THIRD = 1, 2, 3
TIMEOUT_S, ELECTION_S = 7.0, 1.0


def put(key: bytes) -> bytes:
    """Encode a request as services do."""
    return InternalRaftRequest(put=PutRequest(key=key)).SerializeToString()


class ProposalsCase(SynchronousTestCase):
    """One of three members, which follows or leads."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.wakeups = 0
        self.can_bind = False
        self.peers = NoPeers(None)
        self.metrics = Metrics()
        self.waiting = RequestWaiters(TIMEOUT_S)
        self.v2_refusal: KVError | None = None
        self.node = RaftNode(
            RaftConfig(ME, Random(1)),
            RaftLog([Entry(1, 1, b"")]),
            HardState(1, 0, 1),
            ConfState((ME, OTHER, THIRD)),
            1,
        )
        self.proposals = ProposalQueue(
            node=self.node,
            peers=self.peers,
            membership=Membership({each: MemberInfo(each, (f"http://192.0.2.{each}:1",)) for each in (1, 2, 3)}),
            waiters=self.waiting,
            new_id=RequestIds(ME, 0).next,
            clock=self.clock,
            timeout_s=TIMEOUT_S,
            election_s=ELECTION_S,
            limit_bytes=1000,
            database_limit=SizeLimit(lambda size_bytes: "", self.clock),
            metrics=self.metrics,
            wake=self.wake,
            v2_refusal=lambda: self.v2_refusal,
            can_bind=lambda: self.can_bind,
            time_field=bytes,
        )

    def wake(self) -> None:
        self.wakeups += 1

    def add(self, key: bytes = b"k") -> RecordedResult:
        answer = RecordedResult()
        self.proposals.add(put(key), answer)
        return answer

    def drive(self) -> list[Message]:
        """Process the node's output; returns the messages to send."""
        sent: list[Message] = []
        while self.node.has_ready():
            ready = self.node.ready()
            if ready.soft_state is not None and ready.soft_state.leader:
                self.proposals.leader_began()
            sent += [*ready.messages, *ready.responses]
            self.node.advance(ready)
        return sent

    def follow(self, leader: int, term: int) -> None:
        """Receive a heartbeat from a leader."""
        self.node.step(Message(MessageType.HEARTBEAT, ME, sender=leader, term=term))

    def lose_leader(self) -> None:
        """Receive nothing for an election timeout."""
        for _ in range(self.node.config.election_ticks):
            self.node.tick()

    def lead(self) -> None:
        """Win an election."""
        self.node.campaign()
        self.drive()
        for kind in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
            term = self.node.term + (kind is MessageType.PRE_VOTE_RESPONSE)
            self.node.step(Message(kind, ME, sender=OTHER, term=term))
            self.drive()

    def forwarded(self, kind: MessageType = MessageType.PROPOSE) -> list[bytes]:
        """The keys of the puts forwarded to a leader since the last call."""
        sent = [message for message in self.drive() if message.type is kind]
        return [
            InternalRaftRequest.FromString(entry.data).put.key
            for message in sent
            for entry in message.entries
            if entry.type is EntryType.NORMAL
        ]

    def assert_error(self, answer: RecordedResult, kind: type[KVError]) -> None:
        self.assertIs(type(answer.error), kind)
