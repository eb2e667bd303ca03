"""Which problems of a cluster are found."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin import stuck
from twistedkv.admin.checks import Severity, run_checks
from twistedkv.admin.facts import ClusterFacts, MemberFacts
from twistedkv.admin.probe import STANDBY_WAITS, MetricsResponse, ScrapedMetrics, skew_s
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import APPLY_WAITS, DATABASE_FAILS, INSTALLS_SNAPSHOT, LOG_FAILS, MEMBER_WAITS
from twistedkv.pb.diagnosis_pb2 import InspectResponse
from twistedkv.pb.rpc_pb2 import CORRUPT, NOSPACE, AlarmMember, DowngradeInfo, ResponseHeader
from twistedkv.server.persistence.database import BACKLOG_BYTES, BACKLOG_ROWS
from twistedkv.storage.volumes import space_text

_NOW = datetime(2026, 1, 2, tzinfo=UTC)
_SYNC = "etcd_disk_wal_fsync_duration_seconds"


class CheckTests(SynchronousTestCase):
    def found(self, *members: MemberFacts, **facts: Any) -> list[str]:
        """The texts of all findings that are not OK."""
        findings = run_checks(ClusterFacts(_NOW, members, **facts))
        self.assertEqual([each for each in findings if each.level is Severity.PROBLEM and not each.advice], [])
        return [f"{each.level.value}: {each.text}" for each in findings if each.level is not Severity.OK]

    def found_one(self, *members: MemberFacts, **facts: Any) -> str:
        """The same where there is one."""
        (text,) = self.found(*members, **facts)
        return text

    def test_healthy(self) -> None:
        """A healthy cluster gives no warning."""
        self.assertEqual(self.found(member(1), member(2), member(3)), [])

    def test_client_certificates(self) -> None:
        """A client's certificate that expires soon is a warning, and no line says that all are valid."""
        healthy, ends = [member(1), member(2), member(3)], {"ca.crt": _NOW + timedelta(days=900)}
        clients = {"shop": _NOW + timedelta(days=5), "mail": _NOW + timedelta(days=100)}
        findings = run_checks(ClusterFacts(_NOW, healthy, certificates=ends, clients=clients))
        (finding,) = [each for each in findings if "certificate" in each.text]
        self.assertEqual(finding.level, Severity.WARNING)
        self.assertRegex(finding.text, "shop .* 5 days")
        del clients["shop"]
        findings = run_checks(ClusterFacts(_NOW, healthy, certificates=ends, clients=clients))
        self.assertTrue(any(f"{clients['mail']:%Y-%m-%d}" in each.text for each in findings))

    def test_open_files(self) -> None:
        """Refusals at the limit are reported even after the clients have left, which lets doctor connect again."""
        refusals = 'twistedkv_client_limits_reached_total{limit="%s"}'
        for files, limit, count in ((40, "memory", 0), (40, "open_files", 1), (220, "memory", 1)):
            metrics = probe_of({"process_open_fds": files, "process_max_fds": 256, refusals % limit: 7})
            self.assertEqual(len(self.found(member(1, metrics), member(2), member(3))), count)

    def test_pod_is_down(self) -> None:
        """A pod is not started or replaced by hand."""
        for host, is_pod in (("kv-2.kv.shop.svc", True), ("kv-2.example.com", False)):
            down = MemberFacts("kv-2", 3, endpoints=[Endpoint.parse(f"https://{host}")], error="refused")
            advice = run_checks(ClusterFacts(_NOW, [member(1), member(2), down]))[0].advice
            self.assertEqual(("kubectl" in advice, "member replace" in advice), (is_pod, not is_pod))

    def test_several_primaries(self) -> None:
        """A member with several writable database servers is a problem."""
        split, sound = (probe_of({"twistedkv_storage_several_primaries": value}) for value in (1, 0))
        self.assertRegex(self.found_one(member(1, sound), member(2, split), member(3)), "^problem: .* m2 ")

    def test_members(self) -> None:
        """The quorum decides how bad a missing member is."""
        down = [MemberFacts(f"m{number}", number, error="refused") for number in (4, 5)]
        one = self.found(member(1), member(2), member(3), member(6), down[0])
        self.assertEqual(one, ["problem: m4 does not respond: refused"])
        self.assertIn(
            "warning: the cluster does not survive another failure", self.found(member(1), member(2), down[0])[1]
        )
        self.assertIn(
            "problem: no quorum: only 1 of 3 voting members respond",
            self.found(member(1, leader=0), *down, alarms=None)[2],
        )
        self.assertIn("the cluster has only one member", self.found_one(member(1)))

    def test_replicas(self) -> None:
        """A replica is named as such. One that is down or cut off gives only a warning, and no doubt about the rest."""
        voters = (member(1), member(2), member(3))
        urls = [Endpoint.parse("https://10.0.0.4:2379")]
        replica = replace(member(4), name="r@replica", is_learner=True, endpoints=urls)
        learner = replace(member(5), is_learner=True)
        texts = [each.text for each in run_checks(ClusterFacts(_NOW, [*voters, replica, learner]))]
        self.assertRegex("\n".join(texts), '"r" is a replica.*\nm5 is a learner')
        self.assertEqual(self.found(*voters, replica, learner), [])
        self.assertRegex(self.found_one(*voters, replace(replica, status=None)), '^warning: .* "r" does not respond')
        self.assertIn("cut off", self.found_one(*voters, replace(replica, status=member(4, leader=0).status)))
        self.assertIn("promoted", self.found_one(*voters[:2], replace(replica, is_learner=False)))
        hidden = replace(replica, name="s@replica", member_id=6, status=None)
        self.assertEqual(["shares" in each for each in self.found(*voters, replica, hidden)], [True, True])

    def test_standby(self) -> None:
        """Only a standby that waits protects a single member. A member whose standby responds is not to be replaced."""
        other = Endpoint.parse("https://10.0.0.2:2379")
        self.assertEqual(self.found(member(1), standbys={other: STANDBY_WAITS}), [])
        alone, standby = self.found(member(1), standbys={other: "the database cannot be reached"})
        self.assertIn("only one member", alone)
        self.assertIn("the database cannot be reached", standby)
        hidden = MemberFacts("m3", 3, endpoints=[other], error="there is no address available")
        findings = run_checks(ClusterFacts(_NOW, [member(1), member(2), hidden], standbys={other: STANDBY_WAITS}))
        self.assertIn("standby of m3", findings[0].text)
        self.assertNotIn("member replace", " ".join(each.advice for each in findings))

    def test_even_number_of_members(self) -> None:
        """An even number survives no more than one less; one more member helps."""
        for count, survived, with_one_more in (
            (2, "no failure", "one failure"),
            (4, "one failure", "2 failures"),
            (6, "2 failures", "3 failures"),
        ):
            findings = run_checks(ClusterFacts(_NOW, [member(number) for number in range(1, count + 1)]))
            (finding,) = (each for each in findings if each.level is Severity.WARNING)
            self.assertIn(f"{count} voting members survive {survived}", finding.text)
            self.assertIn(f"survive {with_one_more}", finding.advice)

    def test_advice_without_a_quorum(self) -> None:
        """Members can only be replaced while there is a quorum; without one, that is not advised."""
        down = [MemberFacts(f"m{number}", number, error="refused") for number in (2, 3)]
        for lost, possible in ((down[:1], True), (down, False)):
            up = [member(each, leader=int(possible)) for each in range(1, 4 - len(lost))]
            advice = " ".join(each.advice for each in run_checks(ClusterFacts(_NOW, [*up, *lost], None)))
            self.assertEqual("member replace" in advice, possible)
            self.assertEqual("--force-new-cluster" in advice, not possible)

    def test_command_that_replaces_a_member(self) -> None:
        """The command for a lost member is complete."""
        lost = MemberFacts("m3", 3, peer_urls=["https://10.0.0.3:2380"], error="refused")
        advice = run_checks(ClusterFacts(_NOW, [member(1), member(2), lost]))[0].advice
        self.assertIn("`tkv member replace m3 --peer-urls=https://10.0.0.3:2380`", advice)

    def test_member_that_has_never_started(self) -> None:
        """A new member has no data to lose; it needs the settings that were printed when it was added."""
        new = MemberFacts("a1", 0xA1, peer_urls=["https://10.0.0.4:2380"], has_started=False, error="never started")
        advice = run_checks(ClusterFacts(_NOW, [member(1), member(2), member(3), new]))[0].advice
        self.assertRegex(advice, "`tkv member settings NAME --peer-urls=https://10.0.0.4:2380`.*`tkv member remove a1`")
        self.assertNotIn("member replace", advice)

    def test_member_that_refuses_to_tell_its_status(self) -> None:
        """A member that answers with an error is up, so it is not to be replaced."""
        refusing = MemberFacts("m3", 3, error="etcdserver: permission denied", refuses=True)
        text = self.found_one(member(1), member(2), refusing)
        self.assertEqual(text, "problem: m3 does not return its status: etcdserver: permission denied")

    def test_keys_of_the_v2_api(self) -> None:
        """v2 keys are mentioned before a member without the v2 API is added, and are a problem while one waits."""
        (finding,) = (
            each for each in run_checks(ClusterFacts(_NOW, [member(1)], has_v2_keys=True)) if "v2" in each.text
        )
        self.assertEqual(finding.level, Severity.OK)
        self.assertIn("v2 export", finding.advice)
        waiting = f"{MEMBER_WAITS}: 9 runs etcd 3.6"
        new = MemberFacts("9", 9, True, has_started=False, error="never started")  # which is not the reason
        text = self.found_one(*(member(number, errors=[waiting]) for number in (1, 2, 3)), new, has_v2_keys=True)
        self.assertEqual(text, "problem: a new member gets no data until the v2 keys are deleted: 9 runs etcd 3.6")

    def test_database(self) -> None:
        """A database that accepts no changes is named, with what the member can do meanwhile."""
        text = self.found_one(member(1, errors=[f"{DATABASE_FAILS}: connection refused"]), member(2), member(3))
        self.assertEqual(text, "problem: the database of m1 rejects writes: connection refused")
        text = self.found_one(member(1, errors=[DATABASE_FAILS]), member(2), member(3))
        self.assertEqual(text, "problem: the database of m1 rejects writes: see its log")
        self.assertEqual((stuck.BACKLOG_ROWS, stuck.BACKLOG_BYTES), (BACKLOG_ROWS, BACKLOG_BYTES))

    def test_write_ahead_log(self) -> None:
        """A member that cannot write its log is named, with the reason."""
        leader, text = self.found(
            member(1, errors=[f"{LOG_FAILS}: /kv/wal: No space left on device"]), member(2), member(3)
        )
        self.assertRegex(leader, "^warning: m1 is the leader")
        self.assertEqual(text, "problem: m1 cannot write its write-ahead log: /kv/wal: No space left on device")

    def test_full_disk(self) -> None:
        """The advice for a full disk has the commands that shrink the database, unlike that for other failures."""
        for error, is_full in (
            (f"{LOG_FAILS}: /kv/wal: No space left on device", True),
            (f"{DATABASE_FAILS}: sqlite:////kv: database or disk is full", True),
            (f"{DATABASE_FAILS}: disk I/O error; {space_text('.', 1 << 20)}", True),
            (f"{DATABASE_FAILS}: The table 'kv' is full", True),
            (f"{DATABASE_FAILS}: connection refused", False),
        ):
            failing = member(1, errors=[error], header=ResponseHeader(revision=70))
            (advice,) = (each.advice for each in run_checks(ClusterFacts(_NOW, [failing])) if error[-9:] in each.text)
            self.assertEqual("`df -h`" in advice, is_full, advice)
            self.assertNotIn("tkv compaction", advice)

    def test_name_that_is_a_word_is_quoted(self) -> None:
        """A member's name that is an ordinary word is quoted in a sentence, but not in a command."""
        lost = replace(member(3), name="a", status=None, error="refused")
        findings = run_checks(ClusterFacts(_NOW, [member(1), member(2), lost]))
        (finding,) = (each for each in findings if each.text.startswith('"a" '))
        self.assertIn("member replace a", finding.advice)

    def test_stuck_members(self) -> None:
        """A member that cannot apply is a problem, and two of three cost the quorum. A snapshot is only a warning."""
        stuck = [member(number, errors=[f"{APPLY_WAITS}: it waits"]) for number in (2, 3)]
        self.assertRegex(self.found_one(member(1), member(2), stuck[1]), "^problem: m3 .*: it waits")
        *_, quorum = self.found(replace(member(1), write_error="timed out"), *stuck)
        self.assertRegex(quorum, "^problem: 1 of 3")
        installing = member(3, errors=[f"{APPLY_WAITS}: {INSTALLS_SNAPSHOT}"])
        self.assertRegex(self.found_one(member(1), member(2), installing), "^warning: m3 ")

    def test_a_stuck_member_may_not_know_the_new_leader(self) -> None:
        """A stuck member that does not know the new leader is not reported as a problem with the network."""
        former = member(3, leader=3, errors=[f"{LOG_FAILS}: no answer"])
        self.assertRegex(self.found_one(member(1), member(2), former), "^problem: m3 ")

    def test_a_write_that_fails(self) -> None:
        """A member of etcd does not say that it is stuck, but a request shows it."""
        failing = replace(member(3), write_error="timed out")
        self.assertRegex(self.found_one(member(1), member(2), failing), "^problem: m3 .*: timed out")

    def test_database_with_the_log(self) -> None:
        """If the database has the log, its failure is reported once, and no writes are promised meanwhile."""
        down = member(1, errors=[f"{DATABASE_FAILS}: connection refused", f"{LOG_FAILS}: connection refused"])
        (finding,) = (
            each
            for each in run_checks(ClusterFacts(_NOW, [down, member(2), member(3)]))
            if each.level is Severity.PROBLEM
        )
        self.assertIn("the database of m1 rejects writes", finding.text)
        self.assertTrue(finding.advice.endswith("the member accepts no writes"), finding.advice)

    def test_leader(self) -> None:
        """No leader is a problem; a leader that changes often is a warning."""
        self.assertEqual(self.found_one(*(member(each, leader=0) for each in (1, 2, 3))), "problem: there is no leader")
        self.assertIn("disagree about the leader", self.found_one(member(1), member(2), member(3, leader=3)))
        started = (_NOW - timedelta(hours=2)).timestamp()
        changes = {"etcd_server_leader_changes_seen_total": 9.0, "process_start_time_seconds": started}
        text = self.found_one(member(1, probe_of(changes)), member(2), member(3))
        self.assertIn("m1 has seen 9 leader changes in 2 h", text)

    def test_versions(self) -> None:
        """Different releases are a warning. During a downgrade it says which version to install."""
        old = member(3, version="3.6.14")
        self.assertIn(
            "run different releases: m1 3.5.33, m2 3.5.33, m3 3.6.14", self.found_one(member(1), member(2), old)
        )
        going_on = member(1, downgradeInfo=DowngradeInfo(enabled=True, targetVersion="3.5.0"))
        self.assertIn("is being downgraded to 3.5.0: m1 3.5.33, m2", self.found_one(going_on, member(2), old))

    def test_release_of_each_member_is_named(self) -> None:
        """The finding names each member's program and release, although all report the same version of etcd's API."""
        ours = probe_of({'twistedkv_build_info{python="3.11.2",version="0.2.0"}': 1.0})
        first = probe_of({'twistedkv_build_info{python="3.11.2",version="0.1.1"}': 1.0})
        etcds = probe_of({'go_info{version="go1.24"}': 1.0})
        text = self.found_one(member(1, ours), member(2, first), member(3, etcds))
        self.assertIn("releases: m1 twistedkv 0.2.0, m2 twistedkv 0.1.1, m3 etcd 3.5.33", text)
        for third, advice in ((etcds, "help from-etcd"), (first, "help upgrading")):
            findings = run_checks(ClusterFacts(_NOW, [member(1, ours), member(2, first), member(3, third)]))
            self.assertIn(advice, next(each.advice for each in findings if "releases" in each.text))
        texts = [each.text for each in run_checks(ClusterFacts(_NOW, [member(number, ours) for number in (1, 2, 3)]))]
        self.assertIn("all members run twistedkv 0.2.0", texts)

    def test_downgrade_has_not_taken_effect(self) -> None:
        """The older etcd does not start on data with the newer storage version."""
        downgrade = DowngradeInfo(enabled=True, targetVersion="3.6.0")
        for storage, advice in (("3.7.0", "Do not install it yet"), ("3.6.0", "Install that version")):
            members = [member(each, downgradeInfo=downgrade, storageVersion=storage) for each in (1, 2)]
            (finding,) = [each for each in run_checks(ClusterFacts(_NOW, members, ())) if "downgraded" in each.text]
            self.assertIn(advice, finding.advice)

    def test_alarms(self) -> None:
        """Alarms are problems, and name the member."""
        alarms = [AlarmMember(memberID=2, alarm=NOSPACE), AlarmMember(memberID=3, alarm=CORRUPT)]
        space, corrupt = self.found(member(1), member(2), member(3), alarms=alarms)
        self.assertIn("problem: m2 has exceeded its quota", space)
        full = member(2, dbSizeQuota=1000, header=ResponseHeader(revision=70))
        findings = run_checks(ClusterFacts(_NOW, [member(1), full, member(3)], alarms))
        (advice,) = (each.advice for each in findings if "quota, so" in each.text)
        self.assertRegex(advice, "`tkv compaction 70`.*`tkv defrag --cluster`.*`tkv alarm disarm`")
        self.assertIn("problem: the data of m3 differs", corrupt)
        for known, expected in (((), True), (None, False)):
            findings = run_checks(ClusterFacts(_NOW, [member(1)], known))
            self.assertEqual("no alarms" in [each.text for each in findings], expected)

    def test_versions_and_space(self) -> None:
        """Mixed versions, a full quota and wasted space are warnings."""
        self.assertIn("m3 3.6.14", self.found_one(member(1), member(2), member(3, version="3.6.14")))
        quota = probe_of({"etcd_server_quota_backend_bytes": 1100.0})
        self.assertIn("m1 uses 91% of its quota", self.found_one(member(1, quota), member(2), member(3)))
        wasteful = member(3, dbSize=3_000_000_000, dbSizeInUse=1_000_000_000)
        self.assertIn("2.0 GB of the 3.0 GB", self.found_one(member(1), member(2), wasteful))

    def test_memory(self) -> None:
        """Nearly full memory is a warning. Full memory is the only problem, although it shares the database's alarm."""
        nearly = {"twistedkv_memory_data_bytes": 90.0, "twistedkv_memory_data_room_bytes": 100.0}
        self.assertRegex(self.found_one(member(1, probe_of(nearly)), member(2), member(3)), "^warning: .*m1 .*90%")
        full = member(1, probe_of({'twistedkv_memory_full{server_id="1"}': 1.0}))
        findings = run_checks(ClusterFacts(_NOW, [full], [AlarmMember(memberID=1, alarm=NOSPACE)]))
        (problem,) = (finding for finding in findings if finding.level is Severity.PROBLEM)
        self.assertIn("memory", problem.text)

    def test_no_second_compaction_is_advised(self) -> None:
        """A compaction at the compact revision would fail."""
        metrics = probe_of({"etcd_debugging_mvcc_compact_revision": 70.0})
        full = member(1, metrics, dbSizeQuota=1000, header=ResponseHeader(revision=70))
        findings = run_checks(ClusterFacts(_NOW, [full], [AlarmMember(memberID=1, alarm=NOSPACE)]))
        (advice,) = (finding.advice for finding in findings if "tkv alarm" in finding.advice)
        self.assertIn("tkv defrag", advice)
        self.assertNotIn("tkv compaction", advice)

    def test_small_volume(self) -> None:
        """Database servers report a size of 0."""
        quota = probe_of({"etcd_server_quota_backend_bytes": 2 << 30})
        members = [
            replace(member(number, quota), inspection=InspectResponse(volume_bytes=size_gib << 30))
            for number, size_gib in ((1, 7), (2, 4), (3, 0))
        ]
        (text,) = (each for each in self.found(*members) if "volume" in each)
        self.assertRegex(text, "^warning: .* m2 has 4096 MiB")

    def test_bloat_does_not_count_against_the_quota(self) -> None:
        """Files that are larger than the quota cause only the warning about their unused part."""
        metrics = probe_of({"twistedkv_database_quota_used_bytes": 1e6})
        bloated = member(1, metrics, dbSize=50_000_000, dbSizeInUse=1_000_000, dbSizeQuota=32_000_000)
        self.assertIn("49 MB of the 50 MB", self.found_one(bloated, member(2), member(3)))

    def test_clocks(self) -> None:
        """A difference that the seconds in the header cannot explain is reported."""
        self.assertIn(
            "m3 is 12 s behind", self.found_one(member(1), member(2), member(3, MetricsResponse(ScrapedMetrics(), -12)))
        )
        date = "Fri, 02 Jan 2026 00:00:00 GMT"
        for offset_s, expected_s in ((0.5, 0.0), (3.0, -2.0), (-3.0, 2.9)):
            sent = _NOW + timedelta(seconds=offset_s)
            self.assertEqual(skew_s(date, sent, sent + timedelta(seconds=0.1)), expected_s)

    def test_certificates(self) -> None:
        """Certificates that expire soon are a warning, expired ones a problem."""
        ends = {
            "a.crt": _NOW + timedelta(days=3),
            "b.crt": _NOW - timedelta(days=1),
            "c.crt": _NOW + timedelta(days=99),
        }
        soon, expired = self.found(member(1), member(2), member(3), certificates=ends)
        self.assertEqual((soon, expired), ("warning: a.crt expires in 3 days", "problem: b.crt expired on 2026-01-01"))

    def test_disks(self) -> None:
        """99 % of the writes have to be fast."""
        buckets = {
            f'{_SYNC}_bucket{{le="{limit}"}}': count for limit, count in (("0.008", 90), ("0.016", 200), ("+Inf", 200))
        }
        text = self.found_one(member(1, probe_of({**buckets, f"{_SYNC}_count": 200.0})), member(2), member(3))
        self.assertIn("log syncs are slow: m1 up to 16 ms", text)

    def test_backups(self) -> None:
        """A backup may be two intervals old. Before the first one, the time since the member's start counts."""

        def backed_up(number: int, newest_s: float, started_s: float = -86_400.0) -> MemberFacts:
            now_s = _NOW.timestamp()
            metrics = {"twistedkv_backup_interval_seconds": 3600.0, "process_start_time_seconds": now_s + started_s}
            metrics["twistedkv_backup_last_success_timestamp_seconds"] = now_s + newest_s if newest_s else 0.0
            return member(number, probe_of(metrics))

        self.assertEqual(self.found(backed_up(1, -7000.0), backed_up(2, 0.0, -60.0), member(3)), [])
        late, missing = self.found(backed_up(1, -10_800.0), backed_up(2, 0.0), member(3))
        self.assertIn("the newest automatic backup of m1 is 3h old; --backup-every is 1h", late)
        self.assertIn("of m2 does not exist", missing)
        waiting = [member(n, probe_of({"twistedkv_backup_changes_waiting_seconds": s})) for n, s in ((1, 20), (2, 180))]
        self.assertIn("of m2", self.found_one(*waiting, member(3)))
