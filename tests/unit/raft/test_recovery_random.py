"""Clusters in which all members but one lose their state at random times, while messages get lost."""

import contextlib
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, HardState, Message, ProposalDropped, Role, Snapshot, SnapshotMeta
from twistedkv.raft.node import RaftNode
from twistedkv.raft.recovery import RecoveringNode

SEEDS = 30


class Cluster:
    """Member 1 never loses its state. No log is compacted beyond the end of its log, so its state is always of use."""

    def __init__(self, seed: int, size: int) -> None:
        self.random = Random(seed)
        self.voters = ConfState(tuple(range(1, size + 1)))
        self.nodes: dict[int, RaftNode] = {}
        self.committed: dict[int, Entry] = {}  # by index
        self.leaders: dict[int, int] = {}  # by term
        self.in_flight: list[Message] = []
        for me in self.voters.voters:
            self.start(me, RaftLog((), 1, 1), HardState(1, 0, 1), 1)

    def start(self, me: int, log: RaftLog, state: HardState, applied: int) -> None:
        node = self.nodes[me] = RaftNode(RaftConfig(me, self.random), log, state, self.voters, applied)
        node.connect(take_snapshot=lambda _: Snapshot(SnapshotMeta(node.applied, log.term(node.applied), self.voters)))

    def lose_state(self, me: int) -> None:
        node = self.nodes[me]
        log = _after(node.log, max(node.log.compacted, min(node.applied, self.kept_by_first())))
        state = HardState(node.term, node.vote, node.commit)
        self.nodes[me] = RecoveringNode(RaftConfig(me, self.random), log, state, self.voters, lambda _: True)

    def kept_by_first(self) -> int:
        """The last committed entry that member 1 has."""
        log = self.nodes[1].log
        return max((index for index, entry in self.committed.items() if log.term(index) == entry.term), default=1)

    def deliver(self, message: Message) -> None:
        node, snapshot = self.nodes[message.to], message.snapshot
        if snapshot is None or not isinstance(node, RecoveringNode):
            node.step(message)
        elif node.accepts_snapshot(snapshot.meta.index):
            index, term, _ = snapshot.meta
            log = _after(node.log, index) if node.log.term(index) == term else RaftLog((), index, term)
            state = HardState(node.term, node.vote, index) if node.term >= term else HardState(term, 0, index)
            self.start(message.to, log, state, index)
        self.drive(message.to)

    def drive(self, me: int) -> None:
        node = self.nodes[me]
        while node.has_ready():
            ready = node.ready()
            self.in_flight += [*ready.messages, *ready.responses]
            for entry in ready.committed:
                assert self.committed.setdefault(entry.index, entry) == entry, "two entries were committed"
            node.advance(ready)
        if node.role is Role.LEADER:
            assert self.leaders.setdefault(node.term, me) == me, "a term has two leaders"

    def tick(self, loss: float) -> None:
        for me, node in self.nodes.items():
            node.tick()
            if not isinstance(node, RecoveringNode):
                with contextlib.suppress(ProposalDropped):
                    node.propose([self.random.randbytes(4)] if node.role is Role.LEADER else [])
            self.drive(me)
        messages, self.in_flight = self.in_flight, []
        for message in messages:
            is_lost = self.random.random() < loss
            if not is_lost:
                self.deliver(message)
            if message.snapshot is not None:
                self.nodes[message.sender].report_snapshot(message.to, failed=is_lost)

    @property
    def is_whole(self) -> bool:
        return not any(isinstance(node, RecoveringNode) for node in self.nodes.values())


def _after(log: RaftLog, index: int) -> RaftLog:
    return RaftLog(log.slice(index + 1, log.last_index), index, log.term(index))


class RandomTests(SynchronousTestCase):
    @slow
    def test_safety_and_recovery(self) -> None:
        """§5.2, §5.4: a term has one leader, and an index one committed entry. In the end all have their state."""
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                cluster = Cluster(seed, size=3 if seed % 3 else 5)
                for _ in range(3):
                    for _ in range(40):
                        cluster.tick(loss=0.2)
                    for me in cluster.voters.voters[1:]:
                        if cluster.random.random() < 0.8:
                            cluster.lose_state(me)
                for _ in range(2000):
                    if cluster.is_whole:
                        break
                    cluster.tick(loss=0)
                self.assertTrue(cluster.is_whole)
