"""Proposals: batches, timeouts, and lost requests after a change of leader."""

from tests.support.members.station import RecordedResult
from tests.unit.server.core.proposalscase import ELECTION_S, OTHER, THIRD, TIMEOUT_S, ProposalsCase, put
from twistedkv.errors import (
    ConnectionLostTimeoutError,
    KVError,
    LeaderChangedError,
    LeaderFailureTimeoutError,
    MemberNotFoundError,
    NotLeaderError,
    RequestTimeoutError,
    RequestTooLargeError,
    TooManyRequestsError,
)
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode
from twistedkv.raft.messages import EntryType, MessageType
from twistedkv.server.core import proposals
from twistedkv.server.core.proposals import ProposalQueue
from twistedkv.server.waiters import Waiter
from twistedkv.state.v2.requests import decode_entry


class Again:
    """A waiter that makes another request when it fails."""

    def __init__(self, asked: ProposalQueue, waiter: Waiter) -> None:
        self._asked = asked
        self._waiter = waiter

    def reply(self, message: bytes) -> None:
        raise AssertionError("nothing is applied here")

    def fail(self, error: BaseException) -> None:
        self._asked.add(put(b"again"), self._waiter)


class BatchTests(ProposalsCase):
    """Batches that are proposed to Raft."""

    def test_requests_of_one_iteration_are_one_batch(self) -> None:
        """All requests of a reactor iteration are forwarded in one message, in order and with unique ids."""
        self.follow(OTHER, 2)
        self.drive()
        for key in (b"a", b"b", b"c"):
            self.add(key)
        self.assertTrue(self.proposals.has_pending)
        self.proposals.propose_pending()
        self.assertFalse(self.proposals.has_pending)
        (message,) = [each for each in self.drive() if each.type is MessageType.PROPOSE]
        self.assertEqual(message.to, OTHER)
        requests = [InternalRaftRequest.FromString(entry.data) for entry in message.entries]
        self.assertEqual([request.put.key for request in requests], [b"a", b"b", b"c"])
        ids = [request.header.ID for request in requests]
        self.assertEqual(sorted(set(ids)), ids)
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [])

    def test_requests_for_v2_keys_may_be_refused(self) -> None:
        """Once there is a leader, refused v2 requests fail with the reason, and other requests are proposed."""
        refused, later = RecordedResult(), RecordedResult()
        self.proposals.add_v2(b"\x12\x03PUT", refused)
        answer = self.add(b"a")
        self.v2_refusal = KVError()
        self.proposals.propose_pending()
        self.assertFalse(refused.done)
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.propose_pending()
        self.assertIs(refused.error, self.v2_refusal)
        self.assertEqual((self.forwarded(), answer.done), ([b"a"], False))
        self.v2_refusal = None
        self.proposals.add_v2(b"\x12\x03PUT", later)
        self.proposals.propose_pending()
        self.assertEqual((len(self.drive()), later.done), (1, False))

    def test_a_leader_appends(self) -> None:
        """The leader appends its own requests to its log."""
        self.lead()
        self.add(b"a")
        self.proposals.propose_pending()
        self.assertEqual(InternalRaftRequest.FromString(self.node.log.slice(3, 3)[0].data).put.key, b"a")

    def test_requests_wait_for_a_leader(self) -> None:
        """Requests made without a leader are proposed to the next one."""
        self.add(b"a")
        self.proposals.propose_pending()
        self.assertTrue(self.proposals.has_pending)
        self.add(b"b")
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"a", b"b"])

    def test_requests_wait_for_a_leadership_transfer(self) -> None:
        """Requests made during a leadership transfer are proposed to the new leader."""
        self.lead()
        self.drive()
        self.node.transfer_leader(OTHER)
        self.add(b"a")
        self.proposals.propose_pending()
        self.assertTrue(self.proposals.has_pending)
        self.follow(OTHER, 3)
        self.drive()
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"a"])

    def test_too_large(self) -> None:
        """A request over the limit fails, and does not count towards the pending bytes."""
        answer = RecordedResult()
        self.proposals.add(put(b"k" * 1000), answer)
        self.assert_error(answer, RequestTooLargeError)
        self.assertFalse(self.proposals.has_pending)
        self.assertEqual(len(self.waiting), 0)

    def test_requests_for_v2_keys(self) -> None:
        """v2 requests use etcd's old entry format, with the id first, and have a higher size limit."""
        answer, long = RecordedResult(), b"v" * (10 << 20)
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.add_v2(Request(Method="PUT", Path=b"/1/k", Val=long).SerializeToString(), answer)
        self.proposals.add_v2(Request(Val=long + b"v" * (2 << 20)).SerializeToString(), refused := RecordedResult())
        self.assert_error(refused, RequestTooLargeError)
        self.proposals.propose_pending()
        (message,) = [each for each in self.drive() if each.type is MessageType.PROPOSE]
        (entry,) = message.entries
        found = decode_entry(entry.data)
        assert isinstance(found, Request)
        self.assertEqual((found.Path, found.Val), (b"/1/k", long))
        self.assertIs(self.waiting.take(found.ID), answer)

    def test_too_many_pending_bytes(self) -> None:
        """If too many bytes are pending, requests are refused until the others are proposed or time out."""
        self.patch(proposals, "MAX_PENDING_BYTES", 100)
        first = [self.add(b"k" * 60) for _ in range(2)]
        self.assert_error(self.add(), TooManyRequestsError)
        self.clock.advance(TIMEOUT_S)
        self.proposals.expire()
        self.assertTrue(all(answer.done for answer in first))
        more = [self.add(b"k" * 60) for _ in range(2)]
        self.assert_error(self.add(), TooManyRequestsError)
        self.assertFalse(any(answer.done for answer in more))
        self.follow(OTHER, 2)
        self.proposals.propose_pending()
        self.assertFalse(self.add().done)


