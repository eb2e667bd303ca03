"""The leader's lessor: it must be sure to lead, and have applied all committed entries."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.members.membercase import PlayedCase, started
from tests.unit.server.lease.stalling import stall_applying
from twistedkv.errors import KVError, LeaderChangedError, LeaseNotFoundError, RequestTimeoutError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest, PutRequest
from twistedkv.raft.messages import MessageType
from twistedkv.server.lease.primary import NotPrimaryError
from twistedkv.server.lease.timetolive import TimeToLive

ME, B = 0xA, 0xB


class PrimaryTestCase(PlayedCase):
    """A leader of several voters, with leases 7 and 8. The others respond when the test says so."""

    voters: tuple[int, ...] = (ME, B)

    def setUp(self) -> None:
        self.play(*map(started, self.voters))
        self.peers.silent = True
        for lease_id, ttl_s in ((7, 5), (8, 60)):
            self.applier.lessor.grant(lease_id, ttl_s)
        self.primary = self.member.leases.primary

    def renew(self, lease_id: int = 7) -> Deferred[int]:
        return Deferred.fromCoroutine(self.primary.renew(lease_id))

    def time_to_live(self, lease_id: int) -> Deferred[TimeToLive]:
        return Deferred.fromCoroutine(self.primary.look_up(lease_id))


class CertaintyTests(PrimaryTestCase):
    """A renewal is only safe if no other member leads. etcd-io/etcd#20418, #20813."""

    def rounds(self) -> int:
        """How often the leader has asked the other member for a confirmation."""
        self.turn()
        return sum(each.type is MessageType.HEARTBEAT for each in self.peers.sent)

    def test_a_leader_asks_before_it_renews(self) -> None:
        """The first renewal waits for a quorum, and later ones wait for the same response."""
        self.assertIsNone(self.primary.renew_at_once(7))
        renewals = [self.renew(7), self.renew(8)]
        self.assertEqual(self.rounds(), 1)
        for renewal in renewals:
            self.assertNoResult(renewal)
        self.respond()
        self.assertEqual([self.successResultOf(each) for each in renewals], [5, 60])

    def test_a_confirmation_serves_many_renewals(self) -> None:
        """A confirmation is used for a while, and renewed before it expires."""
        self.renew()
        self.respond()
        self.assertEqual(self.primary.renew_at_once(7), 5)
        self.clock.advance(0.6)
        self.assertEqual(self.primary.renew_at_once(7), 5)
        self.assertEqual(self.primary.renew_at_once(7), 5)
        self.assertEqual(self.rounds(), 2)
        self.respond()
        self.clock.advance(0.6)
        self.assertEqual(self.primary.renew_at_once(8), 60)

    def test_a_leader_with_leases_stays_confirmed(self) -> None:
        """No renewal waits for the quorum, however rare renewals are. That takes two confirmations a second."""
        for _ in range(40):
            self.member.events.tick()
            self.respond()
            self.clock.advance(0.125)
            self.assertTrue(self.member.requests.leases.is_certain)
        self.assertEqual(self.rounds(), 10)

    def test_a_leader_without_leases_asks_for_no_confirmation(self) -> None:
        for lease_id in (7, 8):
            self.station.propose(InternalRaftRequest(lease_revoke=LeaseRevokeRequest(ID=lease_id)))
            self.respond()
        self.member.events.tick()
        self.assertEqual((len(self.applier.lessor), self.rounds()), (0, 0))

    def test_a_leader_that_was_stopped_confirms_nothing(self) -> None:
        """A leader that was suspended has an old confirmation and does not get a new one."""
        self.renew()
        self.respond()
        self.clock.rightNow += 20  # nothing of it ran
        self.assertIsNone(self.primary.renew_at_once(8))
        renewal = self.renew(8)
        self.assertNoResult(renewal)
        self.lead_by(B)
        self.failureResultOf(renewal, NotPrimaryError)
        self.respond()  # by the new leader
        self.assertIsNone(self.primary.renew_at_once(8))
        self.assertEqual(self.member.requests.leases.renewed, 1)

    def test_an_answer_of_another_term_counts_for_nothing(self) -> None:
        """After losing and regaining leadership, a new confirmation is needed."""
        renewal = self.renew()
        self.lead_by(B)
        self.failureResultOf(renewal, NotPrimaryError)
        self.lead()
        self.respond()  # to the first entry of the new term
        renewal = self.renew()
        self.respond()  # to the repeated request from the old term
        self.assertNoResult(renewal)
        self.respond()
        self.assertEqual(self.successResultOf(renewal), 5)

    def test_an_answer_that_took_too_long(self) -> None:
        """A confirmation counts from the time of the request."""
        renewal = self.renew()
        self.clock.advance(1.5)
        self.respond()
        self.assertNoResult(renewal)
        self.respond()
        self.assertEqual(self.successResultOf(renewal), 5)

    def test_a_quorum_that_does_not_answer(self) -> None:
        """Waiting requests fail, and the next one asks again."""
        renewal = self.renew()
        self.member.requests.reads.fail_all(RequestTimeoutError())
        self.failureResultOf(renewal, RequestTimeoutError)
        renewal = self.renew()
        self.member.requests.reads.fail_all(LeaderChangedError())
        self.assertNoResult(renewal)
        self.respond()
        self.assertEqual(self.successResultOf(renewal), 5)

    def test_a_member_that_follows(self) -> None:
        """A follower refuses requests; so does a new leader that has not applied the log yet."""
        self.lead_by(B)
        self.assertIsNone(self.primary.renew_at_once(7))
        self.failureResultOf(self.renew(), NotPrimaryError)
        self.failureResultOf(self.time_to_live(7), NotPrimaryError)
        self.assertEqual(str(NotPrimaryError()), "not a primary lessor")


