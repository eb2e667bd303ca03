"""Replacing and removing members, and when that is refused."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from copy import copy
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.membership.changes import MembershipError, find_member, removal_danger
from twistedkv.admin.membership.replacement import (
    ReplacementPlan,
    ReplacementResult,
    is_connected,
    replace_member,
    replacement_danger,
    with_defaults,
)
from twistedkv.admin.probe import ScrapedMetrics
from twistedkv.admin.servers import ClusterStatus
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import MEMBER_WAITS, Code, MemberNotFoundError, NotForLearnerError, RPCError
from twistedkv.pb.rpc_pb2 import (
    Member,
    MemberAddResponse,
    MemberListResponse,
    ResponseHeader,
    StatusResponse,
)


def _cluster(size: int, silent: Iterable[int] = (), learners: Iterable[int] = (), leader: int = 0) -> ClusterStatus:
    """Members 1 to ``size`` with the names m1, m2 …, of which some do not answer."""
    members = [
        Member(ID=each, name=f"m{each}", peerURLs=[f"http://m{each}:1"], isLearner=each in learners)
        for each in range(1, size + 1)
    ]
    endpoint = Endpoint.parse("127.0.0.1")
    answers = {each.ID: (endpoint, StatusResponse(leader=leader)) for each in members if each.ID not in silent}
    return ClusterStatus(members, answers, {})


class DangerTests(SynchronousTestCase):
    def refusal(self, cluster: ClusterStatus, old: str = "m1") -> str:
        return replacement_danger(cluster, ReplacementPlan.of(cluster, old, "new", ["http://new:1"])) or ""

    def test_all_answer(self) -> None:
        """If all members respond, any of them may be replaced, whatever the size of the cluster."""
        for size in range(1, 8):
            self.assertEqual(self.refusal(_cluster(size)), "", size)

    def test_member_that_is_down(self) -> None:
        """A member that is down may be replaced as long as the others have a quorum."""
        self.assertEqual(self.refusal(_cluster(3, silent=[1])), "")
        self.assertIn("2 of 2 members must respond, but these do not: m1 (1)", self.refusal(_cluster(2, silent=[1])))
        self.assertIn("but these do not: m2 (2), m3 (3)", self.refusal(_cluster(3, silent=[2, 3])))

    def test_another_member_is_down(self) -> None:
        """No member is replaced while another one is down."""
        self.assertIn("m2 (2) does not respond, so", self.refusal(_cluster(3, silent=[2])))
        self.assertIn("m2 (2) does not respond, so", self.refusal(_cluster(5, silent=[1, 2])))

    def test_learner(self) -> None:
        """A learner is not replaced, because it has no vote that the new member could get."""
        self.assertIn("m1 (1) is a learner", self.refusal(_cluster(4, learners=[1])))
        self.assertEqual(self.refusal(_cluster(4, silent=[4], learners=[4])), "", "its silence does not matter either")

    def test_another_learner(self) -> None:
        """A member that is down is not removed if the cluster would then refuse the new one."""
        self.assertIn(
            "m4 (4) is a learner, and only one is allowed", self.refusal(_cluster(4, silent=[1], learners=[4]))
        )


class RemovalDangerTests(SynchronousTestCase):
    def test_others_have_a_quorum(self) -> None:
        """The old member loses its vote only if most of the others answer."""
        cluster = _cluster(4, silent=[1])
        self.assertIsNone(removal_danger(cluster, cluster.members[0]))
        cluster = _cluster(4, silent=[2, 4])
        self.assertIn("do not respond: m2 (2), m4 (4)", str(removal_danger(cluster, cluster.members[0])))


class FakeChannel(AbstractAsyncContextManager["FakeChannel"]):
    """A channel to the member m1, which lets m2 join. At first, m2 serves no clients."""

    def __init__(self) -> None:
        self.reactor = Clock()
        self.endpoints = [Endpoint.parse("m1:1")]
        self.members = [Member(ID=1, name="m1", peerURLs=["http://m1:2"], clientURLs=["http://m1:1"])]
        self.status = StatusResponse(leader=1)
        self.unreachable: set[int] = set()
        self.removed_id_until_s = 0  # Until then, a new member would get the ID of a removed one.

    def only(self, endpoint: Endpoint, wait_for_ready: bool = True) -> FakeChannel:
        server = copy(self)
        server.endpoints = [endpoint]
        return server

    async def __aexit__(self, *exception: object) -> None:
        """Nothing is open."""

    async def unary(self, method: Any, request: Any) -> Any:
        members = self.members
        if method is methods.STATUS:
            asked = next(each for each in members if self.endpoints[0].text in "".join(each.clientURLs))
            if asked.isLearner:
                raise NotForLearnerError  # it does not know the client's token, and cannot issue another
            if asked.ID in self.unreachable:
                raise RPCError(Code.UNAVAILABLE, "connection refused")
            header = ResponseHeader(member_id=asked.ID)
            return StatusResponse(header=header, leader=self.status.leader, errors=self.status.errors)
        if method is methods.MEMBER_ADD:
            if self.reactor.seconds() < self.removed_id_until_s:
                raise MemberNotFoundError
            members.append(Member(ID=2, peerURLs=request.peerURLs, isLearner=True))
            return MemberAddResponse(member=members[1], members=members)
        if method is methods.MEMBER_PROMOTE:
            members[1].isLearner = False
        elif method is methods.MOVE_LEADER:
            self.status.leader = request.targetID
        elif method is methods.MEMBER_REMOVE:
            del members[0]
        return MemberListResponse(members=members)


class ReplaceTests(SynchronousTestCase):
    """m2 replaces m1."""

    def setUp(self) -> None:
        self.channel = FakeChannel()
        self.members = self.channel.members
        self.reports: list[str] = []
        self.added: list[MemberAddResponse] = []

    def replace(self, timeout_s: float = 60) -> Deferred[ReplacementResult]:
        return Deferred.fromCoroutine(
            replace_member(
                cast(Channel, self.channel),
                "m1",
                "m2",
                ["http://m2:2"],
                timeout_s=timeout_s,
                report=self.reports.append,
                on_added=self.added.append,
            )
        )

    def test_new_member_is_still_starting(self) -> None:
        """The new member is not promoted before it has started, nor the old one removed before the new one responds."""
        channel, replacing = self.channel, self.replace()
        channel.reactor.pump([1.0] * 5)
        self.assertNoResult(replacing)
        self.assertEqual([each.member.ID for each in self.added], [2])
        self.assertEqual([each.isLearner for each in self.members], [False, True])
        self.members[1].MergeFrom(Member(name="m2", clientURLs=["http://m2:1"]))
        channel.unreachable.add(2)
        channel.reactor.pump([1.0] * 5)
        self.assertEqual([each.isLearner for each in self.members], [False, False])
        channel.unreachable.clear()
        channel.reactor.advance(1)
        self.assertEqual(self.successResultOf(replacing).removed.ID, 1)
        self.assertEqual([each.ID for each in self.members], [2])

    def test_adds_again_if_the_new_id_was_that_of_a_removed_member(self) -> None:
        self.channel.removed_id_until_s = 1
        replacing = self.replace()
        self.assertEqual(self.added, [])
        self.channel.reactor.pump([1.0] * 2)
        self.assertNoResult(replacing)
        self.assertEqual([each.member.ID for each in self.added], [2])

    def test_new_member_waits_for_v2_keys(self) -> None:
        """The user is told once what to do, and again if the time runs out."""
        self.channel.status.errors.append(f"{MEMBER_WAITS}: 2 runs etcd 3.7")
        replacing = self.replace(timeout_s=5)
        self.channel.reactor.pump([1.0] * 5)
        (report,) = self.reports
        self.assertIn("m2 is running, but gets no data until the v2 keys are deleted", report)
        error = self.failureResultOf(replacing, MembershipError).value
        self.assertIn(
            "m2 is still a learner: it gets no data until the v2 keys are deleted (`tkv v2 export`", str(error)
        )

    def test_authentication_is_enabled(self) -> None:
        """A learner that refuses to return its status is promoted anyway."""
        urls = {"peerURLs": ["http://m2:2"], "clientURLs": ["http://m2:1"]}
        self.members.append(Member(ID=2, name="m2", isLearner=True, **urls))
        self.successResultOf(self.replace())
        self.assertEqual([(each.ID, each.isLearner) for each in self.members], [(2, False)])


class ConnectedTests(SynchronousTestCase):
    def test_metrics_of_another_member(self) -> None:
        """The leader's metrics show whether a member that does not respond here is really down."""
        peers = ScrapedMetrics('etcd_network_active_peers{Remote="2"} 1\netcd_network_active_peers{Remote="a"} 0')
        found = [is_connected(peers, Member(ID=each)) for each in (2, 10, 3)]
        self.assertEqual(found, [True, False, False])


