"""Clusters of several members on one simulated clock: requests while the leadership is transferred or lost."""

from twisted.internet.defer import CancelledError

from tests.support.members.wires import DELAY_S, WiredCase, learner
from twistedkv.errors import (
    LeaderFailureTimeoutError,
    RequestTimeoutError,
)
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.membership.transfer import transfer

WITH_EXTENSIONS = dict.fromkeys(range(1, 6), PeerVersion(3, 5, is_ours=True, has_extensions=True))


class HandoverTests(WiredCase):
    """Requests while the leadership is transferred."""

    def test_a_handover_costs_no_put(self) -> None:
        """All puts are applied once that clients send to any member while the leadership moves from one to another."""
        self.cluster()
        answers = []
        for target in (2, 3, 1, 2):
            old = self.leader()
            moved = transfer(old.member, target, 1.0)
            for _ in range(60):
                answers += [each.put(b"k") for each in self.running()]
                self.run_for(DELAY_S / 5)
            self.successResultOf(moved)
        self.done(*answers)
        self.assertEqual([each.error for each in answers if each.error], [])
        self.assertEqual(sorted(each.revision for each in answers), list(range(2, len(answers) + 2)))
        self.assert_equal_states()

    def test_a_handover_on_a_slow_disk(self) -> None:
        """The former leader passes on what still arrives for it, even if its disk is busy all the time."""
        self.cluster()
        old = self.leader()
        target, asked = self.followers()
        old.slow_disk()
        old.member.wal.node.transfer_leader(target.member_id)
        old.member.lifecycle.wake()
        answers = []
        while asked.member.leader != target.member_id:
            answers.append(asked.put(b"k"))
            self.run_for(DELAY_S / 5)
        self.assertGreater(len(answers), 5)
        self.done(*answers)
        self.assertEqual([each.error for each in answers if each.error], [])

    def test_a_failed_handover(self) -> None:
        """If the other member does not take over, the leader appends what has arrived in the meantime."""
        self.cluster()
        old = self.leader()
        target, asked = self.followers()
        self.crash(target)
        old.member.wal.node.transfer_leader(target.member_id)
        answer = asked.put(b"k")
        self.run_for(0.5)
        self.assertFalse(answer.done)
        self.done(answer)
        self.assertEqual((answer.error, answer.revision), (None, 2))

    def test_two_handovers_in_a_row(self) -> None:
        """A put that follows the leadership succeeds even if its own member has led in between."""
        self.cluster()
        old = self.leader()
        second, third = self.followers()
        self.run_for(1.0)
        transfer(old.member, second.member_id, 1.0)
        answer = second.put(b"k")
        self.until(lambda: second.member.is_leader)
        transfer(second.member, third.member_id, 1.0)
        self.done(answer)
        self.assertEqual((answer.error, answer.revision), (None, 2))

    def test_a_put_that_cannot_be_passed_on(self) -> None:
        """When its client gets the error, the former leader has dropped it, so it cannot replace a later value."""
        self.assert_error(self.put_while_the_leaders_are_separated(), LeaderFailureTimeoutError)
        self.assertEqual(self.leader().member.state.applier.store.revision, 2)

    def put_while_the_leaders_are_separated(self):
        """Returns the answer to a put that the former leader holds. A second put follows before the leaders meet."""
        self.cluster(5)
        old = self.leader()
        target, asked, *_ = self.followers()
        self.run_for(1.0)
        old.member.wal.node.transfer_leader(target.member_id)
        old.member.lifecycle.wake()
        first = asked.put(b"k", b"first")
        self.run_for(1.5 * DELAY_S)
        self.wires.cut[frozenset((old.member_id, target.member_id))] = self.clock.seconds()
        self.done(first)
        self.done(asked.put(b"k", b"second"))
        self.wires.heal()
        self.assert_equal_states()
        return first

    def test_a_new_member_during_a_handover(self) -> None:
        """A membership change is carried out, even if the new leader needs a while to commit its first entry."""
        self.cluster(5)
        old = self.leader()
        target, *others = self.followers()
        disks = [each.slow_disk() for each in others]
        old.put(b"k")
        self.run_for(0)
        old.member.wal.node.transfer_leader(target.member_id)
        changed = others[0].member.requests.proposer.change_members(learner(7))
        self.run_for(3.5 * DELAY_S)
        for disk in disks:
            disk.release()
        self.until(lambda: changed.called)
        self.successResultOf(changed)
        self.assertIs(self.leader(), target)
        self.assertIn(7, target.member.cluster.membership.members)


