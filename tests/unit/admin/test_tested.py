"""What doctor makes of the members' own tests, and that a finding of the level OK claims no more than was seen."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin.backupverification import choose_members, verification_findings
from twistedkv.admin.checks import run_checks
from twistedkv.admin.encryption import check_keys
from twistedkv.admin.facts import NO_DIAGNOSIS, ClusterFacts, MemberFacts, Severity
from twistedkv.admin.links import check_links
from twistedkv.admin.probe import MetricsResponse, ScrapedMetrics
from twistedkv.pb.diagnosis_pb2 import BackupVerification, InspectResponse, Link, RehearseResponse
from twistedkv.pb.rpc_pb2 import ResponseHeader

_NOW = datetime(2026, 1, 2, tzinfo=UTC)


def inspected(number, broken=(), keys=(), metrics=None, **fields):
    """One of three members, which cannot reach those in ``broken``."""
    others = {1, 2, 3} - {number}
    links = [Link(member=each, url=f"http://m{each}", error="refused" if each in broken else "") for each in others]
    inspection = InspectResponse(links=links, key=keys[0] if keys else "", keys=keys, **fields)
    return replace(member(number, probe_of(metrics or {})), inspection=inspection)


def earlier(number, metrics):
    """A member of etcd, or of an earlier release."""
    return replace(member(number, probe_of(metrics)), inspection_error=NO_DIAGNOSIS)


def lines(findings):
    return "\n".join(f"{each.level.value}: {each.text} → {each.advice}" for each in findings)


class LinkTests(SynchronousTestCase):
    def found(self, *members):
        return lines(check_links(ClusterFacts(_NOW, members)))

    def test_working_links_are_one_finding(self):
        """If all links between the members work, there is a single finding."""
        self.assertRegex(self.found(*map(inspected, (1, 2, 3))), r"^ok: .*all members.*\Z")

    def test_one_way(self):
        """The problem names both ends, the URL and the reason."""
        found = self.found(inspected(1), inspected(2), inspected(3, broken=[1]))
        self.assertRegex(found, r"^problem: m3 .* m1 .*http://m1: refused; the other direction works.*\Z")
        found = self.found(inspected(1, broken=[3]), inspected(2), inspected(3, broken=[1]))
        self.assertEqual((found.count("problem"), found.count("other direction")), (2, 0))

    def test_moved_member_is_one_finding(self):
        """Members that cannot reach a moved member share a finding, which has the command with the new URL."""
        moved = inspected(2, peer_urls=["http://new"])
        found = self.found(inspected(1, broken=[2]), moved, inspected(3, broken=[2]))
        self.assertRegex(found, r"^problem: m1, m3 .*`tkv member update 2 --peer-urls=http://new`\Z")

    def test_what_the_cluster_does_not_need(self):
        """A second URL, or a link to a replica, is only a warning."""
        first = inspected(1)
        first.inspection.links.add(member=2, url="http://other", error="refused")
        self.assertRegex(self.found(first, inspected(2), inspected(3)), r"^warning: .*http://other.*\Z")
        replica = replace(inspected(3), name="r@replica", is_learner=True)
        self.assertRegex(self.found(inspected(1, broken=[3]), inspected(2), replica), r"^warning: .*\Z")

    def test_member_that_is_down_is_not_reported_again(self):
        """A member that is down is not reported a second time, and is not listed in the OK finding."""
        found = self.found(inspected(1, broken=[3]), inspected(2, broken=[3]), MemberFacts("m3", 3))
        self.assertRegex(found, r"^ok: .* m1, m2 .*\Z")

    def test_finding_says_why_a_member_is_down(self):
        """The finding of a member that is down says what its peers have found.

        The reason is that a member without links never serves clients.
        """
        for broken, expected in (([3], "m1 cannot reach it at http://m3 either: refused"), ([], "responds to m1, m2")):
            members = [inspected(1, broken), inspected(2, broken), MemberFacts("m3", 3)]
            self.assertIn(expected, run_checks(ClusterFacts(_NOW, members))[0].advice)

    def test_metrics_replace_a_missing_test(self):
        """A member that cannot test its links is judged by its metrics."""
        for active, expected in (((1, 1), "^ok: .*m3 were not tested"), ((1, 0), "^warning: m3 .* m2"), ((), "^warn")):
            metrics = {f'etcd_network_active_peers{{Remote="{n}"}}': value for n, value in enumerate(active, 1)}
            found = self.found(inspected(1), inspected(2), earlier(3, metrics))
            self.assertRegex(found, expected)
            self.assertIn("4 of 6", found)


class KeyTests(SynchronousTestCase):
    def found(self, *keys, third=None):
        members = [inspected(number, keys=each) for number, each in enumerate(keys, 1)]
        return lines(check_keys(ClusterFacts(_NOW, [*members, third] if third else members)))

    def test_keys(self):
        """Different keys are a problem, unless a member has them all, as during a change."""
        for keys, expected in (
            (([], [], []), r"^\Z"),
            ((["a"], ["a", "b"], ["a"]), r"^ok: .* a on all members.*\Z"),
            ((["a"], ["a"], []), r"^problem: .*none on m3.*\Z"),
            ((["a"], ["b"], ["a"]), r"^problem: .*a on m1, m3; b on m2.*\Z"),
            ((["b", "a"], ["a"], ["a"]), r"^warning: .*in progress: b on m1; a on m2, m3.*\Z"),
            ((["b", "a"], ["a"], ["c"]), r"^problem: .*\Z"),
        ):
            self.assertRegex(self.found(*keys), expected)

    def test_pending(self):
        """A member that still encrypts its data again is named."""
        third = inspected(3, keys=["b", "a"], metrics={"twistedkv_encryption_pending": 1})
        self.assertRegex(self.found(["b"], ["b"], third=third), "^ok: .*in progress on m3")

    def test_key_of_an_earlier_release_is_not_compared(self):
        """The metrics of an earlier release tell whether the member has a key, but not which key."""
        found = self.found(["a"], ["a"], third=earlier(3, {"twistedkv_encryption_enabled": 1}))
        self.assertRegex(found, "^warning: .*m3 was not compared.*\nok: .* on m1, m2 ")
        self.assertRegex(self.found(["a"], ["a"], third=earlier(3, {})), "^problem: .*none on m3")


class RestoreTests(SynchronousTestCase):
    def levels(self, outcome=None, revision=7, waiting_s=0, **fields):
        probe = probe_of({"twistedkv_backup_changes_waiting_seconds": waiting_s})
        last = None if outcome is None else BackupVerification(outcome=outcome, revision=revision)
        tester = member(1, probe, header=ResponseHeader(revision=7))
        return [each.level.value for each in verification_findings(tester, RehearseResponse(last=last, **fields))]

    def test_outcomes(self):
        """Only a restore that has succeeded is OK, and an old result does not hide a test that has not ended."""
        self.assertEqual(self.levels(BackupVerification.RESTORED), ["ok"])
        self.assertEqual(self.levels(BackupVerification.FAILED), ["problem"])
        self.assertEqual(self.levels(BackupVerification.NOT_TESTED), ["warning"])
        self.assertEqual(self.levels(is_running=True), ["warning"])
        self.assertEqual(self.levels(BackupVerification.RESTORED, age_seconds=9000, is_running=True), ["ok", "warning"])

    def test_newest_changes_are_lost(self):
        """A restore may only end early if changes still wait to be shipped, or were made after it."""
        self.assertEqual(self.levels(BackupVerification.RESTORED, revision=6), ["warning"])
        self.assertEqual(self.levels(BackupVerification.RESTORED, revision=6, waiting_s=3), ["ok"])
        self.assertEqual(self.levels(BackupVerification.RESTORED, revision=6, age_seconds=60), ["ok"])

    def test_one_member_tests_each_location(self):
        """One member tests each backup location, a follower if possible.

        A member without a backup has nothing to test.
        """
        for times, expected in (((5, 5, 5), ["m2"]), ((4, 5, 6), ["m1", "m2", "m3"]), ((5, 0, 0), ["m1"])):
            name = "twistedkv_backup_last_success_timestamp_seconds"
            members = [inspected(number, metrics={name: each}) for number, each in enumerate(times, 1)]
            self.assertEqual([each.name for each in choose_members(members)], expected)


class GoodNewsTests(SynchronousTestCase):
    def good(self, *members, **facts):
        return [each.text for each in run_checks(ClusterFacts(_NOW, members, **facts)) if each.level is Severity.OK]

    def test_member_that_is_down(self):
        """With one of five members down, no line speaks for all of them."""
        up = [member(number, dbSizeQuota=10_000, leader=5) for number in range(1, 5)]
        down = MemberFacts("m5", 5, peer_urls=["https://m5"])
        good = self.good(*up, down, alarms=None, certificates={"ca.crt": _NOW + timedelta(days=99)})
        self.assertEqual(len(good), 5, good)
        for text in good:
            self.assertRegex(text, "on m1, m2, m3, m4$|according to the other members|except .*m5")

    def test_nothing_was_measured(self):
        """Without a quota or a date, neither is called good."""
        good = " ".join(self.good(member(1, MetricsResponse(ScrapedMetrics(), skew_s=None))))
        self.assertNotRegex(good, "quota|clock")

    def test_replica_that_fails_writes_is_not_reported_as_ok(self):
        """A replica whose writes fail is not said to serve all requests."""
        replica = replace(member(2), name="r@replica", is_learner=True, endpoints=[], write_error="timed out")
        self.assertNotIn("replica,", " ".join(self.good(member(1), replica)))
