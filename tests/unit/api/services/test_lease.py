"""The Lease service with a member in memory."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.errors import (
    LeaseExistsError,
    LeaseNotFoundError,
    LeaseTTLTooLargeError,
    NoLeaderError,
    NoSpaceError,
    RequestTimeoutError,
    UserEmptyError,
)
from twistedkv.pb.rpc_pb2 import (
    AuthEnableRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
)
from twistedkv.protocols.http import CompleteResponse
from twistedkv.server.tasks.background import peer_site

LEADER = 0xB
TICK_S = 0.1


class LeaseServiceTestCase(SynchronousTestCase):
    """A member, and short names for its methods."""

    def setUp(self) -> None:
        self.member = ServingMember(started(ME), started(LEADER))
        self.addCleanup(self.member.stop)

    def grant(self, lease_id: int, ttl_s: int = 60) -> LeaseGrantResponse:
        return self.member.answer("LeaseGrant", LeaseGrantRequest(ID=lease_id, TTL=ttl_s))

    def time_to_live(self, lease_id: int, keys: bool = False) -> LeaseTimeToLiveResponse:
        return self.member.answer("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease_id, keys=keys))

    def open(self) -> RecordedCall:
        return self.member.call("LeaseKeepAlive")

    def ask(self, call: RecordedCall, *lease_ids: int) -> None:
        for lease_id in lease_ids:
            assert call.on_message is not None
            call.on_message(LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        self.member.turn()

    def answers(self, call: RecordedCall) -> list[tuple[int, int]]:
        """Lease and TTL of each response, which must have this member's header."""
        responses = [LeaseKeepAliveResponse.FromString(each) for each in call.sent]
        self.assertLessEqual({each.header.member_id for each in responses}, {ME})
        return [(each.ID, each.TTL) for each in responses]


class LeaseServiceTests(LeaseServiceTestCase):
    """Unary methods. etcd semantics §7."""

    def test_a_lease_without_an_id_gets_one(self) -> None:
        """For id 0 the server chooses a positive id before proposing, so all members agree."""
        first, second = self.grant(0), self.grant(0)
        self.assertGreater(first.ID, 0)
        self.assertNotEqual(first.ID, second.ID)
        self.assertEqual((first.TTL, first.header.revision, first.header.member_id), (60, 1, 0xA))
        self.assertIn(first.ID, self.member.lessor)

    def test_bad_grants_get_etcds_answer(self) -> None:
        """A used id, a TTL above the maximum and a full database are refused; short TTLs are raised."""
        self.grant(7)
        for lease_id, ttl_s, expected in (
            (7, 60, LeaseExistsError),
            (8, 9_000_000_001, LeaseTTLTooLargeError),
        ):
            call = self.member.call("LeaseGrant", LeaseGrantRequest(ID=lease_id, TTL=ttl_s))
            self.assertIsInstance(call.error, expected)
        self.assertEqual([self.grant(each, ttl_s).TTL for each, ttl_s in ((9, 0), (10, -3))], [2, 2])
        self.member.member.requests.quota.limit_bytes = 1
        self.assertIsInstance(self.member.call("LeaseGrant", LeaseGrantRequest(TTL=60)).error, NoSpaceError)

    def test_revoking_twice_is_an_error(self) -> None:
        """A lease can be revoked once; the header has the revision that deleted its keys."""
        self.grant(7)
        self.member.call("Put", PutRequest(key=b"a", lease=7))
        revoked = self.member.call("LeaseRevoke", LeaseRevokeRequest(ID=7))
        self.assertEqual(LeaseRevokeResponse.FromString(revoked.sent[0]).header.revision, 3)
        self.assertIsInstance(self.member.call("LeaseRevoke", LeaseRevokeRequest(ID=7)).error, LeaseNotFoundError)
        self.assertIsInstance(self.member.call("LeaseRevoke", LeaseRevokeRequest()).error, LeaseNotFoundError)

    def test_time_to_live(self) -> None:
        """The remaining TTL is rounded down; keys are listed on request; an unknown lease has TTL -1."""
        self.grant(7, 10)
        self.member.call("Put", PutRequest(key=b"a", lease=7))
        self.member.clock.advance(0.5)
        answer = self.time_to_live(7)
        self.assertEqual((answer.ID, answer.TTL, answer.grantedTTL, list(answer.keys)), (7, 9, 10, []))
        self.assertEqual(list(self.time_to_live(7, keys=True).keys), [b"a"])
        gone = self.time_to_live(99)
        self.assertEqual((gone.ID, gone.TTL, gone.grantedTTL, gone.header.revision), (99, -1, 0, 2))

    def test_leases_are_listed_by_what_remains(self) -> None:
        """Leases are sorted by expiry."""
        for lease_id, ttl_s in ((1, 30), (2, 10), (3, 20)):
            self.grant(lease_id, ttl_s)
        answer = LeaseLeasesResponse.FromString(self.member.call("LeaseLeases").sent[0])
        self.assertEqual([each.ID for each in answer.leases], [2, 3, 1])

    def test_a_member_that_does_not_lead_asks_later(self) -> None:
        """Without a leader the request waits."""
        self.grant(7, 10)
        self.member.lose_leader()
        call = self.member.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7))
        self.assertFalse(call.done)
        self.member.lead()
        self.member.clock.advance(TICK_S)
        self.assertEqual(LeaseTimeToLiveResponse.FromString(call.sent[0]).TTL, 10)