class LeaderTests(ProposalsCase):
    """Requests that were proposed to an earlier leader, and not bound to its term."""

    def test_proposals_to_an_earlier_leader_are_lost(self) -> None:
        """Requests proposed to the former leader fail when the new leader's first entry is applied."""
        self.follow(OTHER, 2)
        self.drive()
        lost = [self.add(), self.add()]
        self.proposals.propose_pending()
        kept = self.add()
        self.lose_leader()
        self.follow(THIRD, 3)
        self.drive()
        self.proposals.term_began(2)  # of the former leader, late
        self.assertFalse(any(answer.done for answer in lost))
        self.proposals.propose_pending()
        unapplied = self.add()
        self.proposals.propose_pending()
        self.proposals.term_began(3)
        for answer in lost:
            self.assert_error(answer, LeaderFailureTimeoutError)
        self.assertFalse(kept.done or unapplied.done)
        self.assertEqual(self.metrics.proposals_failed, 2)

    def test_a_former_leader_may_pass_proposals_on(self) -> None:
        """A leader that was active to the end may forward requests to the new one. So they fail only two election
        timeouts after its first entry."""
        self.follow(OTHER, 2)
        self.drive()
        doubtful = self.add()
        self.proposals.propose_pending()
        self.follow(THIRD, 3)
        self.drive()
        later = self.add()
        self.proposals.propose_pending()
        self.proposals.term_began(3)
        self.clock.advance(2 * ELECTION_S - 0.1)
        self.proposals.expire()
        self.assertFalse(doubtful.done)
        self.clock.advance(0.1)
        self.proposals.expire()
        self.assert_error(doubtful, LeaderFailureTimeoutError)
        self.assertFalse(later.done)

    def test_proposals_before_the_new_leader_is_reported(self) -> None:
        """Requests proposed after a change of leader are not lost, even if the drive loop reports the change later."""
        answer = self.add()
        self.follow(OTHER, 2)
        self.proposals.propose_pending()
        self.drive()
        self.proposals.term_began(2)
        self.assertFalse(answer.done)

    def test_leader_only_requests_are_not_forwarded(self) -> None:
        """A request that only the leader may make fails if the member no longer leads in the same term."""
        self.lead()
        answers = [RecordedResult(), RecordedResult()]
        self.proposals.add(put(b"in time"), answers[0], leading=True)
        self.proposals.propose_pending()
        self.assertEqual(InternalRaftRequest.FromString(self.node.log.slice(3, 3)[0].data).put.key, b"in time")
        self.proposals.add(put(b"too late"), answers[1], leading=True)
        kept = self.add(b"anybody's")
        self.follow(THIRD, self.node.term + 1)
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"anybody's"])
        self.assert_error(answers[1], LeaderChangedError)
        self.assertFalse(answers[0].done or kept.done)
        refused = RecordedResult()
        self.proposals.add(put(b"much too late"), refused, leading=True)
        self.assert_error(refused, NotLeaderError)

    def test_clients_cannot_crowd_out_the_leader(self) -> None:
        """Expired leases are revoked even while the requests of clients are refused for their size."""
        self.patch(proposals, "MAX_PENDING_BYTES", 50)
        self.lead()
        self.add(b"k" * 60)
        self.assert_error(self.add(), TooManyRequestsError)
        own = RecordedResult()
        self.proposals.add(put(b"own"), own, leading=True)
        self.assertFalse(own.done)

    def test_leader_only_requests_time_out(self) -> None:
        """A leader-only request times out like any other, and does not fail a second time."""
        self.lead()
        answer = RecordedResult()
        self.proposals.add(put(b"k"), answer, leading=True)
        self.clock.advance(TIMEOUT_S)
        self.proposals.expire()
        self.assertTrue(answer.done)
        self.add(b"later")
        self.follow(THIRD, self.node.term + 1)
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"later"])

    def test_the_same_leader_is_known_again(self) -> None:
        """If contact with a leader is lost and regained in the same term, no requests fail."""
        self.follow(OTHER, 2)
        self.drive()
        answer = self.add()
        self.proposals.propose_pending()
        self.node.leader = 0
        self.drive()
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.term_began(2)
        self.assertFalse(answer.done)


