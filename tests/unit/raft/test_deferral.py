"""A busy leader holds back the messages that no client waits for, and makes up for them."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.raft.nodes import acknowledge, change, follower, kinds, leader, make_node, sent_in, settle
from twistedkv.pb.raft_pb2 import ConfChangeRemoveNode
from twistedkv.raft.messages import Message, MessageType, ReadState
from twistedkv.raft.node import RaftNode

BUSY_ROUNDS = 3


def sent(node: RaftNode) -> list[Message]:
    """The messages that the node has to send now."""
    return sent_in(settle(node))


def receivers(messages: list[Message]) -> list[int]:
    """The members that these messages are for."""
    return [message.to for message in messages]


def answer(node: RaftNode, peer: int, context: bytes = b"", *, has_clients: bool = True) -> None:
    """Deliver ``peer``'s answer to a heartbeat."""
    index = int(not has_clients)
    node.step(Message(MessageType.HEARTBEAT_RESPONSE, 1, peer, term=node.term, index=index, context=context))


class ReadTests(SynchronousTestCase):
    def ask(self, node: RaftNode) -> list[Message]:
        """Begin a read, and return its heartbeats."""
        node.read_index(b"r")
        return sent(node)

    def confirmed(self, node: RaftNode) -> list[ReadState]:
        return [state for ready in settle(node) for state in ready.read_states]

    def read(self, node: RaftNode, *quorum: int) -> list[int]:
        """Have a read confirmed by these voters. Returns the members that were asked."""
        heartbeats = self.ask(node)
        for voter in quorum:
            self.assertEqual(self.confirmed(node), [])
            answer(node, voter, heartbeats[0].context)
        self.assertEqual(self.confirmed(node), [ReadState(1, b"r")])
        return receivers(heartbeats)

    def busy(self, *quorum: int, voters: tuple[int, ...] = (1, 2, 3)) -> RaftNode:
        node = leader(*voters, busy_rounds=BUSY_ROUNDS)
        for _ in range(BUSY_ROUNDS):
            self.read(node, *quorum)
        return node

    def test_few_reads_go_to_all_voters(self) -> None:
        """Infrequent reads ask all voters, so they need no timer, and never wait for a voter that has failed."""
        node = leader(1, 2, 3, busy_rounds=BUSY_ROUNDS)
        for _ in range(3):
            for _ in range(BUSY_ROUNDS - 1):
                self.assertEqual(self.read(node, 3), [2, 3])
                self.assertFalse(node.has_deferred)
            node.tick()
            settle(node)

    def test_many_reads_go_to_the_last_quorum(self) -> None:
        """Each read still needs the answers of a whole quorum to its own round."""
        self.assertEqual(self.read(self.busy(3), 3), [3])
        self.assertEqual(self.read(self.busy(5, 2, voters=(1, 2, 3, 4, 5)), 2, 5), [2, 5])

    def test_late_voter_is_replaced(self) -> None:
        """The others are asked when the read has waited from one call to the next, and later reads go to them."""
        node = self.busy(3)
        self.ask(node)
        node.send_deferred()
        self.assertEqual((sent(node), node.has_deferred), ([], True))
        node.send_deferred()
        heartbeats = sent(node)
        self.assertEqual((receivers(heartbeats), node.has_deferred), ([2, 3], False))
        answer(node, 2, heartbeats[0].context)
        self.assertEqual(self.confirmed(node), [ReadState(1, b"r")])
        self.assertEqual(self.read(node, 2), [2])

    def test_voter_that_keeps_up_is_not_replaced(self) -> None:
        """Under load, some read is under way at nearly every call. The calls end when the reads do."""
        node = self.busy(3)
        for _ in range(3):
            (heartbeat,) = self.ask(node)
            node.send_deferred()
            self.assertEqual(sent(node), [])
            answer(node, 3, heartbeat.context)
        node.send_deferred()
        self.assertEqual((sent(node), node.has_deferred), ([], False))

    def test_heartbeat_confirms_a_read_without_the_call(self) -> None:
        """Reads do not depend on the driver's timer."""
        node = self.busy(3)
        self.ask(node)
        node.tick()
        answer(node, 2, sent(node)[0].context)
        self.assertEqual(self.confirmed(node), [ReadState(1, b"r")])

    def test_quicker_voter_takes_over(self) -> None:
        """The first read of each heartbeat interval goes to all, also if an earlier read was under way at its start."""
        node = self.busy(3)
        (heartbeat,) = self.ask(node)
        node.tick()
        answer(node, 3, heartbeat.context)
        settle(node)
        self.assertEqual([self.read(node, 2), self.read(node, 2)], [[2, 3], [2]])

    def test_quiet_interval_ends_it(self) -> None:
        """A leader is busy for no longer than one interval after its load has ended."""
        node = self.busy(3)
        node.tick()
        node.tick()
        settle(node)
        self.assertEqual([self.read(node, 3), self.read(node, 3)], [[2, 3], [2, 3]])


