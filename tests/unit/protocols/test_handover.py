"""A stopping member sends many clients away in steps."""

from collections import Counter
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols.handover import FEW_CLIENTS, MAX_HANDOVER_S, STEP_S, hand_over_clients


class ClientHandoverTests(SynchronousTestCase):
    def hand_over(self, watching):
        self.clock, self.has_leader, self.ended_s = Clock(), True, []
        busy = SimpleNamespace(has_endless_call=True, hand_over=lambda: self.ended_s.append(self.clock.seconds()))
        connections = [SimpleNamespace(has_endless_call=False)] * 1000 + [busy] * watching
        return Deferred.fromCoroutine(hand_over_clients(connections, self.clock, lambda: self.has_leader))

    def test_few_clients_do_not_delay_the_stop(self):
        self.successResultOf(self.hand_over(FEW_CLIENTS))
        self.assertEqual(self.ended_s, [])

    def test_it_ends_when_the_member_cannot_serve_the_rest(self):
        done = self.hand_over(1000)
        self.has_leader = False
        self.clock.advance(STEP_S)
        self.successResultOf(done)
        self.assertEqual(len(self.ended_s), 34)

    def test_any_number_leaves_evenly_and_in_time(self):
        for total in (1500, 3000, 65_536):
            done = self.hand_over(total)
            self.clock.pump([STEP_S] * round(MAX_HANDOVER_S / STEP_S))
            self.successResultOf(done)
            self.assertEqual(len(self.ended_s), total)
            self.assertLessEqual(max(Counter(self.ended_s).values()), total / 50)

    def test_the_last_few_clients_add_no_steps(self):
        for total, steps in ((FEW_CLIENTS + 1, 1), (600, 14), (1500, 50), (3000, 55)):
            done = self.hand_over(total)
            self.clock.pump([STEP_S] * steps)
            self.successResultOf(done)
            self.assertEqual(len(self.ended_s), total)

    def test_slow_turns_do_not_prolong_it(self):
        done = self.hand_over(3000)
        self.clock.advance(MAX_HANDOVER_S)
        self.successResultOf(done)
