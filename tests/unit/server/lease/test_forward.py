"""Renewals and TTL queries that a member forwards to the leader."""

from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.askedpeers import Asked
from tests.support.members.membercase import PlayedCase, started
from twistedkv.errors import LeaseNotFoundError, NoLeaderError, RequestTimeoutError, StoppedError
from twistedkv.pb.lease_pb2 import (
    LeaseAnswer,
    LeaseAnswers,
    LeaseInternalRequest,
    LeaseInternalResponse,
    LeaseQueries,
)
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.peer.link import MAX_REQUESTS
from twistedkv.raft.messages import Entry, Message, MessageType
from twistedkv.server.lease.forward import MAX_POSTS

ME, B, C = 0xA, 0xB, 0xC
NOT_FOUND = b"lease not found\n"


class ForwardTestCase(PlayedCase):
    """A member that follows leader B, which takes no batches."""

    def setUp(self) -> None:
        self.play(started(ME), started(B), started(C))
        self.lead_by(B)
        self.forward = self.member.leases.forward

    def tearDown(self) -> None:
        self.assertEqual(self.peers.asked, [])

    def tick(self, after_s: float = 0.1) -> None:
        self.turn()
        self.clock.advance(after_s)
        self.member.events.tick()
        self.turn()

    def time_to_live(self, catch_up: bool = False):
        return Deferred.fromCoroutine(self.forward.time_to_live(7, catch_up=catch_up))

    def asked(self) -> Asked:
        """The only request sent since the last call."""
        self.turn()
        (asked,) = self.peers.take()
        return asked

    def renewed(self, asked: Asked, ttl_s: int, lease_id: int = 7) -> None:
        asked.answer(200, LeaseKeepAliveResponse(ID=lease_id, TTL=ttl_s).SerializeToString())


