"""The leader's answers to batches of lease queries."""

from tests.support.members.membercase import PlayedCase, started
from tests.unit.server.lease.stalling import stall_applying
from twistedkv.pb.lease_pb2 import LeaseAnswer, LeaseAnswers, LeaseQueries, LeaseQuery
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.lease.responder import MAX_WAIT_S

ME, B = 0xA, 0xB
RETRY, FOUND, NOT_FOUND = LeaseAnswer.RETRY, LeaseAnswer.FOUND, LeaseAnswer.NOT_FOUND


class LeaseResponderTests(PlayedCase):
    def setUp(self):
        self.play(started(ME), started(B))
        for lease_id, ttl_s in ((7, 5), (8, 60)):
            self.applier.lessor.grant(lease_id, ttl_s)

    def ask(self, renew=(), describe=()):
        """Send a batch. The request ID of a renewal is the lease's ID, and that of a TTL query is 100 more."""
        queries = [LeaseQuery(request_id=each, ID=each, renew=True) for each in renew]
        queries += [LeaseQuery(request_id=100 + each, ID=each) for each in describe]
        self.receive(LeaseQueries(queries=queries).SerializeToString())

    def receive(self, context):
        self.peers.receiver.received(Message(MessageType.LEASE_QUERIES, ME, B, context=context))

    def batches(self):
        """The answers in each message since the last call."""
        self.turn()
        sent = [each for each in self.peers.sent if each.type is MessageType.LEASE_ANSWERS]
        self.peers.sent.clear()
        self.assertLessEqual({(each.sender, each.to) for each in sent}, {(ME, B)})
        return [list(LeaseAnswers.FromString(each.context).answers) for each in sent]

    def results(self):
        return [[(each.request_id, each.status, each.TTL) for each in batch] for batch in self.batches()]

    def test_renewals_are_answered_together(self):
        self.clock.advance(2)
        self.ask(renew=(7, 9, 8))
        self.assertEqual(self.results(), [[(7, FOUND, 5), (8, FOUND, 60)], [(9, NOT_FOUND, 0)]])
        self.assertEqual(self.member.requests.leases.remaining_s(7), 5)

    def test_a_ttl_query_renews_nothing_and_gets_the_applied_index(self):
        self.clock.advance(2.5)
        self.ask(describe=(7, 9))
        found = LeaseAnswer(request_id=107, status=FOUND, TTL=2, grantedTTL=5, applied_index=self.node.commit)
        self.assertEqual(self.batches(), [[found], [LeaseAnswer(request_id=109, status=NOT_FOUND)]])
        self.assertEqual(self.member.requests.leases.renewed, 0)

    def test_an_expired_lease_delays_no_other(self):
        """Its answer follows when it is revoked."""
        self.clock.rightNow += 5
        self.member.requests.leases.confirm(self.clock.seconds())
        self.peers.silent = True
        self.ask(renew=(7, 8))
        self.assertEqual(self.results(), [[(8, FOUND, 60)]])
        self.respond()
        self.assertEqual(self.results(), [[(7, NOT_FOUND, 0)]])

    def test_a_leader_that_is_behind_renews_known_leases(self):
        """The other queries need the entries that it has not applied, and must be repeated after a while."""
        database = stall_applying(self)
        self.station.put(b"k")
        self.turn()
        self.ask(renew=(9, 8), describe=(8,))
        self.assertEqual(self.results(), [[(8, FOUND, 60)]])
        self.clock.advance(MAX_WAIT_S)
        self.assertCountEqual(self.results(), [[(9, RETRY, 0)], [(108, RETRY, 0)]])
        database.release()
        self.assertEqual(self.results(), [])

    def test_nothing_is_renewed_without_a_quorum(self):
        self.peers.silent = True
        self.ask(renew=(7, 8))
        self.assertEqual(self.results(), [])
        self.clock.advance(MAX_WAIT_S)
        self.assertEqual(self.results(), [[(7, RETRY, 0), (8, RETRY, 0)]])
        self.respond()
        self.assertEqual((self.results(), self.member.requests.leases.renewed), ([], 0))

    def test_a_lease_is_only_unknown_after_a_new_confirmation(self):
        """A new leader may have granted it since the last one."""
        self.member.requests.leases.confirm(self.clock.seconds())
        self.peers.silent = True
        self.ask(renew=(7, 9), describe=(9,))
        self.assertEqual(self.results(), [[(7, FOUND, 5)]])
        self.lead_by(B)
        self.respond()
        self.assertEqual(self.results(), [[(9, RETRY, 0)], [(109, RETRY, 0)]])

    def test_a_lease_has_only_expired_after_a_new_confirmation(self):
        """A new leader may have renewed it since the last one."""
        self.clock.rightNow += 6.5
        self.member.requests.leases.confirm(self.clock.seconds())
        self.peers.silent = True
        self.ask(describe=(7, 8))
        self.assertEqual(self.results(), [[(108, FOUND, 53)]])
        self.lead_by(B)
        self.respond()
        self.assertEqual(self.results(), [[(107, RETRY, 0)]])

    def test_a_follower_refuses_all_queries(self):
        """It does not say that a lease does not exist, because the client would give up its lock."""
        self.lead_by(B)
        self.ask(renew=(7, 9), describe=(9,))
        self.assertEqual(self.results(), [[(7, RETRY, 0), (9, RETRY, 0)], [(109, RETRY, 0)]])

    def test_malformed_and_empty_batches_are_ignored(self):
        for context in (b"\xff", b""):
            self.receive(context)
        self.assertEqual((self.results(), self.member.stopped), ([], False))
