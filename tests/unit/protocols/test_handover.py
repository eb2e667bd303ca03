"""A stopping member sends many clients away in steps."""

from collections import Counter
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols.handover import FEW_CLIENTS, MAX_HANDOVER_S, RETURN_STEPS, STEP_S, hand_over_clients

URLS = ["https://KV-0:2379", "https://service:2379", "https://[::1]:2379", "https://service:2379"]


class ClientHandoverTests(SynchronousTestCase):
    def hand_over(self, watching, authority=b"kv-0:2379"):
        self.clock, self.has_leader, self.ended_s, self.closes = Clock(), True, [], set()

        def end(close):
            self.ended_s.append(self.clock.seconds())
            self.closes.add(close)

        busy = SimpleNamespace(has_endless_call=True, authority=authority, end_endless_calls=end)
        connections = [SimpleNamespace(has_endless_call=False)] * 1000 + [busy] * watching
        return Deferred.fromCoroutine(hand_over_clients(connections, self.clock, lambda: self.has_leader, URLS))

    def test_few_clients_do_not_delay_the_stop(self):
        self.successResultOf(self.hand_over(FEW_CLIENTS))
        self.assertEqual(self.ended_s, [])

    def test_it_ends_when_the_member_cannot_serve_the_rest(self):
        done = self.hand_over(1000)
        self.has_leader = False
        self.clock.advance(STEP_S)
        self.successResultOf(done)
        self.assertEqual(len(self.ended_s), 25)

    def test_any_number_leaves_evenly_and_in_time(self):
        for total in (1500, 3000, 65_536):
            done = self.hand_over(total)
            self.clock.pump([STEP_S] * round(MAX_HANDOVER_S / STEP_S))
            self.successResultOf(done)
            self.assertGreaterEqual(len(self.ended_s), total - FEW_CLIENTS)
            self.assertLessEqual(max(Counter(self.ended_s).values()), total / 50)

    def test_only_clients_of_a_load_balancer_lose_their_connection(self):
        for authority, closes in (
            (b"kv-0:2379", False),
            (b"[::1]:2379", False),
            (b"service:2379", True),
            (b"kv-0:443", True),
            (b"", True),
        ):
            self.hand_over(1000, authority)
            self.assertEqual(self.closes, {closes}, authority)

    def test_all_clients_of_a_load_balancer_leave_evenly_in_the_same_time(self):
        """The last ones have time to come back before the port closes."""
        for total in (600, 1500, 3000, 5000):
            durations_s = []
            for authority, left in ((b"kv-0:2379", FEW_CLIENTS), (b"service:2379", 0)):
                done = self.hand_over(total, authority)
                while not done.called:
                    self.clock.advance(STEP_S)
                durations_s.append(self.clock.seconds())
                self.assertEqual(len(self.ended_s), total - left)
                self.assertLessEqual(max(Counter(self.ended_s).values()), 120)
            self.assertEqual(durations_s[0], durations_s[1])
            self.assertAlmostEqual(durations_s[1] - self.ended_s[-1], RETURN_STEPS * STEP_S)

    def test_no_goaway_if_there_is_no_time_to_come_back(self):
        done = self.hand_over(450, b"service:2379")
        self.clock.pump([STEP_S] * 8)
        self.successResultOf(done)
        self.assertEqual(self.ended_s, [])

    def test_slow_turns_do_not_prolong_it(self):
        done = self.hand_over(3000)
        self.clock.advance(MAX_HANDOVER_S)
        self.successResultOf(done)
