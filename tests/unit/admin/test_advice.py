"""Doctor advises a step that deletes data only if the facts call for it."""

from dataclasses import replace
from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin.checks import run_checks
from twistedkv.admin.facts import ClusterFacts, MemberFacts, Severity
from twistedkv.admin.latency import check_disks
from twistedkv.admin.production import check_production
from twistedkv.admin.space import THRESHOLD, check_space
from twistedkv.pb.diagnosis_pb2 import InspectResponse, Link
from twistedkv.pb.rpc_pb2 import CORRUPT, NOSPACE, AlarmMember, ResponseHeader

NOW = datetime(2026, 1, 2, tzinfo=UTC)
DESTRUCTIVE = "force-new-cluster|member replace|member remove|tkv compaction"
SILENT = [MemberFacts(f"m{number}", number, error="refused") for number in (2, 3)]


def advice_for(*members, alarms=()):
    return " ".join(finding.advice for finding in run_checks(ClusterFacts(NOW, members, alarms)))


class AdviceTests(SynchronousTestCase):
    def test_tunnel_to_one_member(self):
        self.assertNotRegex(advice_for(member(1), *SILENT), DESTRUCTIVE)

    def test_quorum_that_was_not_tested(self):
        self.assertNotRegex(advice_for(MemberFacts("m1", 1, refuses=True), *SILENT, alarms=None), DESTRUCTIVE)

    def test_members_that_their_peers_reach(self):
        links = InspectResponse(links=[Link(member=number) for number in (2, 3, 4)])
        replica = MemberFacts("r@replica", 4, is_learner=True)
        etcd = member(1, probe_of({f'etcd_network_active_peers{{Remote="{peer}"}}': 1 for peer in (2, 3, 4)}))
        for witness in (replace(member(1), inspection=links), etcd):
            self.assertNotRegex(advice_for(witness, member(2), SILENT[1], replica), DESTRUCTIVE)
        electing = replace(member(1, leader=0), inspection=links)
        self.assertNotRegex(advice_for(electing, *SILENT, alarms=None), DESTRUCTIVE)

    def test_alarm_that_needs_no_compaction(self):
        """The quota was raised or disabled, the space is unused or unknown, or the member is gone."""
        for own in (
            member(1, dbSizeQuota=2000),
            member(1, dbSizeQuota=-1),
            member(1, dbSizeQuota=1000, dbSizeInUse=100),
            MemberFacts("m1", 1, refuses=True),
            member(2),
        ):
            advice = advice_for(own, alarms=[AlarmMember(memberID=1, alarm=NOSPACE)])
            self.assertIn("`tkv alarm disarm`", advice)
            self.assertNotRegex(advice, DESTRUCTIVE)

    def test_defragmentation_does_not_free_unwritten_changes(self):
        for size_bytes, backlog_bytes in ((700, 0), (5000, 400)):
            metrics = {"twistedkv_database_quota_used_bytes": 1100, "twistedkv_database_backlog_bytes": backlog_bytes}
            own = member(1, probe_of(metrics), dbSizeQuota=1000, dbSize=size_bytes, dbSizeInUse=700)
            self.assertIn("--quota-backend-bytes", advice_for(own, alarms=[AlarmMember(memberID=1, alarm=NOSPACE)]))

    def test_corrupt_leader_names_the_other_members(self):
        alarms = [AlarmMember(memberID=number, alarm=CORRUPT) for number in (0, 2, 3)]
        self.assertNotRegex(advice_for(member(1), member(2), member(3), alarms=alarms), r"member replace \d")

    def test_threshold_is_recommended_where_it_exists_and_is_off(self):
        for metrics, expected in (({THRESHOLD: 0}, True), ({THRESHOLD: 80}, False), ({}, False)):
            own = member(1, probe_of({"twistedkv_auto_compaction_retention": 9, **metrics}), dbSizeQuota=1000)
            production = check_production(ClusterFacts(NOW, [own]), has_users=True)[1]
            for advice in (advice_for(own), production.advice):
                self.assertEqual("--auto-compaction-threshold=80" in advice, expected)

    def test_history_that_was_cut_short(self):
        metrics = {
            "twistedkv_threshold_compaction_timestamp_seconds": NOW.timestamp() - 10,
            "twistedkv_threshold_compaction_history_seconds": 42,
            "etcd_debugging_mvcc_compact_revision": 100,
        }
        facts = ClusterFacts(NOW, [member(1), member(2, probe_of(metrics), header=ResponseHeader(revision=176))])
        (finding,) = check_space(facts)
        self.assertRegex(finding.text, "42.* m2 .* 77 ")
        self.assertEqual(list(check_space(replace(facts, now=NOW.replace(day=4)))), [])

    def test_recent_latency_decides(self):
        name = "etcd_disk_wal_fsync_duration_seconds"
        for ever_s, recent_s, level in ((1, 0.002, Severity.OK), (1, 0, Severity.OK), (0.002, 1, Severity.WARNING)):
            metrics = {f"{name}_count": 500, f'{name}_bucket{{le="{ever_s}"}}': 500}
            own = member(1, probe_of({"twistedkv_disk_wal_fsync_recent_seconds": recent_s, **metrics}))
            self.assertEqual([finding.level for finding in check_disks(ClusterFacts(NOW, [own]))], [level])
