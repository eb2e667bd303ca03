"""Renewals forwarded to the leader."""

from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.askedpeers import Asked
from tests.support.members.membercase import PlayedCase, started
from twistedkv.errors import LeaseNotFoundError, NoLeaderError, RequestTimeoutError, StoppedError
from twistedkv.pb.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader
from twistedkv.server.lease.forward import MAX_ALL, MAX_FAST, RETRY_S, SLOW_S, LeaseForward, RequestLimit
from twistedkv.server.lease.primary import PrimaryLessor

ME, B, C = 0xA, 0xB, 0xC
NOT_FOUND = b"lease not found\n"


class ForwardTestCase(PlayedCase):
    """A member that follows leader B."""

    def setUp(self) -> None:
        self.play(started(ME), started(B), started(C))
        self.lead_by(B)
        self.forward = LeaseForward(self.member, PrimaryLessor(self.member))

    def tearDown(self) -> None:
        self.assertEqual(self.peers.asked, [])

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
            self.assertEqual(self.peers.take(), [])
            self.clock.advance(RETRY_S)
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_a_leader_that_cannot_be_reached(self) -> None:
        """An unreachable leader is retried until the timeout."""
        self.peers.missing.add(B)
        renewal = self.forward.renew(7)
        self.clock.pump([RETRY_S] * 130)
        self.assertNoResult(renewal)
        self.clock.pump([RETRY_S] * 20)
        self.failureResultOf(renewal, RequestTimeoutError)

    def test_a_leader_that_does_not_answer(self) -> None:
        """Without a response the error is etcd's "request timed out"."""
        renewal = self.forward.renew(7)
        asked = self.asked()
        self.clock.advance(7)
        self.failureResultOf(renewal, RequestTimeoutError)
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
        self.assertEqual(self.peers.take(), [])
        self.clock.advance(3)
        self.lead_by(C)
        self.renewed(self.asked(), 60)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_nobody_leads_for_long(self) -> None:
        """Without a leader until the timeout, the error is etcd's "no leader"."""
        self.lead_by(0)
        renewal = self.forward.renew(7)
        self.clock.advance(6.9)
        self.assertNoResult(renewal)
        self.clock.advance(0.1)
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
        self.clock.advance(RETRY_S)
        self.assertEqual(self.successResultOf(renewal), 60)

    def test_this_member_is_elected_and_loses_again(self) -> None:
        """If it loses leadership, the request goes to the next leader."""
        renewal = self.forward.renew(7)
        self.asked()
        self.peers.silent = True
        self.lead()
        self.lead_by(C)
        self.clock.advance(RETRY_S)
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
        self.station.stop()
        self.failureResultOf(renewal, StoppedError)
        self.failureResultOf(self.forward.renew(7), StoppedError)

    def test_cancelled(self) -> None:
        """Cancelling a request works at any point."""
        renewal = self.forward.renew(7)
        asked = self.asked()
        renewal.cancel()
        self.failureResultOf(renewal, CancelledError)
        self.assertTrue(asked.cancelled)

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

    def test_a_flood(self) -> None:
        """Many requests are queued, but a slow one does not block the others."""
        renewals = [self.forward.renew(each) for each in range(1, 101)]
        silent, *rest = self.peers.take()
        self.assertEqual(len(rest), MAX_FAST - 1)
        answered = 0
        while rest:
            for asked in rest:
                self.renewed(asked, 60, LeaseKeepAliveRequest.FromString(asked.body).ID)
                answered += 1
            rest = self.peers.take()
        self.assertEqual(answered, 99)
        self.assertEqual([self.successResultOf(each) for each in renewals[1:]], [60] * 99)
        self.renewed(silent, 60, 1)
        self.assertEqual(self.successResultOf(renewals[0]), 60)

    def test_a_flood_without_a_peer(self) -> None:
        """Many requests that fail immediately do not overflow the stack."""
        self.peers.missing.add(B)
        renewals = [self.forward.renew(7) for _ in range(100)]
        self.clock.advance(7)
        for renewal in renewals:
            self.failureResultOf(renewal, RequestTimeoutError)


