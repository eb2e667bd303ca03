"""Which requests are proposed again after a change of leader, and when."""

from tests.support.members.station import RecordedResult
from tests.support.members.wires import learner
from tests.unit.server.core.proposalscase import OTHER, THIRD, TIMEOUT_S, ProposalsCase, put
from twistedkv.errors import Code, LeaderFailureTimeoutError, RPCError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.raft.messages import MessageType


class RepeatedProposalTests(ProposalsCase):
    def setUp(self):
        super().setUp()
        self.can_bind = True
        self.follow(OTHER, 2)

    def proposed(self, kind=MessageType.BOUND_PROPOSE):
        self.proposals.propose_pending()
        return self.forwarded(kind)

    def send(self, key):
        answer = self.add(key)
        self.assertEqual(self.proposed(MessageType.BOUND_PROPOSE if self.can_bind else MessageType.PROPOSE), [key])
        return answer

    def elect(self, leader=THIRD):
        self.lose_leader()
        self.follow(leader, self.node.term + 1)

    def fail_over(self, leader=THIRD):
        self.elect(leader)
        self.proposals.term_began(self.node.term)

    def test_lost_requests_are_repeated_before_later_ones(self):
        for key in (b"applied", b"a", b"b"):
            self.send(key)
        self.elect()
        self.add(b"later")
        self.assertEqual(self.proposed(), [])
        self.waiting.take(min(self.waiting))
        self.proposals.term_began(3)
        self.assertEqual((self.wakeups, self.proposals.pending_bytes), (1, self.waiting.size_bytes))
        self.assertEqual(self.proposed(), [b"a", b"b", b"later"])
        self.assertEqual(self.metrics.proposals_failed, 0)

    def test_the_first_entry_of_its_own_term_does_not_repeat_a_request(self):
        self.send(b"a")
        self.proposals.term_began(2)
        self.elect()
        self.proposals.term_began(2)
        self.assertEqual(self.proposed(), [])

    def test_the_same_leader_in_a_later_term(self):
        self.send(b"a")
        self.follow(OTHER, 3)
        self.proposals.term_began(3)
        self.assertEqual(self.proposed(), [b"a"])

    def test_a_leader_that_never_commits(self):
        self.send(b"a")
        self.elect()
        self.assertEqual(self.proposed(), [])
        self.fail_over(OTHER)
        self.assertEqual(self.proposed(), [b"a"])

    def test_the_timeout_covers_all_attempts(self):
        answer = self.send(b"a")
        for leader in (THIRD, OTHER):
            self.fail_over(leader)
            self.assertEqual((self.proposed(), answer.done), ([b"a"], False))
            self.clock.advance(TIMEOUT_S / 2)
            self.proposals.expire()
        self.assertIsNotNone(answer.error)
        self.fail_over()
        self.assertEqual(self.proposed(), [])

    def test_an_unbound_attempt_is_the_last(self):
        answer = self.send(b"a")
        self.can_bind = False
        self.fail_over()
        self.assertEqual(self.proposed(MessageType.PROPOSE), [b"a"])
        self.can_bind = True
        self.send(b"b")
        self.fail_over(OTHER)
        self.assertEqual(self.proposed(), [b"b"])
        self.assert_error(answer, LeaderFailureTimeoutError)

    def test_a_snapshot_of_the_same_term_excludes_earlier_requests(self):
        before = self.send(b"before")
        self.add(b"after")
        self.proposals.restored(2)
        self.assertEqual((self.proposed(), before.done), ([b"after"], False))
        self.fail_over()
        self.assertEqual(self.proposed(), [b"after"])
        self.assert_error(before, LeaderFailureTimeoutError)

    def test_a_snapshot_with_the_first_entry_ends_the_wait(self):
        before = self.send(b"before")
        self.elect()
        self.add(b"after")
        self.proposals.restored(3)
        self.assertEqual(self.proposed(), [b"after"])
        self.assert_error(before, LeaderFailureTimeoutError)

    def test_a_cancelled_request_is_not_repeated_and_delays_no_other(self):
        cancelled = self.send(b"a")
        cancelled.is_cancelled = True
        self.elect()
        self.send(b"b")
        self.proposals.term_began(3)
        self.assertEqual(self.proposed(), [])
        self.assert_error(cancelled, LeaderFailureTimeoutError)

    def test_a_leader_only_request_is_not_repeated(self):
        self.lead()
        self.add(b"a")
        expiry = RecordedResult()
        self.proposals.add(put(b"expiry"), expiry, leading=True)
        self.proposals.propose_pending()
        self.fail_over()
        self.assertEqual(self.proposed(), [b"a"])
        self.assert_error(expiry, LeaderFailureTimeoutError)

    def test_a_membership_change_is_not_repeated(self):
        changed = self.proposals.change_members(learner(7))
        self.send(b"a")
        self.fail_over()
        self.failureResultOf(changed, LeaderFailureTimeoutError)
        self.assertEqual(self.proposed(), [b"a"])

    def test_a_v2_request_is_not_repeated_to_a_leader_without_that_api(self):
        answer = RecordedResult()
        self.proposals.add_v2(Request(Method="PUT", Path=b"/1/a").SerializeToString(), answer)
        self.proposals.propose_pending()
        self.drive()
        self.v2_refusal = RPCError(Code.FAILED_PRECONDITION, "no v2 API")
        self.fail_over()
        self.assertEqual((self.proposed(), answer.error), ([], self.v2_refusal))
