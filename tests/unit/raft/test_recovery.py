"""The Raft rules of a member that waits for its state."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import sent_in
from twistedkv.errors import InvariantError
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, Message, MessageType, Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.recovery import (
    LEADERLESS_TIMEOUTS,
    LENDING_TIMEOUTS,
    NEW_TERM_AFTER_HEARTBEATS,
    RecoveringNode,
    RecoveryMode,
)

VOTERS = ConfState((1, 2, 3))
LAST = Entry(2, 4, b"last")


def recovering_node(
    me: int = 1, last: Entry = LAST, voters: ConfState = VOTERS, is_connected: bool = True
) -> RecoveringNode:
    """A member in term 2 that has voted for member 2. Its log has only entry 4."""
    config = RaftConfig(id=me, random=Random(me))
    return RecoveringNode(config, RaftLog([last], 3, 1), HardState(2, 2, 3), voters, lambda _: is_connected)


def sent_by(node: RaftNode) -> list[Message]:
    readies = []
    while node.has_ready():
        readies.append(node.ready())
        node.advance(readies[-1])
    return sent_in(readies)


class RecoveringNodeCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.recovering = recovering_node()

    def step(self, kind: MessageType, sender: int, **fields: Any) -> list[Message]:
        self.recovering.step(Message(kind, 1, sender=sender, **fields))
        return sent_by(self.recovering)

    def wait(self, timeouts: int) -> list[Message]:
        for _ in range(timeouts * self.recovering.config.election_ticks):
            self.recovering.tick()
        return sent_by(self.recovering)


class AskingTests(RecoveringNodeCase):
    def test_votes(self) -> None:
        """§5.2, §5.4.1: it keeps its vote, and gives a new one only to a candidate with all entries of its real log."""
        for sender, term, index, is_granted in ((3, 2, 4, False), (3, 3, 3, False), (3, 3, 4, True), (2, 3, 4, False)):
            (answer,) = self.step(MessageType.VOTE, sender, term=term, log_term=2, index=index)
            self.assertEqual(answer.reject, not is_granted)
        self.assertEqual((self.recovering.term, self.recovering.vote), (3, 3))

    def test_does_not_campaign(self) -> None:
        """A recovering member campaigns neither after silence nor when it is told to, and it forwards nothing."""
        self.step(MessageType.HEARTBEAT, 2, term=2)
        self.assertTrue(self.recovering.has_leader)
        self.assertEqual(self.step(MessageType.PROPOSE, 3, entries=[LAST]), [])
        self.assertEqual(self.step(MessageType.TIMEOUT_NOW, 2, term=2), [])
        self.assertEqual(self.step(MessageType.HEARTBEAT, 0, term=9), [])
        self.assertEqual(self.wait(10), [])
        self.assertFalse(self.recovering.has_leader)

    def test_asks_for_the_log_from_its_beginning(self) -> None:
        """A recovering member asks for the log from its beginning, and acknowledges only entries before its own log."""
        (answer,) = self.step(MessageType.APPEND, 2, term=2, log_term=2, index=4)
        self.assertIs(answer.type, MessageType.HEARTBEAT_RESPONSE)
        (answer,) = self.step(MessageType.APPEND, 2, term=2, log_term=2, index=4)
        self.assertEqual((answer.reject, answer.reject_hint), (True, 0))
        entries = [Entry(1, index, b"") for index in range(1, 6)]
        for first, end, acknowledged in ((0, 2, 2), (0, 1, 2), (1, 5, 3)):
            self.assertFalse(self.recovering.is_complete)
            some = entries[first:end]
            (answer,) = self.step(MessageType.APPEND, 2, term=2, log_term=first, index=first, entries=some)
            self.assertEqual((answer.reject, answer.index), (False, acknowledged))
        self.assertEqual((self.recovering.is_complete, self.recovering.beginning), (True, entries[:3]))

    def test_leader_that_counts_on_its_log_is_replaced(self) -> None:
        """A leader that counts on the recovering member's log is asked to hand over to a connected voter.

        If it does not, it gets a later term.
        """
        for is_connected, successors in ((True, [3]), (False, [])):
            self.recovering = recovering_node(is_connected=is_connected)
            answers = []
            for _ in range(NEW_TERM_AFTER_HEARTBEATS + 1):
                self.recovering.tick()
                answers += self.step(MessageType.HEARTBEAT, 2, term=2, commit=4)
            self.assertEqual([each.sender for each in answers if each.type is MessageType.TRANSFER_LEADER], successors)
            self.assertEqual([each.term for each in answers[-2:]], [2, 3])

    def test_heartbeats_for_reads(self) -> None:
        """A leader that confirms many reads has as much time to hand over as an idle one."""
        for _ in range(10 * NEW_TERM_AFTER_HEARTBEATS):
            self.step(MessageType.HEARTBEAT, 2, term=2, commit=4)
        self.assertEqual(self.recovering.term, 2)

    def test_asks_again_after_a_snapshot_that_is_too_old(self) -> None:
        """After a snapshot that is too old, the member stores entries, and later asks again.

        It asks once the leader has committed an entry of its own term.
        """
        self.assertTrue(self.recovering.accepts_snapshot(3))
        self.assertIs(self.recovering.mode, RecoveryMode.ASKING)
        for _ in range(2):
            self.assertFalse(self.recovering.accepts_snapshot(2))
        (answer,) = self.step(MessageType.APPEND, 2, term=3, log_term=2, index=4, entries=[Entry(3, 5, b"")], commit=2)
        self.assertEqual((answer.reject, answer.index, self.recovering.log.stable), (False, 5, 5))
        self.step(MessageType.HEARTBEAT, 2, term=3, commit=5)
        (answer,) = self.step(MessageType.APPEND, 2, term=3, log_term=3, index=5)
        self.assertEqual((answer.reject, answer.reject_hint), (True, 0))

    def test_illegal_move(self) -> None:
        self.assertRaises(InvariantError, self.recovering._become, RecoveryMode.ASKING)


class LendingTests(RecoveringNodeCase):
    def refuse(self, index: int = 3) -> RecoveryMode:
        """Refuse a candidate whose log ends at this index."""
        (answer,) = self.step(MessageType.PRE_VOTE, 3, term=3, log_term=1, index=index)
        self.assertTrue(answer.reject)
        return self.recovering.mode

    def test_majority(self) -> None:
        """Two members wait, and the third lacks their last entry. It gets that entry, and becomes the leader."""
        log = RaftLog([Entry(1, index, b"") for index in (1, 2, 3)])
        healthy = RaftNode(RaftConfig(id=3, random=Random(3)), log, HardState(2, 0, 3), VOTERS, 3)
        nodes = {1: self.recovering, 2: recovering_node(2), 3: healthy}
        for _ in range(200):
            for node in nodes.values():
                node.tick()
                for message in sent_by(node):
                    nodes[message.to].step(message)
        self.assertEqual((healthy.role, log.slice(4, 4)), (Role.LEADER, [LAST]))
        self.assertEqual([nodes[1].mode, nodes[2].mode], [RecoveryMode.ASKING, RecoveryMode.ASKING])

    def test_answers_no_reads(self) -> None:
        """It answers no read, even if it leads, has committed an entry, and is a quorum with the sender."""
        self.wait(LEADERLESS_TIMEOUTS)
        self.refuse()
        self.wait(2)
        self.step(MessageType.PRE_VOTE_RESPONSE, 3, term=3)
        self.step(MessageType.VOTE_RESPONSE, 3, term=3)
        self.step(MessageType.APPEND_RESPONSE, 3, term=3, index=5)
        self.assertEqual((self.recovering.role, self.recovering.commit), (Role.LEADER, 5))
        self.assertEqual(self.step(MessageType.READ_INDEX, 3, term=3, entries=[Entry(0, 0, b"r")]), [])

    def test_lends_only_if_it_helps(self) -> None:
        """A recovering member gives the others time to elect a leader before it lends its log.

        It cannot help a candidate whose log ends before its own.
        """
        self.assertIs(self.refuse(), RecoveryMode.ASKING)
        self.wait(LEADERLESS_TIMEOUTS)
        self.assertIs(self.refuse(index=2), RecoveryMode.ASKING)
        self.assertIs(self.refuse(), RecoveryMode.LENDING)

    def test_does_not_campaign_if_the_voters_may_have_changed(self) -> None:
        """A recovering member does not campaign if the voters may have changed."""
        changed = recovering_node(last=LAST._replace(type=EntryType.CONF_CHANGE))
        joint = recovering_node(voters=VOTERS._replace(voters_outgoing=(1, 2)))
        for self.recovering in (changed, joint):
            self.wait(LEADERLESS_TIMEOUTS)
            self.assertIs(self.refuse(), RecoveryMode.ASKING)

    def test_attempt_ends(self) -> None:
        """If nobody answers, it stops campaigning."""
        self.wait(LEADERLESS_TIMEOUTS)
        self.refuse()
        self.assertNotEqual(self.wait(LENDING_TIMEOUTS), [])
        self.assertEqual(self.wait(LENDING_TIMEOUTS), [])
