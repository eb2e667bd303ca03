"""Keepalive streams at a follower, whose renewals wait for the leader at the same time."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services import lease
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.lease_pb2 import LeaseAnswer, LeaseAnswers, LeaseQueries
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.lease.forward import BATCH_INTERVAL_S

LEADER = 0xB
FORWARDED, UNANSWERED = 8, 40  # The member's limits in these tests.
FORBIDDEN = 99  # Only root may renew this lease.


class ClientCall(RecordedCall):
    """Delivers the client's requests while it is not paused, as a transport does."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.unread = []
        self.is_paused = self._is_delivering = False

    def ask(self, *lease_ids):
        self.unread += [LeaseKeepAliveRequest(ID=each).SerializeToString() for each in lease_ids]
        self._deliver()

    def pause(self):
        self.is_paused = True

    def resume(self):
        self.is_paused = False
        self._deliver()

    def _deliver(self):
        if not self._is_delivering:
            self._is_delivering = True
            while self.unread and not self.is_paused and not self.done:
                self.on_message(self.unread.pop(0))
            self._is_delivering = False

    @property
    def responses(self):
        return [(each.ID, each.TTL) for each in map(LeaseKeepAliveResponse.FromString, self.sent)]


class KeepAliveStreamTests(SynchronousTestCase):
    def setUp(self):
        self.patch(lease, "MAX_FORWARDED", FORWARDED)
        self.patch(lease, "MAX_UNANSWERED", UNANSWERED)
        self.member = member = ServingMember(started(ME), started(LEADER))
        self.addCleanup(member.stop)
        member.answer("LeaseGrant", LeaseGrantRequest(ID=FORBIDDEN, TTL=60))
        member.answer("Put", PutRequest(key=b"secret", lease=FORBIDDEN))
        member.add_user("app")
        member.enable_auth()
        member.peers.versions[LEADER] = PeerVersion(3, 5, is_ours=True, has_extensions=True)
        member.follow(LEADER)
        member.member.raft_driver.stop()  # no elections and no repetitions
        self.request_ids = {}

    def open(self, *lease_ids):
        call = self.member.begin("LeaseKeepAlive", user="app", kind=ClientCall)
        call.ask(*lease_ids)
        return call

    def forwarded(self):
        """The leases for which the leader was asked since the last call."""
        self.member.turn()
        sent = [each for each in self.member.peers.sent if each.type is MessageType.LEASE_QUERIES]
        self.member.peers.sent.clear()
        queries = [query for each in sent for query in LeaseQueries.FromString(each.context).queries]
        self.request_ids |= {each.ID: each.request_id for each in queries}
        return [each.ID for each in queries]

    def answer(self, *lease_ids, ttl_s=10):
        """Answer as the leader. A TTL of 0 stands for a lease that does not exist."""
        status = LeaseAnswer.FOUND if ttl_s else LeaseAnswer.NOT_FOUND
        answers = [LeaseAnswer(request_id=self.request_ids[each], status=status, TTL=ttl_s) for each in lease_ids]
        context = LeaseAnswers(answers=answers).SerializeToString()
        self.member.peers.receiver.received(Message(MessageType.LEASE_ANSWERS, ME, LEADER, context=context))

    def test_renewals_are_concurrent_and_responses_are_in_order(self):
        call = self.open(1, 2, 3)
        call.on_half_close()
        self.assertEqual(self.forwarded(), [1, 2, 3])
        self.answer(3)
        self.answer(2, ttl_s=0)
        self.assertEqual((call.responses, call.done), ([], False))
        self.answer(1, ttl_s=5)
        self.assertEqual((call.responses, call.done, call.error), ([(1, 5), (2, 0), (3, 10)], True, None))

    def test_only_periodic_renewals_wait_for_a_batch(self):
        """Those in a loop, late ones and those of another lease are sent at once, like any on a quiet member."""
        for pause_s, lease_id, is_busy, waits in (
            (3.3, 1, True, True),
            (3.3, 1, False, False),
            (0.5, 1, True, False),
            (5.5, 1, True, False),
            (3.3, 2, True, False),
        ):
            call = self.open(1)
            self.answer(*self.forwarded())
            self.member.clock.advance(pause_s)
            if is_busy:
                self.open(3)
                self.answer(*self.forwarded())
            call.ask(lease_id)
            at_once = self.forwarded()
            self.member.clock.advance(BATCH_INTERVAL_S)
            self.assertEqual((at_once, self.forwarded()), ([], [lease_id]) if waits else ([lease_id], []))

    def test_the_wait_for_an_earlier_response_is_subtracted(self):
        """What is left is rounded down, except after a very short wait. The first response loses nothing."""
        for wait_s, left_s in ((0.01, 10), (0.1, 9), (0.9, 9), (1.1, 8), (6.5, 3)):
            call = self.open(1, 2, 3)
            self.forwarded()
            self.answer(2)
            self.answer(3, ttl_s=0)
            self.member.clock.advance(wait_s)
            self.answer(1)
            self.assertEqual(call.responses, [(1, 10), (2, left_s), (3, 0)])

    def test_leases_with_less_than_a_second_left_are_renewed_again(self):
        """A TTL of 0 would say that they have expired. They are renewed together."""
        call = self.open(1, 2, 3, 4)
        self.forwarded()
        self.answer(2, 4, ttl_s=2)
        self.answer(3)
        self.member.clock.advance(1.5)
        self.answer(1)
        self.assertEqual((call.responses, self.forwarded()), ([(1, 10)], [2, 4]))
        self.answer(2, ttl_s=2)
        self.answer(4, ttl_s=0)
        self.assertEqual(call.responses, [(1, 10), (2, 2), (3, 8), (4, 0)])

    def test_an_error_follows_the_earlier_responses(self):
        """The refused lease is not renewed, and neither are those after it."""
        call = self.open(1, FORBIDDEN, 2)
        self.assertEqual((self.forwarded(), call.done), ([1], False))
        self.answer(1)
        self.assertEqual((call.responses, type(call.error), self.forwarded()), ([(1, 10)], PermissionDeniedError, []))

    def test_a_leader_that_is_behind_a_follower_catches_up_before_it_refuses(self):
        reads, caught_up = self.member.member.requests.reads, [Deferred(), Deferred()]
        self.patch(reads, "is_behind_follower", lambda: True)
        self.patch(reads, "catch_up", iter(caught_up).__next__)
        refused, allowed = self.open(FORBIDDEN), self.open(FORBIDDEN)
        caught_up[0].callback(True)
        self.assertEqual((type(refused.error), self.forwarded()), (PermissionDeniedError, []))
        self.member.lessor.detach(FORBIDDEN, b"secret")
        caught_up[1].callback(True)
        self.assertEqual((allowed.error, self.forwarded()), (None, [FORBIDDEN]))

    def test_a_stream_reads_ahead_and_pauses_at_the_limit(self):
        call = self.open(*range(100, 100 + UNANSWERED + 3))
        self.assertEqual((self.forwarded(), len(call.unread)), (list(range(100, 100 + FORWARDED)), 3))
        self.answer(100, 101)
        self.assertEqual((self.forwarded(), len(call.unread)), ([100 + FORWARDED, 101 + FORWARDED], 1))

    def test_repeated_requests_share_a_renewal_that_has_no_result_yet(self):
        """Go's client repeats them every 500 ms. Each gets its response. A later request is a new renewal."""
        leases = list(range(1, FORWARDED + 3))
        call = self.open(*leases * 3)
        self.assertEqual(self.forwarded(), leases[:-2])
        self.answer(*leases[:-2])
        call.ask(1)
        self.assertEqual(self.forwarded(), [*leases[-2:], 1])
        self.answer(*leases[-2:])
        self.answer(1, ttl_s=0)
        self.assertEqual(call.responses, [*[(each, 10) for each in leases * 3], (1, 0)])
        self.assertEqual(self.forwarded(), [])

    def test_streams_share_the_limit(self):
        """A stream that has used up the limit leaves another one its half."""
        self.open(*range(100, 120))
        self.assertEqual(len(self.forwarded()), 8)
        self.open(*range(200, 220))
        self.assertEqual(self.forwarded(), [200, 201, 202, 203])
        self.answer(*range(100, 108))
        self.assertEqual(self.forwarded(), [108, 109, 110, 111])

    def test_a_stream_that_has_ended_frees_its_share(self):
        """That holds if the client leaves, and if the stream fails. Its renewals are not repeated."""
        self.open(*range(100, 150)).leave()
        failing = self.open(*range(200, 250))
        self.assertEqual(self.forwarded(), list(range(200, 208)))
        self.member.clock.advance(7)
        self.member.member.events.tick()
        self.assertIsNotNone(failing.error)
        call = self.open(*range(300, 300 + UNANSWERED))
        self.assertEqual((self.forwarded(), call.unread), (list(range(300, 308)), []))

    def test_no_requests_are_read_from_a_client_that_does_not_read(self):
        call = self.open(1)
        self.forwarded()
        call.room = False
        self.answer(1)
        call.ask(2)
        self.assertEqual((call.responses, self.forwarded()), ([(1, 10)], []))
        call.read()
        self.assertEqual(self.forwarded(), [2])
