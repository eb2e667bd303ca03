"""Clusters keep Raft's guarantees (Raft, figure 3) despite lost and repeated messages and crashes.

The seed chooses each member's extensions of etcd's protocol, as in a cluster of different releases and etcd.
"""

from collections.abc import Iterable
from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.sabotage import LACKING
from tests.support.examples import examples
from tests.support.selection import slow
from twistedkv.pb import raft_pb2
from twistedkv.raft.confchange import ConfChangeError, decode
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import NO_LIMIT, RaftLog
from twistedkv.raft.messages import (
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    ProposalDropped,
    ReadState,
    Ready,
    Role,
    Snapshot,
    SnapshotMeta,
)
from twistedkv.raft.node import RaftNode

STEPS = 12_000  # One step in ten is a tick.
EXTENSIONS = ("bound-proposals", "early-commits", "fast-failover", "fast-reads")
BOUND_PROPOSALS, EARLY_COMMITS, FAST_FAILOVER, FAST_READS = EXTENSIONS


class Server:
    """A node with its disk and applied state. After ``kill`` only the disk is left."""

    def __init__(self, cluster: Cluster, number: int, meta: SnapshotMeta) -> None:
        self.cluster = cluster
        self.number = number
        self.extensions = {extension for extension in EXTENSIONS if cluster.random.random() < 0.75}
        # On disk:
        self.hard_state = HardState(meta.term, 0, meta.index)
        self.snapshot = Snapshot(meta)
        self.entries: list[Entry] = []
        self.start()

    def start(self) -> None:
        meta = self.snapshot.meta
        self.state = self.snapshot
        self.applied = [bytes([byte]) for byte in self.snapshot.data]
        self.working: Ready | None = None  # a Ready that is being written to disk
        pick = self.cluster.random.choice
        max_size_bytes = pick([0, 40, 1000])
        config = RaftConfig(
            id=self.number,
            random=Random(self.cluster.random.random()),
            max_size_per_message_bytes=max_size_bytes,
            max_inflight=pick([1, 2, 100]),
            max_inflight_bytes=pick([max(max_size_bytes, 1), NO_LIMIT]),
            max_uncommitted_bytes=pick([3, NO_LIMIT]),
            pre_vote=self.cluster.pre_vote,
            answers_commits=pick([True, False]),
            commits_alone=EARLY_COMMITS in self.extensions and pick([True, False]),  # See begin().
            busy_rounds=pick([0, 2, NO_LIMIT]),
        )
        self.node = RaftNode(
            config,
            RaftLog(self.entries, meta.index, meta.term),
            self.hard_state,
            meta.conf_state,
            meta.index,
        )
        self.node.connect(
            take_snapshot=lambda _: self.state, takes_early_commits=lambda member: self.shares(EARLY_COMMITS, member)
        )

    def shares(self, extension: str, member: int) -> bool:
        """Whether both this member and another one have an extension. 0 stands for no member."""
        return member != 0 and extension in self.extensions & self.cluster.servers[member].extensions

    def begin(self) -> None:
        """Take a Ready, start writing it, and send the messages that need not wait."""
        if self.working is None and self.node.has_ready():
            self.working = self.node.ready()
            self.cluster.send(self.working.messages)
            self.cluster.observe(self)
            if EARLY_COMMITS not in self.extensions:  # etcd applies entries while it writes them.
                for entry in self.working.committed:
                    self.cluster.check_entry(entry)

    def finish(self) -> None:
        """Complete the write to disk."""
        ready, self.working = self.working, None
        if ready is None:
            return
        if ready.snapshot is not None:
            self.snapshot = ready.snapshot
            self.entries = []
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.entries:
            first = ready.entries[0].index
            self.entries = [entry for entry in self.entries if entry.index < first] + list(ready.entries)
        self.cluster.send(ready.responses)
        if ready.snapshot is not None:
            self.state = ready.snapshot
            self.applied = [bytes([byte]) for byte in ready.snapshot.data]
        for entry in ready.committed:
            self.apply(entry)
        self.cluster.answer(ready.read_states)
        self.node.advance(ready)

    def go_on(self) -> None:
        """Do the work that need not wait for the disk."""
        messages, read_states = self.node.take_unsynced()
        self.cluster.send(messages)
        for entry in self.node.take_durable():
            if entry not in self.entries:
                raise AssertionError(f"{self.number} applies {entry.index} before it has written it")
            self.apply(entry)
        self.cluster.answer(read_states)

    def apply(self, entry: Entry) -> None:
        if entry.index <= self.state.meta.index:
            raise AssertionError(f"{self.number} applies {entry.index} after {self.state.meta.index}")
        conf_state = self.state.meta.conf_state
        if entry.type is not EntryType.NORMAL:
            try:
                conf_state = self.node.apply_conf_change(decode(entry))
            except ConfChangeError:
                conf_state = self.node.configuration.state
        elif entry.data:
            self.applied.append(entry.data)
        self.cluster.check_applied(entry, conf_state)
        self.state = Snapshot(SnapshotMeta(entry.index, entry.term, conf_state), b"".join(self.applied))

    def compact(self) -> None:
        """Save the state, and compact most of the log."""
        if self.state.meta.index > self.snapshot.meta.index and self.node.log.snapshot is None:
            self.snapshot = self.state
            self.entries = [entry for entry in self.entries if entry.index > self.snapshot.meta.index]
            self.node.log.compact(min(self.snapshot.meta.index, self.node.applied))