class TimeToLiveTests(ForwardTestCase):
    """etcd v3_server.go, LeaseTimeToLive."""

    def test_the_leader_is_asked(self) -> None:
        """The request is etcd's message, and its empty header is not returned."""
        question = self.forward.time_to_live(7, keys=True)
        asked = self.asked()
        self.assertEqual((asked.method, asked.path), ("POST", "/leases/internal"))
        request = LeaseInternalRequest.FromString(asked.body).LeaseTimeToLiveRequest
        self.assertEqual((request.ID, request.keys), (7, True))
        told = LeaseTimeToLiveResponse(header=ResponseHeader(), ID=7, TTL=5, grantedTTL=60, keys=[b"k"])
        asked.answer(200, LeaseInternalResponse(LeaseTimeToLiveResponse=told).SerializeToString())
        found = self.successResultOf(question)
        self.assertEqual((found.ID, found.TTL, found.grantedTTL, list(found.keys)), (7, 5, 60, [b"k"]))

    def test_what_the_leader_does_not_know(self) -> None:
        """An unknown lease is an error; a response about another lease is retried."""
        question = self.forward.time_to_live(7, keys=False)
        other = LeaseInternalResponse(LeaseTimeToLiveResponse=LeaseTimeToLiveResponse(ID=8))
        self.asked().answer(200, other.SerializeToString())
        self.clock.advance(RETRY_S)
        self.asked().answer(404, NOT_FOUND)
        self.failureResultOf(question, LeaseNotFoundError)

    def test_this_member_leads(self) -> None:
        """A leader responds itself."""
        self.lead()
        self.applier.lessor.grant(7, 60)
        self.assertEqual(self.successResultOf(self.forward.time_to_live(7, keys=False)).TTL, 60)


class RequestLimitTests(SynchronousTestCase):
    """Limits for concurrent requests."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.limit = RequestLimit(self.clock)
        self.open: list[Deferred[int]] = []

    def ask(self, count: int) -> list[Deferred[int]]:
        return [Deferred.fromCoroutine(self.limit.ask(self.question)) for _ in range(count)]

    def question(self) -> Deferred[int]:
        self.open.append(Deferred())
        return self.open[-1]

    def test_slow_ones_make_room_for_others(self) -> None:
        """Slow requests let others start, up to a total limit."""
        answers = self.ask(200)
        self.assertEqual(len(self.open), MAX_FAST)
        self.clock.advance(SLOW_S)
        self.assertEqual(len(self.open), 2 * MAX_FAST)
        self.clock.pump([SLOW_S] * 100)
        self.assertEqual(len(self.open), MAX_ALL)
        for number in range(200):
            self.open[number].callback(number)  # in the order in which they were asked
        self.assertEqual([self.successResultOf(each) for each in answers], list(range(200)))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_one_that_fails_makes_room_too(self) -> None:
        """A failed request lets the next one start; a cancelled one in the queue does not count."""
        answers = self.ask(MAX_FAST + 2)
        answers[MAX_FAST].cancel()
        self.failureResultOf(answers[MAX_FAST], CancelledError)
        self.open[0].errback(ValueError("no"))
        self.failureResultOf(answers[0], ValueError)
        self.assertEqual(len(self.open), MAX_FAST + 1)
        self.open[MAX_FAST].callback(5)
        self.assertEqual(self.successResultOf(answers[MAX_FAST + 1]), 5)

    def test_answers_that_are_there_at_once(self) -> None:
        """Thousands of immediate responses do not overflow the stack."""
        self.ask(MAX_FAST)
        answers = [Deferred.fromCoroutine(self.limit.ask(lambda: succeed(1))) for _ in range(2000)]
        for each in list(self.open):
            each.callback(0)
        self.assertEqual(sum(map(self.successResultOf, answers)), 2000)
