"""The cluster version and the feature level."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.askedpeers import Asked
from tests.support.members.membercase import PlayedCase, started
from twistedkv.pb.membership_pb2 import DowngradeInfoSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.server.tasks.background import BackgroundTasks
from twistedkv.server.tasks.clusterversion import INTERVAL_S, VersionResponse, decide, is_over
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import AUTOMATIC_LEVEL, OWN_LEVEL
from twistedkv.state.cluster.members import MemberInfo

ME, B, C = 0xA, 0xB, 0xC
OLD, OURS, NEW = (
    VersionResponse("3.4.18", "3.4.0"),
    VersionResponse("3.5.1", "3.5.0"),
    VersionResponse("3.8.0", "3.5.0"),
)
LATEST = VersionResponse("3.7.4", "3.7.0")


class DecideTests(SynchronousTestCase):
    """The rules. etcd cluster_util.go, decideClusterVersion; membership/downgrade.go."""

    def decided(self, current: str, *told: VersionResponse | None, downgrade: Downgrade = Downgrade()) -> str:  # noqa: B008
        return decide(current, dict(enumerate(told)), downgrade)

    def test_the_first_version_is_the_lowest(self) -> None:
        """The first cluster version is the lowest of all members, or the lowest possible if one does not answer."""
        self.assertEqual(self.decided("", OURS), "3.5.0")
        self.assertEqual(self.decided("", OURS, NEW, OLD), "3.4.0")
        self.assertEqual(self.decided("", OURS, None), "3.0.0")
        self.assertEqual(self.decided("", OURS, VersionResponse("x", "")), "3.0.0")
        self.assertEqual(self.decided(""), "3.0.0")

    def test_it_rises_with_the_last_member(self) -> None:
        """The cluster version rises when all members are known to have the new version.

        It does not rise to another major version.
        """
        for current in ("3.0.0", "3.4.0"):
            self.assertEqual(self.decided(current, OURS, OURS, NEW), "3.5.0")
        self.assertEqual(self.decided("3.4.0", OURS, None), "")
        self.assertEqual(self.decided("3.4.0", OURS, OLD), "")
        self.assertEqual(self.decided("3.5.0", OURS, OURS), "")
        self.assertEqual(self.decided("2.3.0", OURS), "")
        self.assertEqual(self.decided("3.9.0", VersionResponse("3.10.0", "")), "3.10.0")

    def test_it_falls_only_during_a_downgrade(self) -> None:
        """The cluster version falls to a downgrade's target while all members run a newer version, and no further."""
        going_on = Downgrade("3.6.0", True)
        self.assertEqual(self.decided("3.7.0", LATEST, LATEST), "")
        self.assertEqual(self.decided("3.7.0", LATEST, LATEST, downgrade=going_on), "3.6.0")
        self.assertEqual(self.decided("3.7.0", LATEST, None, downgrade=going_on), "")
        self.assertEqual(self.decided("3.7.0", LATEST, OURS, downgrade=going_on), "")
        self.assertEqual(self.decided("3.6.0", LATEST, LATEST, downgrade=going_on), "")
        self.assertEqual(self.decided("3.8.0", LATEST, LATEST, downgrade=going_on), "")
        self.assertEqual(self.decided("3.5.0", OURS, OURS, downgrade=Downgrade("3.4.0", True)), "")

    def test_a_cluster_without_etcd_stays_at_3_5(self) -> None:
        """Without members of etcd, the cluster version does not rise above 3.5, so that any member can join.

        It does not fall by itself either.
        """
        ours = LATEST._replace(feature_level=OWN_LEVEL)
        for current, wanted in (("", "3.5.0"), ("3.0.0", "3.5.0"), ("3.5.0", ""), ("3.6.0", "")):
            self.assertEqual(self.decided(current, ours, ours), wanted)
        self.assertEqual(self.decided("3.5.0", ours, LATEST), "3.7.0")

    def test_an_invalid_version_is_kept(self) -> None:
        """An invalid cluster version is not changed."""
        self.assertEqual(self.decided("three", OURS), "")

    def test_a_downgrade_ends_when_all_members_use_its_target(self) -> None:
        """A downgrade does not end while a member runs another version or does not answer."""
        going_on = Downgrade("3.5.0", True)
        self.assertTrue(is_over(going_on, {1: OURS, 2: VersionResponse("3.5.33", "3.6.0")}))
        self.assertFalse(is_over(going_on, {1: OURS, 2: LATEST}))
        self.assertFalse(is_over(going_on, {1: OURS, 2: None}))
        self.assertFalse(is_over(Downgrade(), {1: OURS}))