class KeepAliveTests(LeaseServiceTestCase):
    """The keepalive stream."""

    def test_each_request_is_answered(self) -> None:
        """A renewal returns the full TTL; an unknown lease gives TTL 0, and the stream continues."""
        self.grant(7, 10)
        call = self.open()
        self.ask(call, 7, 99, 0, 7)
        self.assertEqual(self.answers(call), [(7, 10), (99, 0), (0, 0), (7, 10)])
        self.assertFalse(call.done)
        assert call.on_half_close is not None
        call.on_half_close()
        self.assertTrue(call.done)
        self.assertIsNone(call.error)

    def test_a_kept_lease_lives(self) -> None:
        """A key exists while its lease is renewed, and is deleted within a second of its expiry."""
        self.grant(7, 5)
        self.member.call("Put", PutRequest(key=b"service", lease=7))
        call = self.open()
        for _ in range(5):
            self.member.clock.pump([0.5] * 8)
            self.ask(call, 7)
        self.member.clock.pump([0.1] * 49)
        self.assertIn(b"service", self.member.store.index)
        self.member.clock.pump([0.1] * 7)
        self.assertNotIn(b"service", self.member.store.index)
        self.assertEqual(self.time_to_live(7).TTL, -1)

    def test_an_ended_lease_waits_for_its_revocation(self) -> None:
        """A late renewal gets TTL 0 once the lease is revoked. Later responses wait, and count that time."""
        self.grant(7, 5)
        self.grant(8, 60)
        disk = self.member.station.slow_disk()
        self.member.clock.advance(5)
        call = self.open()
        self.ask(call, 7, 8, 7)
        self.assertEqual(self.answers(call), [])
        assert call.on_half_close is not None
        call.on_half_close()
        self.assertFalse(call.done)
        self.member.clock.advance(0.5)
        disk.release()
        self.member.turn()
        self.assertEqual(self.answers(call), [(7, 0), (8, 59), (7, 0)])
        self.assertTrue(call.done)

    def test_a_client_that_leaves_is_not_answered(self) -> None:
        """If the client leaves during this wait, nothing is sent."""
        self.grant(7, 5)
        disk = self.member.station.slow_disk()
        self.member.clock.advance(5)
        call = self.open()
        self.ask(call, 7)
        call.done = True
        self.member.clock.advance(0.5)
        disk.release()
        self.member.turn()
        self.assertEqual(call.sent, [])

    def test_the_header_is_from_before_the_renewal(self) -> None:
        """After a wait, the header has the revision from before it."""
        self.grant(7, 5)
        self.member.call("Put", PutRequest(key=b"a", lease=7))
        disk = self.member.station.slow_disk()
        self.member.clock.advance(5)
        call = self.open()
        self.ask(call, 7)
        self.member.clock.advance(0.5)
        disk.release()
        self.member.turn()
        self.assertEqual(self.member.store.revision, 3)
        self.assertEqual(LeaseKeepAliveResponse.FromString(call.sent[0]).header.revision, 2)

    def test_a_change_of_leader_asks_again(self) -> None:
        """A renewal that waits for the quorum is sent to the next leader."""
        self.grant(7, 5)
        self.member.peers.silent = True
        self.member.clock.advance(4)
        call = self.open()
        self.ask(call, 7)
        self.member.lose_leader()
        self.assertEqual(self.answers(call), [])
        self.member.lead()
        self.member.clock.advance(TICK_S)
        self.assertEqual(self.answers(call), [(7, 5)])


