"""The leader's lease clock, with a fake clock."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import slicer_on
from twistedkv.errors import LeaseNotFoundError, TooManyRequestsError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.scheduling.slices import SliceSize, at_once
from twistedkv.server.core.leaseclock import CHECKPOINT_S, MAX_REVOKED_PER_SCAN, LeaseClock
from twistedkv.server.metrics.metrics import LEASE_SECONDS
from twistedkv.server.metrics.primitives import Histogram
from twistedkv.state.lease import Lessor


class LeaseClockTests(SynchronousTestCase):
    """Renewal, expiry and checkpoints. etcd semantics §7."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.now_s = 1000.0  # the monotonic one
        self.lessor = Lessor()
        self.proposed: list[InternalRaftRequest] = []
        self.answers: list[Deferred[bytes]] = []
        self.failures: list[Failure] = []
        self.slicer = slicer_on(self.clock)
        self.leases = self.make()
        self.leases.start()
        self.leases.lead()

    def tearDown(self) -> None:
        self.leases.stop()
        self.slicer.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertEqual(self.failures, [])

    def make(self, checkpoints: bool = False) -> LeaseClock:
        return LeaseClock(
            self.lessor,
            self.propose,
            self.clock,
            lambda: self.now_s,
            1.0,
            Histogram(LEASE_SECONDS),
            checkpoints,
            self.failures.append,
            self.slicer,
            None,
            lambda: False,
        )

    def propose(self, request: InternalRaftRequest) -> Deferred[bytes]:
        self.proposed.append(request)
        self.answers.append(Deferred())
        return self.answers[-1]

    def pass_s(self, seconds: float, step_s: float = 0.1) -> None:
        """Advance both clocks."""
        for _ in range(round(seconds / step_s)):
            self.now_s += step_s
            self.clock.advance(step_s)

    def listed(self) -> list[int]:
        return list(at_once(self.leases.by_end()))

    def revoked(self) -> list[int]:
        return [each.lease_revoke.ID for each in self.proposed if each.HasField("lease_revoke")]

    def run_s(self, seconds: float) -> None:
        """Like :meth:`pass_s`, with the ticks of a running member."""
        for _ in range(round(seconds / 0.1)):
            self.pass_s(0.1)
            self.leases.tick()

    def test_pause_counts_as_a_quarter_of_an_election_timeout(self) -> None:
        """It does not matter whether a renewal, a query or the check for expired leases comes first."""
        firsts = (lambda: self.leases.renew(7), lambda: self.leases.remaining_s(7), lambda: self.clock.advance(12))
        self.lessor.grant(7, 8)
        for first, remaining_s in zip(firsts, (8, 0.75, 0.75), strict=True):
            self.assertEqual(self.leases.renew(7), 8)
            self.run_s(7)
            self.now_s += 12
            first()
            self.assertAlmostEqual(self.leases.remaining_s(7), remaining_s)
        self.assertEqual(self.revoked(), [])

    def test_short_pause_changes_nothing(self) -> None:
        self.lessor.grant(7, 8)
        self.run_s(1)
        self.now_s += 0.9
        self.assertAlmostEqual(self.leases.remaining_s(7), 6.1)

    def test_second_pause_before_the_next_renewal(self) -> None:
        self.lessor.grant(7, 60)
        for pause_s in (2, 100):
            self.run_s(5)
            self.now_s += pause_s
            self.leases.tick()
        self.assertAlmostEqual(self.leases.remaining_s(7), 60 - 2 * (5 + 0.25))

    def test_dead_client_loses_its_lease_in_endless_pauses(self) -> None:
        self.lessor.grant(7, 8)
        self.lessor.grant(8, 8)
        self.leases.tick()
        for _ in range(31):
            self.pass_s(2, 2)
            self.assertEqual((self.leases.renew(8), self.revoked()), (8, []))
        self.pass_s(2, 2)
        self.assertEqual(self.revoked(), [7])

    def test_pause_does_not_revive_an_expired_lease(self) -> None:
        self.lessor.grant(7, 2)
        self.run_s(2.6)
        self.assertEqual(self.revoked(), [7])
        self.now_s += 12
        self.assertIsNone(self.leases.renew(7))

    def test_leases_outlast_a_pause_before_their_slice(self) -> None:
        self.slice_finely(20, 5)
        self.leases.lead()
        self.leases.tick()
        self.now_s += 12
        self.assertAlmostEqual(self.leases.remaining_s(20), 5.75)
        self.pass_s(0.5, 0.01)
        self.assertAlmostEqual(self.leases.remaining_s(20), 5.25)

    def test_a_lease_is_revoked_soon_after_its_time_and_never_before(self) -> None:
        """A lease that is not renewed is revoked within half a second of its deadline."""
        self.lessor.grant(7, 5)
        self.pass_s(4.9)
        self.assertEqual(self.revoked(), [])
        self.pass_s(0.6)
        self.assertEqual(self.revoked(), [7])

    def test_a_leader_is_certain_for_as_long_as_a_new_one_waits(self) -> None:
        """A quorum's confirmation is valid for the extension, counted from the request."""
        self.assertFalse(self.leases.is_certain)
        self.assertTrue(self.leases.wants_confirmation)
        asked_s = self.leases.now_s()
        self.now_s += 0.25
        self.leases.confirm(asked_s)
        self.assertEqual((self.leases.is_certain, self.leases.wants_confirmation), (True, False))
        self.leases.confirm(asked_s - 5)  # an answer that comes late takes nothing back
        self.now_s += 0.25
        self.assertEqual((self.leases.is_certain, self.leases.wants_confirmation), (True, True))
        self.now_s += 0.5
        self.assertFalse(self.leases.is_certain)

    def test_a_quorums_word_is_for_one_leader(self) -> None:
        """A confirmation does not count after leadership was lost."""
        self.leases.confirm(self.now_s)
        self.leases.follow()
        self.leases.confirm(self.now_s)
        self.assertFalse(self.leases.is_certain)
        self.leases.lead()
        self.assertFalse(self.leases.is_certain)

    def test_begin_and_end_of_leading_are_told(self) -> None:
        """Callbacks run after leadership starts or ends, and when the clock stops."""
        told: list[bool] = []
        self.leases.changes.append(lambda: told.append(self.leases.leading))
        self.leases.follow()
        self.leases.lead()
        self.leases.stop()
        self.assertEqual(told, [False, True, False])

    def test_waiting_for_the_end_of_a_lease(self) -> None:
        """Callbacks run on revocation, loss of leadership and stop, unless cancelled."""
        told: list[str] = []
        for end in (lambda: self.lessor.revoke(7), self.leases.follow, self.leases.stop):
            self.leases.lead()
            if 7 not in self.lessor:
                self.lessor.grant(7, 5)
            self.leases.when_revoked(7).addCallback(lambda _: told.append("stays"))
            cancelled = self.leases.when_revoked(7)
            cancelled.cancel()
            self.failureResultOf(cancelled, CancelledError)
            end()
        self.assertEqual(told, ["stays"] * 3)

    def test_the_wall_clock_ends_no_lease(self) -> None:
        """Changing the system clock does not expire leases."""
        self.lessor.grant(7, 5)
        self.clock.advance(86_400)
        self.assertEqual(self.revoked(), [])

    def test_renewals_keep_a_lease(self) -> None:
        """Each renewal in time restarts the full TTL."""
        self.lessor.grant(7, 5)
        for _ in range(10):
            self.pass_s(4)
            self.assertEqual(self.leases.renew(7), 5)
        self.pass_s(4.9)
        self.assertEqual(self.revoked(), [])
        self.pass_s(1)
        self.assertEqual(self.revoked(), [7])
        self.assertEqual(self.leases.renewed, 10)

    def test_an_unknown_lease_cannot_be_renewed(self) -> None:
        """Renewing an unknown lease fails."""
        self.assertRaises(LeaseNotFoundError, self.leases.renew, 7)

    def test_what_has_ended_is_not_renewed(self) -> None:
        """An expired lease cannot be renewed; a callback reports its revocation."""
        self.lessor.grant(7, 5)
        self.pass_s(5)
        told: list[str] = []
        self.assertIsNone(self.leases.renew(7))
        self.leases.when_revoked(7).addCallback(lambda _: told.append("first"))
        self.leases.when_revoked(7).addCallback(lambda _: told.append("second"))
        self.pass_s(1)
        self.assertEqual(told, [])
        self.lessor.revoke(7)
        self.assertEqual(told, ["first", "second"])
        self.assertRaises(LeaseNotFoundError, self.leases.renew, 7)

    def test_an_expired_lease_is_proposed_once_and_again_if_that_fails(self) -> None:
        """A revocation is proposed once, and again only if it fails."""
        self.lessor.grant(7, 5)
        self.pass_s(7)
        self.assertEqual(self.revoked(), [7])
        self.answers[0].errback(TooManyRequestsError())
        self.pass_s(2)
        self.assertEqual(self.revoked(), [7, 7])
        self.answers[1].callback(b"")
        self.lessor.revoke(7)
        self.pass_s(10)
        self.assertEqual((self.revoked(), self.leases.expired), ([7, 7], 1))

    def test_somebody_else_may_revoke_it_first(self) -> None:
        """If a client revokes an expired lease first, that counts neither as failure nor as expiry."""
        self.lessor.grant(7, 5)
        self.pass_s(5.5)
        self.lessor.revoke(7)
        self.answers[0].errback(LeaseNotFoundError())
        self.pass_s(10)
        self.assertEqual((self.revoked(), self.leases.expired), ([7], 0))

    def test_many_that_end_together_are_spread(self) -> None:
        """Each check revokes a limited number of leases."""
        for lease_id in range(1, 2 * MAX_REVOKED_PER_SCAN + 2):
            self.lessor.grant(lease_id, 5)
        self.pass_s(5.5)
        self.assertEqual(len(self.revoked()), MAX_REVOKED_PER_SCAN)
        self.pass_s(1)
        self.assertEqual(len(set(self.revoked())), 2 * MAX_REVOKED_PER_SCAN + 1)

    def test_only_a_leader_ends_leases(self) -> None:
        """A follower revokes nothing, and waiting callbacks run so that clients ask the new leader."""
        self.lessor.grant(7, 5)
        self.pass_s(5)
        told: list[str] = []
        self.leases.when_revoked(7).addCallback(lambda _: told.append("ask again"))
        self.leases.follow()
        self.assertEqual(told, ["ask again"])
        self.pass_s(20)
        self.assertEqual((self.revoked(), self.leases.leading), ([], False))

    def test_a_new_leader_gives_every_lease_all_of_its_time(self) -> None:
        """A new leader restarts every lease with its full TTL plus the extension."""
        self.lessor.grant(7, 5)
        self.pass_s(4)
        self.leases.follow()
        self.leases.lead()
        self.assertEqual(self.leases.remaining_s(7), 6.0)
        self.pass_s(5.9)
        self.assertEqual(self.revoked(), [])
        self.pass_s(0.6)
        self.assertEqual(self.revoked(), [7])

    def test_a_renewal_does_not_shorten_the_extension(self) -> None:
        """The former leader may acknowledge a renewal later than this one."""
        self.lessor.grant(7, 5)
        self.leases.follow()
        self.leases.lead()
        self.now_s += 0.25
        self.assertEqual((self.leases.renew(7), self.leases.remaining_s(7)), (5, 5.75))
        self.now_s += 1.0
        self.assertEqual((self.leases.renew(7), self.leases.remaining_s(7)), (5, 5.0))

    def test_a_checkpoint_is_where_a_new_leader_goes_on(self) -> None:
        """A new leader starts from the checkpointed TTL, if there is one."""
        self.lessor.grant(7, 900)
        self.lessor.checkpoint(7, 400)
        self.leases.lead()
        self.assertEqual(self.leases.remaining_s(7), 401.0)

    def test_leases_are_listed_by_their_end(self) -> None:
        """Leases are sorted by deadline; on a follower by TTL."""
        for lease_id, ttl_s in ((1, 30), (2, 10), (3, 20)):
            self.lessor.grant(lease_id, ttl_s)
        self.assertEqual(self.listed(), [2, 3, 1])
        self.pass_s(9)
        self.leases.renew(2)
        self.assertEqual(self.listed(), [2, 3, 1])
        self.pass_s(3)
        self.leases.renew(1)
        self.leases.renew(2)
        self.assertEqual(self.listed(), [3, 2, 1])
        self.leases.follow()
        self.assertEqual(self.listed(), [2, 3, 1])

    def test_how_long_leases_have_left_is_logged(self) -> None:
        """With checkpoints enabled, long remaining TTLs are logged every five minutes, and reset on renewal."""
        self.leases.stop()
        self.leases = self.make(checkpoints=True)
        self.leases.start()
        self.leases.lead()
        self.lessor.grant(1, 900)
        self.lessor.grant(2, 310)
        self.pass_s(CHECKPOINT_S, 0.5)
        (request,) = self.proposed
        (checkpoint,) = request.lease_checkpoint.checkpoints
        self.assertEqual((checkpoint.ID, checkpoint.remaining_TTL), (1, 600))
        self.assertEqual((self.leases.renew(1), self.leases.renew(2)), (None, 310))  # before it is applied, too
        self.lessor.checkpoint(1, 600)
        self.answers[0].callback(b"")
        self.assertIsNone(self.leases.renew(1))
        cleared = self.leases.clear_checkpoint(1)
        (checkpoint,) = self.proposed[-1].lease_checkpoint.checkpoints
        self.assertEqual((checkpoint.ID, checkpoint.remaining_TTL), (1, 0))
        self.assertNoResult(cleared)
        self.lessor.checkpoint(1, 0)
        self.answers[-1].callback(b"")
        self.successResultOf(cleared)
        self.assertEqual((self.leases.renew(1), len(self.proposed)), (900, 2))

    def test_no_lease_is_a_timer(self) -> None:
        """Leases need no timers, and nothing is proposed while none has expired."""
        before = len(self.clock.getDelayedCalls())
        for lease_id in range(1, 1_001):
            self.lessor.grant(lease_id, 600)
        self.assertEqual(len(self.clock.getDelayedCalls()), before)
        self.pass_s(60, 0.5)
        self.assertEqual(self.proposed, [])

    def slice_finely(self, count: int, ttl_s: int) -> None:
        """Grant leases on a follower, which from now on handles two of them in a turn, and has a turn each 0.01 s."""
        self.leases.follow()
        self.slicer.size, self.slicer.budget_s, self.slicer.pause_s = SliceSize(2, 100), 0, 0.01
        for lease_id in range(1, count + 1):
            self.lessor.grant(lease_id, ttl_s)

    def test_a_new_leader_restarts_leases_in_slices(self) -> None:
        """Leases that it has not reached yet have the same deadline, and can be renewed and revoked."""
        self.slice_finely(10, 5)
        self.leases.lead()
        self.assertEqual(len(self.leases._deadlines), 2)
        self.pass_s(0.01, 0.01)
        self.assertEqual((round(self.leases.remaining_s(10), 2), self.leases.renew(9)), (5.99, 5))
        self.lessor.revoke(8)
        self.pass_s(5.9, 0.01)
        self.assertEqual(self.revoked(), [])
        self.pass_s(1, 0.01)
        self.assertEqual(self.revoked(), [1, 2, 3, 4, 5, 6, 7, 9, 10])

    def test_work_ends_with_the_leadership(self) -> None:
        """A member that stops leading in the middle of restarting or expiring leases revokes no more."""
        self.slice_finely(10, 5)
        self.leases.lead()
        self.leases.follow()
        self.pass_s(7, 0.01)
        self.leases.lead()
        while not self.revoked():
            self.pass_s(0.01, 0.01)
        self.leases.follow()
        self.pass_s(7, 0.01)
        self.assertEqual(self.revoked(), [1])

    def test_renewed_leases_are_passed_in_slices(self) -> None:
        """A check that finds many renewed leases takes several turns to reach an expired one."""
        self.slice_finely(21, 5)
        self.leases.lead()
        self.pass_s(3, 0.01)
        for lease_id in range(1, 21):
            self.leases.renew(lease_id)
        self.now_s += 4
        self.clock.advance(0.5)
        self.pass_s(0.08, 0.01)
        self.assertEqual(self.revoked(), [])
        self.pass_s(0.04, 0.01)
        self.assertEqual(self.revoked(), [21])

    def test_checkpoints_are_proposed_one_request_at_a_time(self) -> None:
        """The next request waits until the last one is applied, and leaves out leases that were revoked meanwhile."""
        self.leases.stop()
        self.leases = self.make(checkpoints=True)
        self.leases.start()
        self.slice_finely(4, 900)
        self.leases.lead()
        self.pass_s(CHECKPOINT_S + 2, 0.5)
        (answer,) = self.answers
        self.lessor.revoke(3)
        answer.callback(b"")
        ids = [[each.ID for each in request.lease_checkpoint.checkpoints] for request in self.proposed]
        self.assertEqual(ids, [[1, 2], [4]])