class BoundHandoverTests(HandoverTests):
    """The same if the former leader drops the proposals, and their own members repeat them."""

    def setUp(self) -> None:
        super().setUp()
        self.wires.versions |= WITH_EXTENSIONS

    def test_a_put_that_cannot_be_passed_on(self) -> None:
        """The put succeeds without the former leader, which does not add its copy when it returns."""
        self.assertEqual(self.put_while_the_leaders_are_separated().revision, 2)
        self.assertEqual(self.leader().member.state.applier.store.revision, 3)


class RepeatedPutTests(WiredCase):
    """Puts that followers have bound to the term of a leader that fails."""

    def setUp(self) -> None:
        super().setUp()
        self.wires.versions |= WITH_EXTENSIONS

    def test_two_failovers_in_a_row(self) -> None:
        """The second leader fails as soon as a follower has repeated its puts. Both leaders return."""
        self.cluster(5)
        first, followers = self.leader(), self.followers()
        self.run_for(1.0)
        self.crash(first)
        answers = {each.member_id: [each.put(b"k"), each.put(b"k")] for each in followers}
        second, (follower, *_) = self.leader(), self.followers()
        self.until(lambda: follower.member.state.applier.applied_term == second.member.wal.node.term)
        self.wires.isolate(second.member_id)
        self.assertFalse(answers[follower.member_id][0].done)
        self.done(*answers[follower.member_id])
        self.wires.heal()
        self.start(first)
        for earlier, later in answers.values():
            self.done(earlier, later)
            self.assertLess(earlier.revision, later.revision)
        self.assert_equal_states()
        self.assertEqual(first.member.state.applier.store.revision, 9)

    def test_the_first_attempt_arrives_when_its_leader_leads_again(self) -> None:
        self.cluster()
        old, (asked, _) = self.leader(), self.followers()
        self.run_for(1.0)
        replication, delayed = old.member.cluster.replication, list[Message]()
        delay = self.patch(replication.forwarded, "add", delayed.append)
        answer = asked.put(b"k")
        self.until(lambda: delayed)
        delay.restore()
        self.assertIs(delayed[0].type, MessageType.BOUND_PROPOSE)
        for leader, target in ((old, asked), (asked, old)):
            transfer(leader.member, target.member_id, 1.0)
            self.run_for(1.0)
            self.assertIs(self.leader(), target)
            replication.received(delayed[0])
            self.run_for(1.0)
            self.assertEqual((answer.revision, old.member.state.applier.store.revision), (2, 2))

    def test_a_put_in_a_snapshot_is_not_repeated(self) -> None:
        self.cluster(snapshot_count="10", snapshot_catchup_entries="2")
        old, (asked, other) = self.leader(), self.followers()
        self.run_for(1.0)
        unreachable = self.patch(asked.member.wal.node, "step", lambda message: None)
        answer = asked.put(b"once")
        for _ in range(30):
            self.done(old.put(b"k"))
        self.run_for(1.0)
        transfer(old.member, other.member_id, 1.0)
        self.until(lambda: other.member.is_leader)
        unreachable.restore()
        self.done(answer)
        self.assertIn((asked.member_id, True), self.wires.snapshots)
        self.assert_error(answer, LeaderFailureTimeoutError)
        self.assert_equal_states()
        self.assertEqual(old.member.state.applier.store.revision, 32)


