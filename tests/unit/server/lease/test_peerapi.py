"""The leader's responses to lease requests from other members."""

from twisted.internet.defer import Deferred

from tests.support.members.membercase import PlayedCase, started
from tests.unit.server.lease.stalling import stall_applying
from twistedkv.errors import NoLeaderError
from twistedkv.pb.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest
from twistedkv.protocols.http import CompleteResponse
from twistedkv.server.lease.peerapi import APPLY_TIMEOUT_S, ENDED_TIMEOUT_S, LeaseSite
from twistedkv.server.peersite import PeerRequest

BEHIND = (408, b"waiting for node to catch up its applied index has timed out\n")
NOT_FOUND = (404, b"lease not found\n")
NO_MESSAGE = (400, b"error unmarshalling request\n")
NOT_PRIMARY = (400, b"not a primary lessor\n")


class LeaseSiteTests(PlayedCase):
    """Status codes and texts are those of a real etcd."""

    def setUp(self) -> None:
        self.play(started(0xA), started(0xB))
        self.applier.lessor.grant(7, 5)
        self.applier.lessor.attach(7, b"k")
        self.site = LeaseSite(self.member.leases.primary, self.member.leases.keys, self.clock, self.member.host.slicer)

    def renew(self, lease_id: int = 7) -> Deferred[CompleteResponse]:
        return self.post(LeaseKeepAliveRequest(ID=lease_id).SerializeToString())

    def post(self, body: bytes) -> Deferred[CompleteResponse]:
        return self.site.renew(PeerRequest("/leases", body))

    def time_to_live(self, lease_id: int = 7, keys: bool = False) -> Deferred[CompleteResponse]:
        request = LeaseInternalRequest(LeaseTimeToLiveRequest=LeaseTimeToLiveRequest(ID=lease_id, keys=keys))
        return self.site.time_to_live(PeerRequest("/leases", request.SerializeToString()))

    def of(self, answered: Deferred[CompleteResponse]) -> tuple[int, bytes]:
        """Status and body."""
        answer = self.successResultOf(answered)
        return answer.status, answer.body

    def expire(self, lease_id: int) -> None:
        """Let a lease expire, and confirm the leader. The others do not accept the revocation yet."""
        self.peers.silent = True
        self.clock.rightNow += self.member.requests.leases.remaining_s(lease_id)
        self.member.requests.leases.confirm(self.clock.seconds())

    def test_renewing(self) -> None:
        """The response has the TTL and no header."""
        answer = self.successResultOf(self.renew())
        self.assertEqual((answer.status, answer.fields.pairs), (200, ((b"Content-Type", b"application/protobuf"),)))
        self.assertEqual(answer.body, LeaseKeepAliveResponse(ID=7, TTL=5).SerializeToString())
        self.assertEqual(self.of(self.renew(8)), NOT_FOUND)

    def test_time_to_live(self) -> None:
        """The response has the remaining TTL and an empty header, which etcd requires."""
        status, body = self.of(self.time_to_live(keys=True))
        found = LeaseInternalResponse.FromString(body).LeaseTimeToLiveResponse
        self.assertEqual((status, found.ID, found.TTL, found.grantedTTL, list(found.keys)), (200, 7, 5, 5, [b"k"]))
        self.assertTrue(found.HasField("header"))
        self.assertEqual(found.header.ByteSize(), 0)
        self.assertEqual(self.of(self.time_to_live(8)), NOT_FOUND)

    def test_malformed_requests(self) -> None:
        """Malformed and empty requests are refused."""
        for body in (b"xyz", b"\xff" * 20):
            self.assertEqual(self.of(self.post(body)), NO_MESSAGE)
            self.assertEqual(self.of(self.site.time_to_live(PeerRequest("/leases", body))), NO_MESSAGE)
        self.assertEqual(self.of(self.site.time_to_live(PeerRequest("/leases", b""))), NO_MESSAGE)
        self.assertEqual(self.of(self.post(b"")), NOT_FOUND)  # lease 0

    def test_a_member_that_does_not_lead(self) -> None:
        """A follower refuses both requests."""
        self.lead_by(0xB)
        self.assertEqual(self.of(self.renew()), NOT_PRIMARY)
        self.assertEqual(self.of(self.time_to_live()), NOT_PRIMARY)

    def test_a_leader_that_is_behind_renews_known_leases(self) -> None:
        """A leader that is behind renews the leases that it knows.

        Otherwise it waits up to a second to apply entries, as in etcd.
        """
        database = stall_applying(self)
        self.station.put(b"k")
        self.turn()
        for _ in range(3):  # each needs a new confirmation by the quorum
            self.assertEqual(self.of(self.renew())[0], 200)
            self.clock.pump([0.1] * 11)
        asked = [self.renew(999), self.time_to_live()]
        self.clock.advance(APPLY_TIMEOUT_S - 0.1)
        for each in asked:
            self.assertNoResult(each)
        self.clock.advance(0.1)
        self.assertEqual([self.of(each) for each in asked], [BEHIND] * 2)
        late = self.time_to_live()
        database.release()
        self.assertEqual(self.of(late)[0], 200)

    def test_a_leader_that_is_alone(self) -> None:
        """Without a quorum nothing is renewed."""
        self.peers.silent = True
        renewal = self.renew()
        self.assertNoResult(renewal)
        self.member.requests.reads.fail_all(NoLeaderError())
        self.assertEqual(self.of(renewal), (400, b"etcdserver: no leader\n"))
        renewal = self.renew()
        self.clock.advance(APPLY_TIMEOUT_S)
        self.assertEqual(self.of(renewal), BEHIND)
        self.assertEqual(self.member.requests.leases.renewed, 0)

    def test_a_lease_that_has_ended(self) -> None:
        """An expired lease is "not found" once it is revoked; if that takes too long, the caller must retry."""
        self.expire(7)
        renewal = self.renew()
        self.clock.advance(0.5)
        self.assertNoResult(renewal)
        self.respond()
        self.assertEqual(self.of(renewal), NOT_FOUND)
        self.applier.lessor.grant(8, 5)
        self.expire(8)
        renewal = self.renew(8)
        self.clock.advance(ENDED_TIMEOUT_S)
        self.assertEqual(self.of(renewal), BEHIND)

    def test_the_lead_is_lost_meanwhile(self) -> None:
        """If leadership is lost, the caller must ask the new leader."""
        self.expire(7)
        renewal = self.renew()
        self.lead_by(0xB)
        self.assertEqual(self.of(renewal), NOT_PRIMARY)