class RenewTests(ForwardTestCase):
    """etcd v3_server.go, LeaseRenew."""

    def test_the_leader_is_asked(self) -> None:
        """The request is etcd's message to the leader's peer port, and the leader's TTL is returned."""
        renewal = self.forward.renew(7)
        asked = self.asked()
        self.assertEqual(
            (asked.member_id, asked.method, asked.path, asked.fields),
            (B, "POST", "/leases", (("Content-Type", "application/protobuf"),)),
        )
        self.assertEqual(LeaseKeepAliveRequest.FromString(asked.body).ID, 7)
        self.assertNoResult(renewal)
        self.renewed(asked, 60)
        self.assertEqual(self.successResultOf(renewal), 60)
        self.assertIsNone(self.forward.renew_at_once(7))

    def test_a_lease_that_the_leader_does_not_know(self) -> None:
        """If the leader does not know a lease, it does not exist."""
        renewal = self.forward.renew(7)
        self.asked().answer(404, NOT_FOUND)
        self.failureResultOf(renewal, LeaseNotFoundError)

    def test_invalid_answers_are_retried(self) -> None:
        """After an error or an invalid response the request is retried."""
        renewal = self.forward.renew(7)
        for status, body in (
            (400, b"not a primary lessor\n"),
            (408, b"waiting for node to catch up its applied index has timed out\n"),
            (404, b"404 page not found\n"),
            (200, b"\xff"),
            (200, LeaseKeepAliveResponse(ID=8, TTL=5).SerializeToString()),
            (500, b""),
        ):
            self.asked().answer(status, body)
            self.turn()
            self.assertEqual(self.peers.take(), [])
            self.tick()
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_a_leader_that_cannot_be_reached(self) -> None:
        """An unreachable leader is retried until the timeout."""
        self.peers.missing.add(B)
        renewal = self.forward.renew(7)
        for _ in range(65):
            self.tick()
        self.assertNoResult(renewal)
        self.tick(1)
        self.failureResultOf(renewal, RequestTimeoutError)

    def test_a_leader_that_does_not_answer(self) -> None:
        """Without a response the error is etcd's "request timed out"."""
        renewal = self.forward.renew(7)
        asked = self.asked()
        self.tick(7)
        self.failureResultOf(renewal, RequestTimeoutError)
        self.station.stop()
        self.assertTrue(asked.cancelled)

    def test_another_leader_is_asked_at_once(self) -> None:
        """If the leader changes, the new one is asked immediately."""
        renewal = self.forward.renew(7)
        former = self.asked()
        self.lead_by(C)
        self.assertTrue(former.cancelled)
        asked = self.asked()
        self.assertEqual(asked.member_id, C)
        self.renewed(asked, 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_nobody_leads(self) -> None:
        """Without a leader the request waits for the next one."""
        self.lead_by(0)
        renewal = self.forward.renew(7)
        self.tick(3)
        self.assertEqual(self.peers.take(), [])
        self.lead_by(C)
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_nobody_leads_for_long(self) -> None:
        """Without a leader until the timeout, the error is etcd's "no leader"."""
        self.lead_by(0)
        renewal = self.forward.renew(7)
        self.tick(6.9)
        self.assertNoResult(renewal)
        self.tick(0.1)
        self.failureResultOf(renewal, NoLeaderError)

    def test_this_member_is_elected(self) -> None:
        """If this member becomes leader, it responds itself after applying earlier entries."""
        renewal = self.forward.renew(7)
        former = self.asked()
        self.peers.silent = True
        self.lead()
        self.assertTrue(former.cancelled)
        self.assertNoResult(renewal)
        self.applier.lessor.grant(7, 60)
        self.peers.silent = False
        self.respond()
        self.tick()
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_this_member_is_elected_and_loses_again(self) -> None:
        """If it loses leadership, the request goes to the next leader."""
        renewal = self.forward.renew(7)
        self.asked()
        self.peers.silent = True
        self.lead()
        self.lead_by(C)
        self.tick()
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_this_member_loses_the_lead(self) -> None:
        """A renewal that waits for the quorum here is then sent to the new leader."""
        self.lead()
        self.applier.lessor.grant(7, 60)
        self.peers.silent = True
        renewal = self.forward.renew(7)
        self.assertNoResult(renewal)
        self.lead_by(B)
        self.renewed(self.asked(), 30)
        self.assertEqual(self.successResultOf(renewal), 30)

    def test_this_member_stops(self) -> None:
        """When the member stops, waiting requests fail."""
        self.lead()
        self.applier.lessor.grant(7, 60)
        self.peers.silent = True
        renewal = self.forward.renew(7)
        self.turn()
        self.station.stop()
        self.failureResultOf(renewal, StoppedError)
        self.failureResultOf(self.forward.renew(7), StoppedError)

    def test_cancelled(self) -> None:
        """Cancelling a request works at any point."""
        renewal = self.forward.renew(7)
        asked = self.asked()
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)
        self.assertFalse(asked.cancelled)  # that would close the connection
        self.renewed(asked, 60)

        renewal = self.forward.renew(7)
        self.asked().answer(500)  # it waits to ask again
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)

        self.lead_by(0)
        renewal = self.forward.renew(7)
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)

        self.peers.silent = True
        self.lead()
        renewal = self.forward.renew(7)
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)

        self.respond()
        self.applier.lessor.grant(7, 60)
        renewal = self.forward.renew(7)
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)

    def test_many_requests_are_sent_at_once(self) -> None:
        """There are enough for 500 a second at 100 ms. The others are queued in order, and a slow one blocks none."""
        renewals = [self.forward.renew(each) for each in range(1, 301)]
        self.turn()
        silent, *rest = self.peers.take()
        self.assertEqual(1 + len(rest), MAX_POSTS)
        self.assertTrue(500 * 0.1 < MAX_POSTS < MAX_REQUESTS)
        answered = []
        while rest:
            self.assertLess(len(rest), MAX_POSTS)
            for asked in rest:
                answered.append(LeaseKeepAliveRequest.FromString(asked.body).ID)
                self.renewed(asked, 60, answered[-1])
            self.turn()
            rest = self.peers.take()
        self.assertEqual(answered, list(range(2, 301)))
        self.assertEqual([self.successResultOf(each) for each in renewals[1:]], [60] * 299)
        self.renewed(silent, 60, 1)
        self.assertEqual(self.successResultOf(renewals[0]), 60)

    def test_renewals_overtake_ttl_queries(self) -> None:
        questions = [self.time_to_live() for _ in range(3 * MAX_POSTS)]
        self.turn()
        first = self.peers.take()[0]
        renewal = self.forward.renew(7)
        first.answer(404, NOT_FOUND)
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)
        self.assertEqual(self.asked().path, "/leases/internal")
        for question in questions:
            question.addErrback(lambda failure: failure.trap(LeaseNotFoundError, StoppedError))

    def test_a_query_that_is_about_to_time_out_is_not_sent(self) -> None:
        """The connection is left to one that can still succeed."""
        old = [self.forward.renew(each) for each in range(100, 100 + 2 * MAX_POSTS)]
        self.tick(6.75)
        first = self.peers.take()[0]
        renewal = self.forward.renew(7)
        self.renewed(first, 60, 100)
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)
        self.tick(0.25)
        for each in old[1:]:
            self.failureResultOf(each, RequestTimeoutError)

    def test_a_leader_that_is_not_connected_is_not_asked(self) -> None:
        """Otherwise a member would dial a dead leader for each query, again and again, during the election."""
        self.peers.versions[B] = None
        renewal = self.forward.renew(7)
        self.tick()
        self.assertEqual(self.peers.take(), [])
        del self.peers.versions[B]
        self.tick()
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_a_flood_without_a_peer(self) -> None:
        """Many requests that fail immediately do not overflow the stack."""
        self.peers.missing.add(B)
        renewals = [self.forward.renew(7) for _ in range(2000)]
        self.tick(7)
        for renewal in renewals:
            self.failureResultOf(renewal, RequestTimeoutError)