class TimeoutTests(ProposalsCase):
    """The errors of requests that time out, which are etcd's."""

    def expire(self, after_s: float = TIMEOUT_S) -> None:
        self.clock.advance(after_s)
        self.proposals.expire()

    def test_timeout_without_a_leader(self) -> None:
        """Without a leader, requests time out, and are not proposed afterwards."""
        answer = self.add(b"late")
        self.expire(TIMEOUT_S - 0.1)
        self.assertFalse(answer.done)
        still = self.add(b"still")
        self.expire(0.1)
        self.assert_error(answer, RequestTimeoutError)
        self.assertFalse(still.done)
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"still"])
        self.assertEqual(self.metrics.proposals_failed, 1)

    def test_timeout_after_an_election(self) -> None:
        """If a leader was elected shortly after the request, the request was probably lost with the former leader."""
        self.clock.advance(100)
        answer = self.add()
        self.clock.advance(1.9)
        self.follow(OTHER, 2)
        self.drive()
        self.expire(TIMEOUT_S - 1.9)
        self.assert_error(answer, LeaderFailureTimeoutError)

    def test_timeout_long_before_an_election(self) -> None:
        """An election more than two election timeouts after the request is not the reason for the timeout."""
        self.clock.advance(100)
        answer = self.add()
        self.clock.advance(2.1)
        self.follow(OTHER, 2)
        self.peers.active[OTHER] = 1.0
        self.drive()
        self.expire(TIMEOUT_S - 2.1)
        self.assert_error(answer, RequestTimeoutError)

    def test_timeout_of_a_disconnected_follower(self) -> None:
        """If a follower was not connected to the leader all the time, the error is that the connection was lost."""
        self.follow(OTHER, 2)
        self.drive()
        self.clock.advance(100)
        for since_s, kind in ((None, ConnectionLostTimeoutError), (101.0, ConnectionLostTimeoutError)):
            answer = self.add()
            if since_s is not None:
                self.peers.active[OTHER] = self.clock.seconds() + 1.0
            self.expire()
            self.assert_error(answer, kind)
        self.peers.active[OTHER] = 1.0
        answer = self.add()
        self.expire()
        self.assert_error(answer, RequestTimeoutError)

    def test_timeout_of_a_disconnected_leader(self) -> None:
        """If a leader was not connected to a majority, the error is that connections were lost."""
        self.lead()
        self.clock.advance(100)
        answer = self.add()
        self.expire()
        self.assert_error(answer, ConnectionLostTimeoutError)
        self.peers.active[THIRD] = 1.0
        answer = self.add()
        self.expire()
        self.assert_error(answer, RequestTimeoutError)

    def test_a_request_repeated_after_its_timeout(self) -> None:
        """A request repeated after a timeout gets a new deadline, and the first one is not proposed."""
        again = RecordedResult()
        self.proposals.add(put(b"first"), Again(self.proposals, again))
        other = self.add(b"other")
        self.expire()
        self.assertTrue(other.done)
        self.assertFalse(again.done)
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.propose_pending()
        self.assertEqual(self.forwarded(), [b"again"])