class PlanTests(SynchronousTestCase):
    def plan(self, cluster: ClusterStatus, old: str, new: str, url: str) -> tuple[int | None, int | None]:
        """The IDs of the member to remove, and of the one that takes its place."""
        plan = ReplacementPlan.of(cluster, old, new, [f"http://{url}:1"])
        return plan.old and plan.old.ID, plan.new and plan.new.ID

    def refusal(self, cluster: ClusterStatus, old: str, new: str, url: str) -> str:
        return str(self.assertRaises(MembershipError, self.plan, cluster, old, new, url))

    def test_new_member(self) -> None:
        """The new member is added, unless an earlier attempt has done so."""
        self.assertEqual(self.plan(_cluster(3), "m1", "m4", "m4"), (1, None))
        self.assertEqual(self.plan(_cluster(4, learners=[4]), "m1", "m4", "m4"), (1, 4))
        self.assertEqual(self.plan(_cluster(4), "m1", "m4", "m4"), (1, 4))
        self.assertIn(
            "m4 (4) already has this peer URL and a vote", self.refusal(_cluster(4, silent=[4]), "m1", "m4", "m4")
        )
        self.assertIn("m2 (2) already has this peer URL", self.refusal(_cluster(3), "m1", "m4", "m2"))

    def test_same_name_and_url(self) -> None:
        """A member may be replaced by one with the same name and URL if it is down, but not while it is running."""
        self.assertEqual(self.plan(_cluster(3, silent=[3]), "m3", "m3", "m3"), (3, None))
        self.assertIn("m3 (3) is running at this peer URL", self.refusal(_cluster(3), "m3", "m3", "m3"))
        self.assertIn("m3 (3) is running at this peer URL", self.refusal(_cluster(3), "3", "m4", "m3"))

    def test_interrupted_with_the_same_name(self) -> None:
        """An interrupted replacement can be continued at each step by the same command."""
        self.assertEqual(self.plan(_cluster(2), "m3", "m3", "m3"), (None, None))
        added = _cluster(3, silent=[3], learners=[3])
        added.members[2].name = ""
        self.assertEqual(self.plan(added, "m3", "m3", "m3"), (None, 3))
        self.assertEqual(self.plan(_cluster(3, learners=[3]), "m3", "m3", "m3"), (None, 3))

    def test_name_is_taken(self) -> None:
        """The new member would not start beside a running one of its name."""
        self.refusal(_cluster(3), "m3", "m3", "m4")
        self.refusal(_cluster(3, silent=[3]), "m3", "m2", "m4")

    def test_learner_that_is_down(self) -> None:
        """A learner that is down is not replaced by one with the same name, because it may have lost its data."""
        cluster = _cluster(3, silent=[3], learners=[3])
        plan = ReplacementPlan.of(cluster, "m3", "m3", ["http://m3:1"])
        self.assertIn("m3 (3) is a learner; remove it", replacement_danger(cluster, plan) or "")

    def test_unknown_member(self) -> None:
        """An unknown name may be a typing error. The message has the command to continue if it is not."""
        text = self.refusal(_cluster(2), "m9", "m3", "m3")
        self.assertIn("no member has the ID or name m9; the members are m1 (1), m2 (2)", text)
        self.assertIn("`tkv member add m3 --peer-urls=http://m3:1`", text)

    def test_one_name_continues(self) -> None:
        """A name and peer URLs continue a replacement that has added its learner. An ID does not become a name."""
        members, urls = _cluster(2).members, ["http://m3:1"]
        self.assertRaises(MembershipError, with_defaults, members, "typo", "", urls)
        members = [*members, Member(ID=3, peerURLs=urls, isLearner=True)]
        self.assertEqual(with_defaults(members, "m3", "", urls), ("m3", "m3", urls))
        self.assertRaises(MembershipError, with_defaults, members, "m3", "", [])
        self.assertRaises(MembershipError, with_defaults, members, "8e9e05c52164694d", "", urls)

    def test_name_of_two_members(self) -> None:
        """If two members have the name, the one without the new peer URL is replaced, or the user must give an ID."""
        cluster = _cluster(4, learners=[4])
        cluster.members[3].name = "m1"
        self.assertEqual(self.plan(cluster, "m1", "m1", "m4"), (1, 4))
        self.assertIn("several members have the name m1", self.refusal(cluster, "m1", "m1", "m5"))


class ClusterStatusTests(SynchronousTestCase):
    def test_find(self) -> None:
        """A member is found by its ID, or by its name if no other member has that."""
        members = _cluster(3).members
        self.assertEqual((find_member(members, "2"), find_member(members, "m3")), (members[1], members[2]))
        members[0].name = "m2"
        error = self.assertRaises(MembershipError, find_member, members, "m2")
        self.assertEqual(str(error), "several members have the name m2; specify an ID: m2 (1), m2 (2)")

    def test_leader(self) -> None:
        """A leader that does not respond does not count."""
        self.assertEqual(_cluster(3, leader=2).leader, 2)
        self.assertEqual(_cluster(3, leader=2, silent=[2]).leader, 0)
        cut_off = _cluster(3, leader=2)
        cut_off.answers[1][1].leader = 0
        self.assertEqual(cut_off.leader, 2)
        self.assertEqual(_cluster(1, silent=[1]).leader, 0)