class ClusterVersionTests(PlayedCase):
    """The leader, which asks the other members and decides."""

    def make(self, *members: int) -> None:
        self.play(*map(started, members))
        self.tasks = BackgroundTasks(self.member)
        self.versions = self.tasks.getServiceNamed("cluster-version")
        self.addCleanup(self.versions.stopService)

    def begin(self) -> list[Asked]:
        """Start as the leader of a cluster of three; returns the requests."""
        self.make(ME, B, C)
        self.versions.startService()
        return self.asked()

    def asked(self) -> list[Asked]:
        self.turn()
        asked = self.peers.take()
        self.assertEqual([(each.member_id, each.method, each.path) for each in asked], [
            (B, "GET", "/version"), (C, "GET", "/version")
        ])  # fmt: skip
        return asked

    def tell(self, asked: Asked, versions: VersionResponse) -> None:
        asked.answer(200, b'{"etcdserver":"%b","etcdcluster":"%b"}' % tuple(each.encode() for each in versions[:2]))
        self.turn()

    @property
    def current(self) -> str:
        self.turn()
        return self.applier.cluster_version

    def test_a_single_member(self) -> None:
        """A single member decides as soon as it leads."""
        self.make(ME)
        self.lead_by(B)
        self.versions.startService()
        self.assertEqual(self.current, "")
        self.lead()
        self.assertEqual(self.current, "3.5.0")
        self.assertEqual(self.applier.feature_level, AUTOMATIC_LEVEL)
        self.clock.advance(INTERVAL_S)
        self.assertEqual(len(self.proposed()), 2)

    def test_all_members_answer(self) -> None:
        """The lowest version becomes the cluster version after the last answer."""
        b, c = self.begin()
        self.tell(b, VersionResponse("3.4.18", "not_decided"))
        self.assertEqual(self.current, "")
        self.tell(c, VersionResponse("3.5.1", "not_decided"))
        self.assertEqual(self.current, "3.4.0")

    def test_a_member_does_not_answer(self) -> None:
        """The lowest possible version is used first, and the right one when the member answers."""
        b, c = self.begin()
        self.tell(b, VersionResponse("3.5.1", "not_decided"))
        c.reply.errback(ConnectionError("refused"))
        self.assertEqual(self.current, "3.0.0")
        self.clock.advance(INTERVAL_S)
        for each in self.asked():
            self.tell(each, VersionResponse("3.5.1", "3.0.0"))
        self.assertEqual(self.current, "3.5.0")

    def test_invalid_answers_count_as_none(self) -> None:
        """An invalid answer counts as no answer."""
        asked = self.begin()
        for status, body in (
            (500, b""),
            (200, b"x"),
            (200, b"[]"),
            (200, b"{}"),
            (200, b'{"etcdserver":5,"etcdcluster":""}'),
        ):
            asked[0].answer(status, body)
            self.tell(asked[1], OURS)
            self.assertEqual(self.current, "3.0.0")
            self.clock.advance(INTERVAL_S)
            asked = self.asked()

    def test_feature_level_rises_with_the_last_member(self) -> None:
        """The feature level rises when the last member has it.

        Members that are down count with their last level, etcd's with none.
        """
        new = b'{"etcdserver":"3.5.33","etcdcluster":"3.5.0","feature_level":2}'
        b, c = self.begin()
        b.answer(200, new)
        c.reply.errback(ConnectionError("refused"))
        for answers in ((new, OURS), (new, new[:-2] + b'"x"}')):
            self.turn()
            self.assertEqual(self.applier.feature_level, 1)
            self.clock.advance(INTERVAL_S)
            for each, answer in zip(self.asked(), answers, strict=True):
                self.tell(each, answer) if isinstance(answer, VersionResponse) else each.answer(200, answer)
        self.clock.advance(INTERVAL_S)
        b, c = self.asked()
        b.reply.errback(ConnectionError("refused"))
        c.answer(200, new.replace(b"2}", b"3}"))
        self.turn()
        self.assertEqual(self.applier.feature_level, 2)
        self.clock.advance(INTERVAL_S)
        for each in self.asked():
            self.tell(each, OURS)
        self.assertEqual(self.applier.feature_level, 2)

    def test_each_leader_repeats_the_feature_level(self) -> None:
        """Each leader proposes it once, because a member may have joined with a snapshot from an etcd leader."""
        self.make(ME)
        self.applier.feature_level = OWN_LEVEL
        self.versions.startService()
        for count in (1, 2):
            self.clock.pump([INTERVAL_S] * 2)
            self.assertEqual(len(self.proposed("range")), count)
            self.lead_by(B)
            self.lead()

    def test_one_check_at_a_time(self) -> None:
        """A member that is slow to answer is not asked again meanwhile."""
        b, c = self.begin()
        self.clock.advance(INTERVAL_S)
        self.assertEqual(self.peers.take(), [])
        for each in (b, c):
            self.tell(each, OURS)
        self.assertEqual(self.current, "3.5.0")

    def test_leadership_lost_during_a_check(self) -> None:
        """A member that no longer leads in the same term decides nothing."""
        for leads_again in (False, True):
            b, c = self.begin()
            self.lead_by(B)
            if leads_again:
                self.lead()
            for each in (b, c):
                self.tell(each, OURS)
            self.assertEqual(self.proposed(), [])

    def test_a_follower(self) -> None:
        """A follower sends no requests."""
        for each in self.begin():
            self.tell(each, OURS)
        self.lead_by(B)
        self.clock.advance(3 * INTERVAL_S)
        self.assertEqual(self.peers.take(), [])

    def test_a_leader_without_a_quorum_checks_again(self) -> None:
        """A leader without a quorum checks again after the next interval, whatever the result of its proposal."""
        asked = self.begin()
        self.peers.silent = True
        for each in asked:
            self.tell(each, OURS)
        self.time_out()
        self.assertEqual(self.current, "")
        self.clock.advance(INTERVAL_S)
        self.asked()

    def test_a_downgrade(self) -> None:
        """The version falls at once, and the downgrade ends when all members run the target version."""
        self.make(ME, B, C)
        self.applier.cluster_version, self.applier.downgrade = "3.6.0", Downgrade("3.5.0", True)
        self.versions.startService()
        newer, older = VersionResponse("3.6.14", "3.6.0"), VersionResponse("3.5.33", "3.5.0")
        for told, going_on in (((newer, newer), True), ((newer, older), True), ((older, older), False)):
            for each, versions in zip(self.asked(), told, strict=True):
                self.tell(each, versions)
            self.assertEqual((self.current, self.applier.downgrade.enabled), ("3.5.0", going_on))
            self.clock.advance(INTERVAL_S)

    def test_an_unsupported_downgrade(self) -> None:
        """A downgrade to 3.4, which a member of etcd has started, is ended by every member at once, or later."""
        self.make(ME, B, C)
        self.lead_by(B)
        guard = self.tasks.getServiceNamed("downgrade-guard")
        guard.startService()
        self.addCleanup(guard.stopService)
        start = InternalRaftRequest(downgrade_info_set=DowngradeInfoSetRequest(enabled=True, ver="3.4.0"))
        self.applier.apply(start)
        (end,) = self.proposed()
        self.assertTrue(end.HasField("downgrade_info_set") and not end.downgrade_info_set.enabled)
        self.time_out()  # the leader has lost the proposal
        self.assertEqual(len(self.proposed()), 2)
        self.peers.silent = True
        self.clock.advance(INTERVAL_S)
        self.applier.downgrade = Downgrade()  # ended by another member
        self.respond()
        self.assertEqual(len(self.proposed()), 2)

    def test_a_member_is_added_during_a_check(self) -> None:
        """The version does not rise before the new member has reported its own."""
        self.make(ME, B, C)
        self.applier.cluster_version = "3.5.0"
        self.versions.startService()
        asked = self.asked()
        self.applier.membership.members[0xD] = MemberInfo(0xD, ("http://192.0.2.9:2380",))
        for each in asked:
            self.tell(each, LATEST)
        self.assertEqual(self.proposed(), [])

    def test_a_new_member_that_waits(self) -> None:
        """The version rises only when a new member has started, so that it stays if that is removed before."""
        self.make(ME, B, C)
        self.applier.cluster_version = "3.5.0"
        self.versions.startService()
        self.turn()
        for name, expected in (("", "3.5.0"), ("new", "3.7.0")):
            self.applier.membership.members[C] = MemberInfo(C, started(C).peer_urls, name)
            self.clock.advance(INTERVAL_S)
            for each in self.asked():
                self.tell(each, LATEST)
            self.assertEqual(self.current, expected)

    def test_a_newer_member(self) -> None:
        """A warning is logged once."""
        warnings = logged_warnings(self)
        asked = self.begin()
        for _ in range(3):
            self.tell(asked[0], NEW)
            self.tell(asked[1], VersionResponse("3.5.9", "3.5.0"))
            self.clock.advance(INTERVAL_S)
            asked = self.asked()
        self.assertEqual(warnings, ["member b runs version 3.8.0, which is newer than this release supports"])

    def test_stop(self) -> None:
        """Stopping cancels the current check, and leaves no timer."""
        asked = self.begin()
        observers = len(self.member.leader_changes)
        self.versions.stopService()
        self.assertEqual([each.cancelled for each in asked], [True, True])
        self.assertEqual(len(self.member.leader_changes), observers - 1)
        self.versions.check_now()
        self.assertEqual((self.peers.take(), self.proposed()), ([], []))

    def test_leadership_lost_before_the_check(self) -> None:
        """A leader that loses leadership before it can read waits for the next change."""
        self.make(ME, B, C)
        self.peers.silent = True
        self.versions.startService()
        self.lead_by(B)
        self.respond()
        self.assertEqual(self.peers.take(), [])