class ChangeTests(ProposalsCase):
    """Membership changes."""

    def change(self, member: int) -> ConfChange:
        return ConfChange(type=ConfChangeAddLearnerNode, node_id=member)

    def proposed(self) -> list[int]:
        """The members in the changes forwarded to a leader since the last call."""
        sent = [message for message in self.drive() if message.type is MessageType.PROPOSE]
        return [ConfChange.FromString(entry.data).node_id for message in sent for entry in message.entries]

    def answer(self, change: ConfChange, error: KVError | None = None) -> None:
        """RecordedResult a change as if it was applied, or refused."""
        waiter = self.waiting.take(change.id)
        assert waiter is not None
        if error is None:
            waiter.reply(b"")
        else:
            waiter.fail(error)

    def test_changes_are_proposed_one_at_a_time(self) -> None:
        """A change is proposed after the previous one was applied or refused. Each has its own result."""
        self.follow(OTHER, 2)
        self.drive()
        changes = [self.change(member) for member in (4, 5, 6)]
        done = [self.proposals.change_members(change) for change in changes]
        self.assertTrue(self.proposals.has_pending)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [4])
        self.assertFalse(self.proposals.has_pending)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [])
        self.answer(changes[0])
        self.assertEqual(self.wakeups, 1)
        self.assertIsNone(self.successResultOf(done[0]))
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [5])
        self.answer(changes[1], MemberNotFoundError())
        self.failureResultOf(done[1], MemberNotFoundError)
        self.proposals.propose_pending()
        self.answer(changes[2])
        self.successResultOf(done[2])
        self.assertEqual(self.wakeups, 2)
        self.assertFalse(self.proposals.has_pending)

    def test_puts_and_changes_go_together(self) -> None:
        """Puts and membership changes do not wait for each other."""
        self.follow(OTHER, 2)
        self.drive()
        self.add(b"k")
        self.proposals.change_members(self.change(4)).addErrback(lambda _: None)
        self.proposals.propose_pending()
        sent = [message for message in self.drive() if message.type is MessageType.PROPOSE]
        self.assertEqual(
            [entry.type for message in sent for entry in message.entries], [EntryType.NORMAL, EntryType.CONF_CHANGE]
        )

    def test_changes_wait_for_a_leader(self) -> None:
        """A change requested without a leader is proposed to the next one."""
        self.proposals.change_members(self.change(4)).addErrback(lambda _: None)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [])
        self.follow(OTHER, 2)
        self.drive()
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [4])

    def test_changes_wait_for_those_of_other_members(self) -> None:
        """While another member's change is in the log and not applied, Raft would ignore a new one, so it waits."""
        self.lead()
        self.node.propose_conf_change(self.change(9))
        self.proposals.change_members(self.change(4)).addErrback(lambda _: None)
        before = self.node.log.last_index
        self.proposals.propose_pending()
        self.assertEqual(self.node.log.last_index, before)
        self.assertTrue(self.proposals.has_pending)

    def test_changes_time_out(self) -> None:
        """A change that times out is removed from the queue at any position."""
        self.follow(OTHER, 2)
        self.drive()
        first = self.proposals.change_members(self.change(4))
        self.clock.advance(1)
        second = self.proposals.change_members(self.change(5))
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [4])
        self.peers.active[OTHER] = 0.0
        self.clock.advance(TIMEOUT_S - 1)
        self.proposals.expire()
        self.failureResultOf(first, RequestTimeoutError)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [5])
        third = self.proposals.change_members(self.change(6))
        self.clock.advance(1)
        self.proposals.expire()
        self.failureResultOf(second, RequestTimeoutError)
        self.assertNoResult(third)

    def test_a_waiting_change_ends_before_the_first(self) -> None:
        """If a change behind the first one ends, the first one is not affected."""
        self.follow(OTHER, 2)
        self.drive()
        changes = [self.change(4), self.change(5)]
        done = [self.proposals.change_members(change) for change in changes]
        self.proposals.propose_pending()
        self.proposed()
        self.answer(changes[1], MemberNotFoundError())
        self.failureResultOf(done[1], MemberNotFoundError)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [])
        self.answer(changes[0])
        self.successResultOf(done[0])

    def test_a_change_lost_with_its_leader(self) -> None:
        """A change proposed to a lost leader fails; the next one, which was not proposed, goes to the new leader."""
        self.follow(OTHER, 2)
        self.drive()
        lost, queued = (self.proposals.change_members(self.change(member)) for member in (4, 5))
        self.proposals.propose_pending()
        self.add(b"k")
        self.proposals.propose_pending()
        self.proposed()
        self.lose_leader()
        self.follow(THIRD, 3)
        self.drive()
        self.proposals.term_began(3)
        self.failureResultOf(lost, LeaderFailureTimeoutError)
        self.assertNoResult(queued)
        self.proposals.propose_pending()
        self.assertEqual(self.proposed(), [5])
        queued.addErrback(lambda _: None)