class Cluster:
    """Servers, and a network that loses, repeats and reorders messages."""

    def __init__(self, seed: int, size: int, pre_vote: bool) -> None:
        self.random = Random(seed)
        self.pre_vote = pre_vote
        self.network: list[Message] = []
        self.leaders: dict[int, int] = {}  # by term
        self.log: dict[int, Entry] = {}  # all applied entries, by index
        self.conf_states: dict[int, ConfState] = {}  # the configuration after each
        self.reads_begun: dict[int, int] = {}  # the highest applied index at the start of each read
        self.reads_done: list[tuple[int, int]] = []
        self.cut: set[int] = set()
        # The first members are in a snapshot, so a member that joins later needs a snapshot too.
        first = SnapshotMeta(1, 1, ConfState(tuple(range(1, size + 1))))
        self.servers = {n: Server(self, n, first if n <= size else SnapshotMeta()) for n in range(1, 6)}

    def send(self, messages: Iterable[Message]) -> None:
        self.network += messages

    def answer(self, read_states: Iterable[ReadState]) -> None:
        for index, context in read_states:
            self.reads_done.append((int.from_bytes(context, "big"), index))

    def observe(self, server: Server) -> None:
        """Check Election Safety (Raft §5.2): there is at most one leader per term."""
        node = server.node
        if node.role is Role.LEADER and self.leaders.setdefault(node.term, server.number) != server.number:
            raise AssertionError(f"two leaders in term {node.term}")

    def check_entry(self, entry: Entry) -> None:
        """Check State Machine Safety (Raft §5.4.3): all servers apply the same entry at an index."""
        if self.log.setdefault(entry.index, entry) != entry:
            raise AssertionError(f"{entry} applied, and {self.log[entry.index]} elsewhere")

    def check_applied(self, entry: Entry, conf_state: ConfState) -> None:
        """Also check that all servers have the same configuration after the entry."""
        self.check_entry(entry)
        if self.conf_states.setdefault(entry.index, conf_state) != conf_state:
            raise AssertionError(f"{conf_state} at {entry.index}, and {self.conf_states[entry.index]} elsewhere")

    def deliver(self, message: Message) -> None:
        if self.cut & {message.to, message.sender}:
            self.lose(message)
            return
        self.servers[message.to].node.step(message)
        if message.type is MessageType.SNAPSHOT:
            self.servers[message.sender].node.report_snapshot(message.to, failed=False)

    def lose(self, message: Message) -> None:
        """Drop a message, and report that to its sender."""
        sender = self.servers[message.sender].node
        if message.type is MessageType.SNAPSHOT:
            sender.report_snapshot(message.to, failed=True)
        elif self.random.random() < 0.5:
            sender.report_unreachable(message.to)

    def step(self, number: int) -> None:
        """Do one random thing."""
        random = self.random
        server = random.choice(list(self.servers.values()))
        node = server.node
        match random.choices(
            ["deliver", "lose", "repeat", "tick", "begin", "go on", "finish", "propose", "read", "kill", "compact",
             "cut", "change", "transfer", "campaign", "send deferred", "clients", "refused"],
            [300, 6, 8, 60, 150, 40, 150, 40, 20, 0.8, 5, 1, 2, 1, 0.5, 30, 10, 1],
        )[0]:  # fmt: skip
            case "deliver" if self.network:
                self.deliver(self.network.pop(random.randrange(min(len(self.network), 6))))
            case "lose" if self.network:
                self.lose(self.network.pop(random.randrange(len(self.network))))
            case "repeat" if self.network:
                self.deliver(random.choice(self.network))
            case "tick":
                node.tick()
            case "begin":
                server.begin()
            case "go on":
                server.go_on()
            case "finish":
                server.finish()
            case "kill":
                server.start()
            case "compact":
                server.compact()
            case "cut":
                self.cut = set(random.sample(sorted(self.servers), random.randrange(3)))
            case "refused":
                for each in random.sample(list(self.servers.values()), random.randint(1, 5)):
                    if each.shares(FAST_FAILOVER, refusing := node.leader or server.number):
                        each.node.report_refused(refusing)
            case "campaign":
                node.campaign()
            case "send deferred":
                node.send_deferred()
            case "clients":
                node.report_clients(random.random() < 0.3)
            case kind:
                try:
                    self.request(kind, server, number)
                except ProposalDropped:
                    self.reads_begun.pop(number, None)

    def request(self, kind: str, server: Server, number: int) -> None:
        node, target = server.node, self.random.choice(list(self.servers))
        if kind == "propose":
            node.propose([bytes([number % 255 + 1])], bound=server.shares(BOUND_PROPOSALS, node.leader))
        elif kind == "read":
            self.reads_begun[number] = max(self.log, default=0)
            node.read_index(number.to_bytes(4, "big"), with_term=server.shares(FAST_READS, node.leader))
        elif kind == "transfer":
            node.transfer_leader(target)
        elif kind == "change" and node.role is Role.LEADER:
            kinds = [raft_pb2.ConfChangeAddNode, raft_pb2.ConfChangeRemoveNode, raft_pb2.ConfChangeAddLearnerNode]
            picked = [
                raft_pb2.ConfChangeSingle(type=self.random.choice(kinds), node_id=self.random.choice([1, 2, 3, 4, 5]))
                for _ in range(self.random.choice([1, 1, 2]))
            ]
            voters = node.configuration.voters
            staying = voters - {c.node_id for c in picked if c.type != raft_pb2.ConfChangeAddNode}
            # A change takes effect when it is applied (as in etcd; in the thesis, when it is appended). So the
            # remaining members must be able to elect a leader by the old rules, in case all removed ones stop before
            # telling them.
            if 2 * len(staying) > len(voters):
                node.propose_conf_change(raft_pb2.ConfChangeV2(changes=picked))

    def heal(self) -> None:
        """Run without faults until the cluster should have recovered."""
        self.cut = set()
        for _ in range(400):
            for server in self.servers.values():
                server.node.tick()
            for _ in range(12):
                for server in self.servers.values():
                    server.begin()
                    server.finish()
                messages, self.network = self.network, []
                for message in messages:
                    self.deliver(message)
            if self.is_settled():
                return

    def is_settled(self) -> bool:
        leaders = [server for server in self.servers.values() if server.node.role is Role.LEADER]
        if not leaders or any(server.node.has_ready() for server in self.servers.values()):
            return False
        leader = max(leaders, key=lambda server: server.node.term)
        members = [self.servers[number] for number in leader.node.configuration.members]
        return all(server.node.applied == leader.node.log.last_index for server in members)