class FollowerTests(LeaseServiceTestCase):
    """Clients of a follower. etcd semantics §7, §11."""

    def setUp(self) -> None:
        super().setUp()
        self.leader = ServingMember(started(LEADER))
        self.addCleanup(self.leader.stop)
        for each in (self.leader, self.member):
            for lease_id, ttl_s in ((7, 10), (8, 5)):
                each.answer("LeaseGrant", LeaseGrantRequest(ID=lease_id, TTL=ttl_s))
            each.answer("Put", PutRequest(key=b"k", lease=7))
        self.member.follow(LEADER)
        self.site = peer_site(self.leader.member, self.leader.reconfiguration)
        self.member.peers.sites[LEADER] = self.answer
        self.paths: list[str] = []

    def answer(self, method: str, path: str, body: bytes) -> Deferred[CompleteResponse]:
        """Pass a request to the leader's peer port."""
        self.paths.append(path)
        return self.site.answer(method, path, body)

    def test_renewals_are_the_leaders(self) -> None:
        """Responses are in order, with the leader's TTL and our own header; an unknown lease has TTL 0."""
        call = self.open()
        self.ask(call, 7, 99, 8, 7)
        self.assertEqual(self.answers(call), [(7, 10), (99, 0), (8, 5), (7, 10)])
        self.assertEqual([each.member.requests.leases.renewed for each in (self.leader, self.member)], [2, 0])
        assert call.on_half_close is not None
        call.on_half_close()
        self.assertEqual((call.done, call.error), (True, None))

    def test_a_leader_that_waits_holds_up_one_stream(self) -> None:
        """A slow renewal delays only the same stream."""
        disk = self.leader.station.slow_disk()
        self.leader.clock.advance(5)
        first = self.open()
        self.ask(first, 8, 7)
        assert first.on_half_close is not None
        first.on_half_close()
        call = self.open()
        self.ask(call, 7)
        self.assertEqual(self.answers(call), [(7, 10)])
        self.assertEqual((first.sent, first.done), ([], False))
        self.leader.clock.advance(0.5)
        disk.release()
        self.leader.turn()
        self.assertEqual(self.answers(first), [(8, 0), (7, 10)])
        self.assertTrue(first.done)

    def test_time_to_live_is_the_leaders(self) -> None:
        """The remaining TTL comes from the leader; an unknown lease has TTL -1."""
        self.leader.clock.advance(2)
        self.member.confirm()
        found = self.time_to_live(7, keys=True)
        self.assertEqual((found.TTL, found.grantedTTL, list(found.keys), found.header.member_id), (8, 10, [b"k"], 0xA))
        self.assertEqual(self.time_to_live(99).TTL, -1)
        self.assertEqual(self.paths, ["/leases/internal"] * 2)

    def test_keys_wait_for_the_leaders_permissions(self) -> None:
        """A member that is behind does not return keys after authentication was enabled on the leader."""
        call = self.member.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
        self.assertFalse(call.done)
        auth = self.member.applier.auth
        auth.apply(AuthUserAddRequest(name="root"))
        auth.apply(AuthUserGrantRoleRequest(user="root", role="root"))
        auth.apply(AuthEnableRequest())
        self.member.confirm()
        self.assertEqual((call.sent, type(call.error)), ([], UserEmptyError))

    def test_leases_are_our_own(self) -> None:
        """Listing leases needs no leader."""
        self.member.lose_leader()
        answer = LeaseLeasesResponse.FromString(self.member.call("LeaseLeases").sent[0])
        self.assertEqual([each.ID for each in answer.leases], [8, 7])
        self.assertEqual(self.paths, [])

    def test_nobody_leads(self) -> None:
        """Without a leader, requests fail with etcd's error after the timeout."""
        self.member.lose_leader()
        call = self.open()
        self.ask(call, 7)
        question = self.member.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7))
        self.member.clock.advance(7)
        self.assertIsInstance(call.error, NoLeaderError)
        self.assertIsInstance(question.error, NoLeaderError)

    def test_the_leader_does_not_answer(self) -> None:
        """Without a response they fail with a timeout error."""
        del self.member.peers.sites[LEADER]
        call = self.open()
        self.ask(call, 7, 8)
        self.member.clock.advance(7)
        self.assertIsInstance(call.error, RequestTimeoutError)
        self.assertEqual(len(self.member.peers.take()), 2)

    def test_a_client_that_leaves(self) -> None:
        """The requests of a cancelled call are not repeated."""
        del self.member.peers.sites[LEADER]
        self.member.clock.advance(1)  # until the leases are in the database
        timers = len(self.member.clock.getDelayedCalls())
        call = self.open()
        self.ask(call, 7, 8)
        question = self.member.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7))
        for each in (call, question):
            each.leave()
        for asked in self.member.peers.take():
            asked.answer(500)
        self.assertEqual((call.sent, call.error, question.sent, question.error), ([], None, [], None))
        self.member.clock.advance(0.5)
        self.assertEqual((self.member.peers.take(), len(self.member.clock.getDelayedCalls())), ([], timers))
