"""The choice of a leader, the measurement of round trips, and the waits. The simulation tests them together."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.leadership_pb2 import LeaderMove, RoundTrip, VoterReport
from twistedkv.server.leadership.backoff import FIRST_RETRY_S, RESET_S, MoveBackoff
from twistedkv.server.leadership.links import WINDOW_S, VoterLink, VoterLinks
from twistedkv.server.leadership.policy import Rating, better_leaders

NEAR, FAR = Rating(3, 0.002), Rating(3, 0.09)


class LeaderPolicyTests(SynchronousTestCase):
    def test_cases(self):
        for leader, candidate, accepted, moves in (
            (FAR, NEAR, None, True),
            (Rating(3, 0.02), NEAR, None, False),
            (Rating(3, 0.2), FAR, None, False),
            (NEAR, FAR, None, False),
            (Rating(2, 0.002), FAR, None, True),
            (FAR, Rating(2, 0.002), None, False),
            (Rating(1, inf), Rating(2, inf), None, False),
            (FAR, Rating(3, 0.002, 0.3), None, False),
            (Rating(3, 0.09, 0.3), Rating(3, 0.002, 0.3), None, True),
            (Rating(3, 0.002, 0.3), NEAR, None, False),
            (FAR, NEAR, FAR, False),
            (Rating(3, 0.3), NEAR, FAR, True),
            (Rating(2, 0.09), NEAR, FAR, True),
            (Rating(2, 0.09), NEAR, Rating(2, 0.09), False),
            (Rating(4, 0.09), Rating(4, 0.002), Rating(5, 0.09), False),
        ):
            self.assertEqual(better_leaders(leader, {2: candidate}, accepted), [2] * moves, (leader, candidate))

    def test_the_best_is_first(self):
        self.assertEqual(better_leaders(Rating(2, 0.3), {2: Rating(2, 0.001), 3: FAR, 4: NEAR}), [4, 3, 2])

    def test_the_slowest_of_a_majority_counts(self):
        majorities = [Rating.of({2: 0.3, 3: 0.1}, voters, 0).majority_s for voters in (3, 4, 5, 6)]
        self.assertEqual(majorities, [0.1, 0.3, 0.3, inf])


def measured(*durations_s):
    link = VoterLink()
    for duration_s in durations_s:
        link.receive(VoterReport(echo_seconds=10 - duration_s), 10)
    return link


class VoterLinkTests(SynchronousTestCase):
    def test_neither_the_clocks_nor_the_holding_time_count(self):
        here, there, first, second = VoterLink(), VoterLink(), VoterReport(), VoterReport()
        here.stamp(first, 10)
        there.receive(first, 500)
        there.stamp(second, 501.5)
        here.receive(second, 11.6)
        self.assertAlmostEqual(here.percentile_s(), 0.1)
        self.assertFalse(there.is_up)

    def test_lost_packets_count_but_one_pause_does_not(self):
        self.assertEqual(measured(*[0] * 25, *[0.25] * 5).percentile_s(), 0.25)
        self.assertEqual(measured(0, 0, 1).percentile_s(), 0)

    def test_only_new_and_unsteady_links_need_samples(self):
        links = (measured(), measured(0.001, 0.01), measured(0.1, 0.2), measured(0.001), measured(0.001, 0.2))
        self.assertEqual([link.needs_samples for link in links], [False, False, False, True, True])

    def test_a_link_is_down_unless_both_directions_work(self):
        silent, deaf = measured(0), measured(0)
        silent.expire(11 + WINDOW_S)
        deaf.receive(VoterReport(echo_seconds=10, held_seconds=WINDOW_S), 10 + WINDOW_S)
        self.assertEqual((silent.is_up, deaf.is_up), (False, False))

    def test_both_ends_must_confirm_a_candidates_link(self):
        links = VoterLinks(1)
        links.refresh([1, 2, 3], 10)
        for voter, reached in ((2, (1, 3, 99)), (3, (1,))):
            trips = [RoundTrip(member=member, seconds=0.001) for member in reached]
            links.by_id[voter].receive(VoterReport(echo_seconds=9.5, round_trips=trips, can_lead=voter == 2), 10)
        self.assertEqual(links.candidates(), {2: Rating(2, 0.5)})


class MoveWaitTests(SynchronousTestCase):
    def test_the_wait_grows_to_a_limit_and_is_reset(self):
        backoff, minutes = MoveBackoff(0), []
        for pause_s in (0, 0, 0, 0, 0, RESET_S - 1, RESET_S):
            now_s = backoff.until_s + pause_s
            backoff.record(LeaderMove(), 1, now_s)
            backoff.record(LeaderMove(is_manual=True), 0, now_s)
            minutes.append((backoff.until_s - now_s) / 60)
        self.assertEqual(minutes, [2, 8, 30, 120, 360, 360, 2])

    def test_only_a_first_automatic_attempt_is_retried_early(self):
        for steps, is_manual, until_s in ((1, False, 5 + FIRST_RETRY_S), (2, False, 480), (1, True, 120)):
            backoff = MoveBackoff(0)
            backoff.record(LeaderMove(is_manual=is_manual), steps, 0)
            backoff.failed(backoff.last, 5)
            self.assertEqual(backoff.until_s, until_s)

    def test_only_a_timeout_can_extend_the_wait(self):
        backoff = MoveBackoff(0)
        backoff.record(LeaderMove(), 1, 0)
        backoff.failed(backoff.last, 110)
        self.assertEqual(backoff.until_s, 120)
        backoff.failed(backoff.last, 110, has_timed_out=True)
        self.assertEqual(backoff.until_s, 110 + FIRST_RETRY_S)