class TimeToLiveTests(ForwardTestCase):
    """etcd v3_server.go, LeaseTimeToLive."""

    def test_the_leader_is_asked(self) -> None:
        """The request is etcd's message. Its response has no index, so catching up takes a linearizable read."""
        self.peers.silent = True
        question = self.time_to_live(catch_up=True)
        asked = self.asked()
        self.assertEqual((asked.method, asked.path), ("POST", "/leases/internal"))
        request = LeaseInternalRequest.FromString(asked.body).LeaseTimeToLiveRequest
        self.assertEqual((request.ID, request.keys), (7, False))
        told = LeaseTimeToLiveResponse(header=ResponseHeader(), ID=7, TTL=5, grantedTTL=60)
        asked.answer(200, LeaseInternalResponse(LeaseTimeToLiveResponse=told).SerializeToString())
        self.assertNoResult(question)
        self.respond()
        self.assertEqual(self.successResultOf(question), (7, 5, 60, []))

    def test_what_the_leader_does_not_know(self) -> None:
        """An unknown lease is an error; a response about another lease is retried."""
        question = self.time_to_live()
        other = LeaseInternalResponse(LeaseTimeToLiveResponse=LeaseTimeToLiveResponse(ID=8))
        self.asked().answer(200, other.SerializeToString())
        self.tick()
        self.asked().answer(404, NOT_FOUND)
        self.failureResultOf(question, LeaseNotFoundError)

    def test_this_member_leads(self) -> None:
        """A leader responds itself."""
        self.lead()
        self.applier.lessor.grant(7, 60)
        self.assertEqual(self.successResultOf(self.time_to_live()).TTL, 60)


