"""A stopping member sends many clients away in steps."""

from tests.support.protocols.fakes import Recorder
from tests.support.protocols.portcase import PortCase
from twistedkv.protocols.handover import FEW_CLIENTS, MAX_HANDOVER_S, STEP_S, clients_in_step
from twistedkv.protocols.http2.frames import PREFACE
from twistedkv.protocols.port import STOP_TIMEOUT_S


class GradualStopTests(PortCase):
    def stop(self, watching, others=0):
        for number in range(watching + others):
            self.say(self.connect(Recorder()), PREFACE + b"hold")
            self.grpc[-1].has_endless_call = number < watching
        self.has_leader = True
        return self.port.stop(is_gradual=lambda: self.has_leader)

    def staying(self):
        return sum("go_away" not in each.log for each in self.grpc)

    def test_few_clients_leave_at_once(self):
        self.stop(FEW_CLIENTS, others=10)
        self.assertEqual(self.staying(), 0)

    def test_the_timeout_begins_with_the_last_step(self):
        stopped = self.stop(300, others=10)
        for staying in (275, 250, 0):
            self.assertEqual(self.staying(), staying)
            self.reactor.advance(STEP_S)
        self.reactor.advance(STOP_TIMEOUT_S - 1.5 * STEP_S)
        self.assertNoResult(stopped)
        self.reactor.advance(STEP_S)
        self.successResultOf(stopped)

    def test_all_leave_when_the_member_cannot_serve_them(self):
        self.stop(300)
        self.has_leader = False
        self.reactor.advance(STEP_S)
        self.assertEqual(self.staying(), 0)

    def test_any_number_leaves_evenly_and_in_time(self):
        for total in (1500, 3000, 65_536):
            steps = []
            while sum(steps) < total:
                steps.append(clients_in_step(total - sum(steps), len(steps) * STEP_S))
            self.assertLessEqual((len(steps) - 1) * STEP_S, MAX_HANDOVER_S)
            self.assertLessEqual(max(steps), max(FEW_CLIENTS, total / 50))
        self.assertEqual(clients_in_step(3000, MAX_HANDOVER_S), 3000)