class LeaderLossTests(WiredCase):
    """Requests during a change of leader."""

    def test_a_put_lost_with_its_leader(self) -> None:
        """A disconnected leader proposes its client's put again when it applies the new leader's first entry."""
        self.cluster()
        old = self.leader()
        self.wires.isolate(old.member_id)
        lost = old.put(b"lost")
        self.until(lambda: any(each.member.is_leader for each in self.running() if each is not old))
        self.assertFalse(lost.done)
        asked_s = self.clock.seconds()
        self.wires.heal()
        self.done(lost)
        self.assertLess(self.clock.seconds() - asked_s, 1.0)
        self.assertEqual(lost.revision, 2)
        self.assert_equal_states()
        self.assertEqual([each.member.state.applier.store.revision for each in self.running()], [2, 2, 2])

    def test_a_put_that_the_next_leader_has_is_answered_once(self) -> None:
        """If a put has reached a majority before its leader fails, the member that received it still answers with its
        revision."""
        self.cluster()
        old = self.leader()
        asked = self.followers()[0]
        last = old.member.wal.node.log.last_index
        answer = asked.put(b"k")
        self.until(lambda: asked.member.wal.node.log.last_index == last + 1)
        self.crash(old)
        self.assertFalse(answer.done)
        self.done(answer)
        self.assertEqual(answer.revision, 2)
        self.assert_equal_states()

    def test_proposals_wait_for_a_leader(self) -> None:
        """Requests made without a leader are proposed once, to the next leader."""
        self.cluster()
        old = self.leader()
        survivors = self.followers()
        self.crash(old)
        self.until(lambda: not any(each.member.leader for each in survivors))
        answers = [each.put(b"k") for each in survivors for _ in range(5)]
        self.run_for(0.2)
        self.assertFalse(any(answer.done for answer in answers))
        self.done(*answers)
        self.assertEqual(sorted(answer.revision for answer in answers), list(range(2, 12)))
        self.assertEqual({each.member.state.applier.store.revision for each in survivors}, {11})

    def test_proposals_end_without_a_leader(self) -> None:
        """Without a leader, a put fails with etcd's timeout error, and is not applied later."""
        self.cluster()
        alone, *others = self.running()
        for each in others:
            self.crash(each)
        self.until(lambda: not alone.member.leader)
        answer = alone.put(b"k")
        self.run_for(6.9)
        self.assertFalse(answer.done)
        self.run_for(0.3)
        self.assert_error(answer, RequestTimeoutError)
        for each in others:
            self.start(each)
        self.leader()
        self.run_for(1.0)
        self.assertEqual({each.member.state.applier.store.revision for each in self.running()}, {1})

    def test_leadership_is_transferred_on_request(self) -> None:
        """A leader transfers leadership without an election timeout, and writes continue."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        leader.member.wal.node.transfer_leader(follower.member_id)
        leader.member.lifecycle.wake()
        self.run_for(0.1)
        self.assertTrue(follower.member.is_leader)
        answer = leader.put(b"k")
        self.done(answer)
        self.assertEqual(answer.revision, 2)

    def test_until_leader_fires_once(self) -> None:
        """``until_leader`` fires once, when a leader is known, and not after it was cancelled."""
        self.cluster()
        told: list[str] = []
        station = self.running()[0]
        station.member.until_leader(bool).addCallback(lambda _: told.append("waited"))
        cancelled = station.member.until_leader(bool)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.assertEqual(told, [])
        leader = self.leader()
        self.assertEqual(told, ["waited"])
        station.member.until_leader(bool).addCallback(lambda _: told.append("known already"))
        self.assertEqual(told, ["waited", "known already"])
        for each in self.running():
            if each is not station:
                self.wires.isolate(each.member_id)
        self.until(lambda: not station.member.leader)
        self.wires.heal()
        self.leader()
        self.assertEqual(told, ["waited", "known already"])
        del leader
