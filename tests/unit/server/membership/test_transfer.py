"""Leadership transfers."""

from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.membercase import PlayedCase, learner, started
from twistedkv.errors import LeaderTransferTimeoutError, NotLeaderError
from twistedkv.raft.messages import MessageType
from twistedkv.server.membership.transfer import hand_over, transfer

ME = 1


class HandoverCase(PlayedCase):
    """The leader of three voters and a learner."""

    def setUp(self) -> None:
        self.play(started(ME), started(2), started(3), learner(4))

    def transfers(self) -> list[int]:
        """The members that were told to start an election."""
        self.turn()
        return [each.to for each in self.peers.sent if each.type is MessageType.TIMEOUT_NOW]


class TransferTests(HandoverCase):
    """Transfers requested by an operator."""

    def test_it_completes_when_the_target_leads(self) -> None:
        """A time without a leader, or with another leader, does not complete the transfer."""
        moved = transfer(self.member, 2, 7.0)
        self.assertEqual(self.transfers(), [2])
        for leader in (0, 3, 0):
            self.lead_by(leader)
            self.assertNoResult(moved)
        self.lead_by(2)
        self.successResultOf(moved)

    def test_timeout(self) -> None:
        """Raft does not report a failed transfer, so it fails after a timeout."""
        moved = transfer(self.member, 2, 7.0)
        self.clock.advance(6.9)
        self.assertNoResult(moved)
        self.clock.advance(0.1)
        self.failureResultOf(moved, LeaderTransferTimeoutError)
        self.lead_by(2)  # late, and nobody hears of it

    def test_without_a_leader(self) -> None:
        """Without a leader, the transfer fails."""
        self.lead_by(0)
        self.failureResultOf(transfer(self.member, 2, 7.0), NotLeaderError)

    def test_the_target_leads_already(self) -> None:
        """The transfer completes immediately."""
        self.lead_by(2)
        self.successResultOf(transfer(self.member, 2, 7.0))

    def test_cancelled(self) -> None:
        """A client that disconnects ends the waiting."""
        moved = transfer(self.member, 2, 7.0)
        moved.cancel()
        self.failureResultOf(moved, CancelledError)


class HandOverTests(HandoverCase):
    """Transfers before a leader stops."""

    def hand_over(self) -> Deferred[None]:
        return Deferred.fromCoroutine(hand_over(self.member, 7.0))

    def test_the_target_has_the_oldest_connection(self) -> None:
        """Learners and disconnected members cannot become leader."""
        self.peers.active.update({2: 500.0, 3: 400.0, 4: 300.0})
        done = self.hand_over()
        self.assertEqual(self.transfers(), [3])
        self.assertNoResult(done)
        self.lead_by(3)
        self.successResultOf(done)
        self.lead()
        del self.peers.active[3]
        done = self.hand_over()
        self.assertEqual(self.transfers(), [3, 2])
        self.lead_by(2)
        self.successResultOf(done)

    def test_it_lingers(self) -> None:
        """After the transfer, the member goes on for a moment, because others may still take it for the leader."""
        self.peers.active[2] = 500.0
        done = Deferred.fromCoroutine(hand_over(self.member, 7.0, 0.5))
        self.lead_by(2)
        self.clock.advance(0.4)
        self.assertNoResult(done)
        self.clock.advance(0.1)
        self.successResultOf(done)

    def test_no_transfer(self) -> None:
        """There is no transfer without leadership, without other voters, or without a connection to one."""
        self.successResultOf(self.hand_over())
        self.peers.active[2] = 500.0
        self.lead_by(2)
        self.successResultOf(self.hand_over())
        self.lead_by(0)
        self.successResultOf(self.hand_over())
        self.assertEqual(self.transfers(), [])
        self.play(started(ME), learner(4))
        self.peers.active[4] = 500.0
        self.successResultOf(self.hand_over())
        self.assertEqual(self.transfers(), [])

    def test_a_failed_transfer(self) -> None:
        """After the timeout the member stops anyway, and the others elect a leader."""
        self.peers.active[2] = 500.0
        done = self.hand_over()
        self.clock.advance(7)
        self.successResultOf(done)

    def test_an_unexpected_error(self) -> None:
        """An unexpected error is logged, and does not keep the member from stopping."""
        self.peers.active[2] = 500.0

        def refuse(target: int) -> None:
            raise LookupError(target)

        self.patch(self.node, "transfer_leader", refuse)
        self.successResultOf(self.hand_over())
        self.assertEqual(len(self.flushLoggedErrors(LookupError)), 1)