class WriteTests(SynchronousTestCase):
    def busy(self, without_clients: tuple[int, ...] = (2, 3), **options: Any) -> RaftNode:
        """A leader whose last entries were committed by member 2, and that has nothing left to send."""
        node = leader(1, 2, 3, busy_rounds=BUSY_ROUNDS, **options)
        for _ in range(BUSY_ROUNDS):
            node.propose([b"early"])
            settle(node)
            for peer in sorted(node.progress.keys() - {1}):
                acknowledge(node, peer, node.log.last_index)
        for peer in without_clients:
            answer(node, peer, has_clients=False)
        settle(node)
        return node

    def write(self, node: RaftNode, voter: int = 2) -> list[tuple[int, int]]:
        """Commit an entry with ``voter``. Returns the receiver and the number of entries of each message."""
        node.propose([b"x"])
        messages = sent(node)
        acknowledge(node, voter, node.log.last_index)
        self.assertEqual(node.commit, node.log.last_index)
        return [(message.to, len(message.entries)) for message in messages + sent(node)]

    def test_one_message_for_a_write(self) -> None:
        """Afterwards, one message brings each member up to date."""
        node = self.busy()
        self.assertEqual([self.write(node) for _ in range(3)], [[(2, 1)]] * 3)
        self.assertTrue(node.has_deferred)
        node.send_deferred()
        appends = [(message.to, len(message.entries), message.commit) for message in sent(node)]
        self.assertEqual(appends, [(2, 0, node.commit), (3, 3, node.commit)])
        self.assertFalse(node.has_deferred)

    def test_only_so_many_entries_are_held_back(self) -> None:
        """The log may not keep more."""
        node = self.busy(max_deferred_entries=2)
        self.assertEqual([self.write(node) for _ in range(4)], [[(2, 1)], [(2, 1)], [(2, 1), (3, 3)], [(2, 1)]])

    def test_full_message_is_not_held_back(self) -> None:
        """Waiting would save nothing, and large entries are soon compacted."""
        node = self.busy(max_size_per_message_bytes=1000)
        node.propose([bytes(1000)])
        self.assertEqual(receivers(sent(node)), [2, 3])

    def test_members_with_clients_get_everything_at_once(self) -> None:
        """Members with clients get all messages at once.

        So do members of etcd and of earlier releases, whose answers look the same.
        """
        self.assertEqual(self.write(self.busy(())), [(2, 1), (3, 1), (2, 0), (3, 0)])
        self.assertEqual(self.write(self.busy((2,))), [(2, 1), (3, 1), (3, 0)])
        self.assertEqual(self.write(self.busy((3,))), [(2, 1), (2, 0)])

    def test_few_writes_are_not_held_back(self) -> None:
        """Infrequent writes are not held back, even from members without clients."""
        node = self.busy()
        node.tick()
        node.tick()
        settle(node)
        self.assertEqual(self.write(node), [(2, 1), (3, 1), (2, 0), (3, 0)])

    def test_first_client_ends_the_wait(self) -> None:
        """The member gets the entries or the commit index that it lacks, without waiting for the driver's call."""
        node = self.busy()
        self.write(node)
        for peer, count in ((2, 0), (3, 1)):
            answer(node, peer)
            appends = [(message.to, len(message.entries), message.commit) for message in sent(node)]
            self.assertEqual(appends, [(peer, count, node.commit)])

    def test_late_voter_is_replaced(self) -> None:
        """Only one write waits for the driver's call."""
        node = self.busy()
        node.propose([b"x"])
        self.assertEqual(receivers(sent(node)), [2])
        node.send_deferred()
        self.assertEqual(receivers(sent(node)), [3])
        acknowledge(node, 3, node.log.last_index)
        self.assertEqual(self.write(node, 3), [(3, 1)])

    def test_learner_without_clients_gets_batches(self) -> None:
        """No quorum needs it."""
        node = self.busy((2, 3, 4), learners=(4,))
        self.assertEqual(self.write(node), [(2, 1)])
        node.send_deferred()
        self.assertEqual(receivers(sent(node)), [2, 3, 4])

    def test_removed_member_learns_of_its_removal(self) -> None:
        """Once the change is applied, the leader could no longer send it anything."""
        node = self.busy()
        node.propose_conf_change(change(ConfChangeRemoveNode, 3))
        messages = sent(node)
        acknowledge(node, 2, node.log.last_index)
        last = [each for each in messages + sent(node) if each.to == 3][-1]
        self.assertEqual((last.index + len(last.entries), last.commit), (node.log.last_index, node.log.last_index))

    def test_transfer_does_not_wait(self) -> None:
        """A successor that lacks entries gets them at once."""
        node = self.busy()
        self.write(node)
        node.transfer_leader(3)
        self.assertEqual(kinds(sent(node)), [(MessageType.APPEND, 3)])
        acknowledge(node, 3, node.log.last_index)
        self.assertEqual(kinds(sent(node)), [(MessageType.TIMEOUT_NOW, 3)])

    def test_former_leader_sends_nothing(self) -> None:
        """The driver's call may come after the end of the term."""
        node = self.busy()
        self.write(node)
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=node.term + 1))
        settle(node)
        node.send_deferred()
        self.assertEqual((sent(node), node.has_deferred), ([], False))


class FollowerTests(SynchronousTestCase):
    def test_answers_say_whether_it_has_clients(self) -> None:
        """A follower reports its first client at once, in an answer that confirms no read."""
        node = follower(1, 2, 3)
        node.report_clients(False)
        node.step(Message(MessageType.HEARTBEAT, 1, 2, term=1, context=b"round 01"))
        node.report_clients(True)
        node.report_clients(True)
        self.assertEqual(
            sent(node),
            [
                Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, term=1, index=1, context=b"round 01"),
                Message(MessageType.HEARTBEAT_RESPONSE, 2, 1, term=1),
            ],
        )

    def test_nobody_to_tell(self) -> None:
        """A leader, and a member without one, send no report."""
        for node in (leader(1, 2, 3), make_node(1, 2, 3)):
            node.report_clients(False)
            node.report_clients(True)
            self.assertEqual(sent(node), [])