class ClusterTests(SynchronousTestCase):
    @slow
    @examples(24)
    @given(st.integers(0, 1 << 32), st.sampled_from([1, 3, 3, 5]), st.booleans())
    def test_promises_hold_under_faults(self, seed: int, size: int, pre_vote: bool) -> None:
        """Terms have one leader, histories agree, applied entries and reads are correct, and the cluster recovers."""
        self.check_run(seed, size, pre_vote)

    @slow
    def test_early_commits_happen(self) -> None:
        """A run notices if reads do not wait for an entry that a follower has applied early."""
        with LACKING["early-commits-in-reads"](), self.assertRaisesRegex(self.failureException, "stale read"):
            for seed in range(100):
                self.check_run(seed, size=3, pre_vote=True)

    def check_run(self, seed: int, size: int, pre_vote: bool) -> None:
        cluster = Cluster(seed, size, pre_vote)
        for number in range(STEPS):
            cluster.step(number)
        before = dict(cluster.log)
        cluster.heal()
        self.assertTrue(cluster.is_settled(), "there is no leader, or a member has not caught up")
        for index, entry in before.items():
            self.assertEqual(cluster.log[index], entry)
        leader = max(cluster.servers.values(), key=lambda server: (server.node.role is Role.LEADER, server.node.term))
        expected = [e.data for _, e in sorted(cluster.log.items()) if e.type is EntryType.NORMAL and e.data]
        for number in leader.node.configuration.members:
            self.assertEqual(cluster.servers[number].applied, expected)
        for read, index in cluster.reads_done:
            self.assertGreaterEqual(index, cluster.reads_begun[read], "stale read")