class BatchTests(ForwardTestCase):
    """Leaders that have announced that they take batches."""

    def setUp(self) -> None:
        super().setUp()
        self.peers.versions = {each: PeerVersion(3, 5, is_ours=True, has_extensions=True) for each in (B, C)}

    def batches(self, leader: int = B):
        """The queries in each message since the last call, which must all be for ``leader``."""
        self.turn()
        sent = [each for each in self.peers.sent if each.type is MessageType.LEASE_QUERIES]
        self.peers.sent.clear()
        self.assertLessEqual({(each.sender, each.to) for each in sent}, {(ME, leader)})
        return [list(LeaseQueries.FromString(each.context).queries) for each in sent]

    def answer(self, *queries, status=LeaseAnswer.FOUND, **fields) -> None:
        answers = [LeaseAnswer(request_id=each.request_id, status=status, **fields) for each in queries]
        self.receive(LeaseAnswers(answers=answers).SerializeToString())

    def receive(self, context: bytes) -> None:
        self.peers.receiver.received(Message(MessageType.LEASE_ANSWERS, ME, B, context=context))

    def test_the_queries_of_a_turn_share_a_message(self) -> None:
        """A batch does not wait for the answers to earlier ones, and answers may come in any order."""
        renewals = [self.forward.renew(each) for each in range(1000)]
        (first,) = self.batches()
        self.assertEqual([(each.ID, each.renew) for each in first], [(each, True) for each in range(1000)])
        question = self.time_to_live()
        ((second,),) = self.batches()
        self.assertEqual((second.ID, second.renew), (7, False))
        self.answer(second, TTL=5, grantedTTL=60)
        self.assertEqual(self.successResultOf(question), (7, 5, 60, []))
        self.answer(*first[1:], TTL=60)
        self.assertEqual([self.successResultOf(each) for each in renewals[1:]], [60] * 999)
        self.assertNoResult(renewals[0])
        self.answer(first[0], status=LeaseAnswer.NOT_FOUND)
        self.failureResultOf(renewals[0], LeaseNotFoundError)

    def test_a_lost_message_is_repeated(self) -> None:
        """It is repeated after half an election timeout. The first answer counts, and the second is ignored."""
        renewal = self.forward.renew(7)
        ((query,),) = self.batches()
        self.tick(0.25)
        self.assertEqual(self.batches(), [])
        self.tick(0.25)
        self.assertEqual(self.batches(), [[query]])
        self.answer(query, TTL=60)
        self.answer(query, status=LeaseAnswer.NOT_FOUND)
        self.assertEqual(self.successResultOf(renewal), 60)
        self.tick(1)
        self.assertEqual(self.batches(), [])

    def test_a_refused_query_is_repeated_at_the_next_tick(self) -> None:
        """An unknown status, which a later release may send, also counts as a refusal."""
        renewal = self.forward.renew(7)
        ((query,),) = self.batches()
        for status in (LeaseAnswer.RETRY, 99):
            self.answer(query, status=status)
            self.assertEqual(self.batches(), [])
            self.tick()
            self.assertEqual(self.batches(), [[query]])
        self.tick(7)
        self.failureResultOf(renewal, RequestTimeoutError)

    def test_a_new_leader_gets_all_unanswered_queries_at_once(self) -> None:
        renewals = [self.forward.renew(each) for each in (7, 8, 9)]
        ((answered, cancelled, waiting),) = self.batches()
        self.answer(answered, TTL=60)
        renewals[1].cancel()
        self.failureResultOf(renewals[1], CancelledError)
        self.lead_by(C)
        self.assertEqual(self.batches(C), [[waiting]])
        self.answer(cancelled, waiting, TTL=30)
        self.assertEqual(self.successResultOf(renewals[2]), 30)

    def test_a_leader_that_was_rolled_back_gets_http_requests(self) -> None:
        renewal = self.forward.renew(7)
        self.assertEqual(len(self.batches()), 1)
        del self.peers.versions[B]
        self.tick(0.5)
        self.assertEqual(self.batches(), [])
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_catching_up_needs_no_further_message(self) -> None:
        """The member waits for the index in the answer, and subtracts that time from the TTL."""
        log = self.node.log
        question = self.time_to_live(catch_up=True)
        ((query,),) = self.batches()
        index = log.last_index + 1
        self.answer(query, TTL=5, grantedTTL=60, applied_index=index)
        self.assertNoResult(question)
        self.clock.advance(1.5)
        entries = [Entry(self.node.term, index, b"")]
        append = Message(MessageType.APPEND, ME, B, self.node.term, log.last_term, index - 1, entries, commit=index)
        self.peers.receiver.received(append)
        self.assertEqual(self.successResultOf(question), (7, 3, 60, []))
        self.assertNotIn(MessageType.READ_INDEX, [each.type for each in self.peers.sent])

    def test_malformed_answers_are_ignored(self) -> None:
        renewal = self.forward.renew(7)
        ((query,),) = self.batches()
        self.receive(b"\xff")
        self.answer(query, TTL=60)
        self.assertEqual(self.successResultOf(renewal), 60)