class AppliedTests(PrimaryTestCase):
    """Committed entries may already be visible on other members."""

    voters = (ME,)

    def setUp(self) -> None:
        super().setUp()
        self.database = stall_applying(self)

    def commit(self, **request: Any) -> None:
        self.station.propose(InternalRaftRequest(**request))
        self.turn()

    def test_a_revocation_on_its_way(self) -> None:
        """A lease can be renewed until its revocation is applied."""
        self.commit(lease_revoke=LeaseRevokeRequest(ID=7))
        self.assertEqual(self.primary.renew_at_once(7), 5)
        self.assertEqual(self.successResultOf(self.renew()), 5)
        self.database.release()
        self.failureResultOf(self.renew(), LeaseNotFoundError)

    def test_a_grant_on_its_way(self) -> None:
        """A lease whose grant is committed but not applied is found."""
        self.commit(lease_grant=LeaseGrantRequest(ID=9, TTL=30))
        self.assertIsNone(self.primary.renew_at_once(9))
        renewal = self.renew(9)
        self.assertNoResult(renewal)
        question = self.time_to_live(9)
        self.assertNoResult(question)
        self.database.release()
        self.assertEqual(self.successResultOf(question).grantedTTL, 30)
        self.assertEqual(self.successResultOf(renewal), 30)

    def test_what_is_committed_later_is_not_waited_for(self) -> None:
        """Entries committed after the request are not waited for, or a busy leader would never respond."""
        self.commit(put=PutRequest(key=b"k"))
        renewal, needed = self.renew(9), self.node.commit
        self.commit(put=PutRequest(key=b"k"))
        self.applier.applied_index = needed  # the apply queue would take both entries in one batch
        self.member.requests.apply_wait.applied(needed)
        self.failureResultOf(renewal, LeaseNotFoundError)

    def test_the_lead_is_lost_meanwhile(self) -> None:
        """If leadership is lost, waiting requests fail."""
        self.commit(put=PutRequest(key=b"k"))
        renewal = self.renew(9)
        self.lead_by(B)
        self.failureResultOf(renewal, NotPrimaryError)
        self.database.release()


class EndedTests(PrimaryTestCase):
    """A lease that has expired but is not revoked yet."""

    def setUp(self) -> None:
        super().setUp()
        self.clock.rightNow += 5  # without the check for expired leases
        self.member.requests.leases.confirm(self.clock.seconds())
        self.assertIsNone(self.primary.renew_at_once(7))
        self.renewal = self.renew()
        self.assertNoResult(self.renewal)

    def test_it_is_gone_when_it_is_revoked(self) -> None:
        """An expired lease is reported as missing only after its revocation, because its keys exist until then."""
        self.clock.advance(0.5)
        self.assertNoResult(self.renewal)
        self.respond()
        self.failureResultOf(self.renewal, LeaseNotFoundError)

    def test_another_leader_may_let_it_live(self) -> None:
        """After a change of leader the new one decides, since it may extend the lease."""
        self.lead_by(B)
        self.failureResultOf(self.renewal, NotPrimaryError)

    def test_cancelled(self) -> None:
        """A cancelled request gets no callback."""
        self.renewal.cancel()
        self.failureResultOf(self.renewal)
        self.clock.advance(0.5)
        self.respond()
        self.assertNotIn(7, self.applier.lessor)


class CheckpointTests(PlayedCase):
    """A lease of 900 s with a checkpoint at 400 s, by an earlier leader."""

    def setUp(self) -> None:
        self.play(started(ME), started(B))
        self.applier.lessor.grant(7, 900)
        self.applier.lessor.checkpoint(7, 400)
        self.member.requests.leases.confirm(self.clock.seconds())
        self.peers.silent = True
        self.renewal = Deferred.fromCoroutine(self.member.leases.primary.renew(7))

    def test_a_renewal_waits_until_the_checkpoint_is_cleared(self) -> None:
        self.assertNoResult(self.renewal)
        self.respond()
        self.assertEqual((self.successResultOf(self.renewal), self.applier.lessor.get(7).initial_s), (900, 900))

    def test_a_leader_without_a_quorum_promises_nothing(self) -> None:
        self.time_out()
        self.failureResultOf(self.renewal, KVError)


class SoleVoterTests(PrimaryTestCase):
    """A leader without other voters."""

    voters = (ME,)

    def test_no_confirmation(self) -> None:
        """A single voter needs no confirmation."""
        for _ in range(3):
            self.assertEqual(self.primary.renew_at_once(7), 5)
            self.clock.advance(2)
        self.assertEqual(self.successResultOf(self.time_to_live(8)).TTL, 54)

    def test_time_to_live(self) -> None:
        """The TTL is in whole seconds, rounded towards zero."""
        self.clock.advance(0.5)
        self.assertEqual(self.successResultOf(self.time_to_live(8)), (8, 59, 60, []))
        self.failureResultOf(self.time_to_live(9), LeaseNotFoundError)
