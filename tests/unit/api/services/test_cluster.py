"""The Cluster service."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import learner, started
from tests.support.members.services import ServingMember
from tests.support.members.station import CLUSTER
from twistedkv.errors import InvalidMemberURLsError, MemberNotFoundError, UnhealthyError
from twistedkv.pb import rpc_pb2
from twistedkv.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberUpdateRequest,
)

ME, OTHER, LEARNER = 1, 2, 9
NEW = "http://new:2380"


class ClusterServiceTests(SynchronousTestCase):
    """One voter and one learner."""

    def setUp(self) -> None:
        self.start()

    def start(self, *others: int) -> None:
        """Start the member, with further voters."""
        self.member = ServingMember(started(ME), *map(started, others), learner(LEARNER))
        self.addCleanup(self.member.stop)
        self.call = self.member.call

    def answer(self, name: str, request: Any) -> Any:
        """The response to a call; its header has no revision."""
        response = self.member.answer(name, request)
        self.assertEqual(response.header, rpc_pb2.ResponseHeader(cluster_id=CLUSTER, member_id=ME, raft_term=2))
        return response

    def ids(self, response: Any) -> list[int]:
        return [each.ID for each in response.members]

    def test_listing(self) -> None:
        """All members with all their fields, by ascending id."""
        listed = self.answer("MemberList", MemberListRequest()).members
        mine = rpc_pb2.Member(ID=ME, name="m1", peerURLs=["http://m1:2380"], clientURLs=["http://m1:2379"])
        theirs = rpc_pb2.Member(ID=LEARNER, name="m9", peerURLs=["http://m9:2380"], isLearner=True)
        self.assertEqual(list(listed), [mine, theirs])

    def test_listing_without_a_quorum(self) -> None:
        """Only a linearizable list needs a quorum."""
        self.start(OTHER)
        self.member.peers.silent = True
        linearizable = self.call("MemberList", MemberListRequest(linearizable=True))
        self.assertFalse(linearizable.done)
        self.answer("MemberList", MemberListRequest())
        self.member.confirm()
        self.assertEqual(len(linearizable.sent), 1)

    def test_adding(self) -> None:
        """The response has the new member and all members."""
        added = self.answer("MemberAdd", MemberAddRequest(peerURLs=[NEW]))
        self.assertEqual(added.member, rpc_pb2.Member(ID=added.member.ID, peerURLs=[NEW]))
        self.assertEqual(self.ids(added), sorted([ME, LEARNER, added.member.ID]))
        self.answer("MemberRemove", MemberRemoveRequest(ID=LEARNER))
        self.answer("MemberRemove", MemberRemoveRequest(ID=added.member.ID))
        request = MemberAddRequest(peerURLs=["http://other:2380"], isLearner=True)
        self.assertTrue(self.answer("MemberAdd", request).member.isLearner)

    def test_removing_updating_promoting(self) -> None:
        """Each response has all members after the change."""
        request = MemberUpdateRequest(ID=LEARNER, peerURLs=[NEW])
        updated = self.answer("MemberUpdate", request)
        self.assertEqual(list(updated.members[1].peerURLs), [NEW])
        promoted = self.answer("MemberPromote", MemberPromoteRequest(ID=LEARNER))
        self.assertFalse(promoted.members[1].isLearner)
        removed = self.answer("MemberRemove", MemberRemoveRequest(ID=LEARNER))
        self.assertEqual(self.ids(removed), [ME])

    def test_refusals(self) -> None:
        """Errors before proposing and from applying."""
        self.assertIsInstance(self.call("MemberAdd", MemberAddRequest()).error, InvalidMemberURLsError)
        self.assertIsInstance(self.call("MemberUpdate", MemberUpdateRequest(ID=ME)).error, InvalidMemberURLsError)
        self.assertIsInstance(self.call("MemberRemove", MemberRemoveRequest(ID=5)).error, MemberNotFoundError)
        self.assertIsInstance(self.call("MemberPromote", MemberPromoteRequest(ID=5)).error, MemberNotFoundError)
        self.start(OTHER)
        self.member.peers.active.clear()
        self.assertIsInstance(self.call("MemberAdd", MemberAddRequest(peerURLs=[NEW])).error, UnhealthyError)

    def test_a_client_that_leaves(self) -> None:
        """A cancelled call leaves nothing waiting, but a change that was accepted is still made."""
        self.start(OTHER)
        self.member.lose_leader()
        timers, listeners = len(self.member.clock.getDelayedCalls()), len(self.member.member.leader_changes)
        promoting = self.call("MemberPromote", MemberPromoteRequest(ID=LEARNER))
        removing = self.call("MemberRemove", MemberRemoveRequest(ID=LEARNER))
        for call in (promoting, removing):
            self.assertFalse(call.done)
            call.leave()
        self.assertEqual(len(self.member.clock.getDelayedCalls()), timers)
        self.assertEqual(len(self.member.member.leader_changes), listeners)
        self.member.lead()
        self.assertNotIn(LEARNER, self.member.applier.membership.members)

    def test_the_leader_that_is_asked(self) -> None:
        """A follower returns the leader's response."""
        self.start(OTHER)
        self.member.follow(OTHER)
        call = self.call("MemberPromote", MemberPromoteRequest(ID=LEARNER))
        self.member.peers.take()[0].answer(200, b'[{"id":9,"peerURLs":["http://m9:2380"],"name":"m9"}]')
        self.assertEqual(self.ids(MemberPromoteResponse.FromString(call.sent[0])), [LEARNER])
