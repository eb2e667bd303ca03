"""What doctor makes of the distance between members, and to their databases."""

from dataclasses import replace
from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin.facts import ClusterFacts, Severity
from twistedkv.admin.latency import check_disks, check_distances, check_round_trips
from twistedkv.config.joining import REPLICA_SUFFIX
from twistedkv.pb.diagnosis_pb2 import InspectResponse, Link

NOW = datetime(2026, 1, 2, tzinfo=UTC)


def located(number, round_trips_ms, election_timeout_ms=1000):
    links = [Link(member=other, round_trip_seconds=ms / 1000) for other, ms in round_trips_ms.items()]
    return replace(member(number), inspection=InspectResponse(links=links, election_timeout_ms=election_timeout_ms))


def found(check, *members):
    return list(check(ClusterFacts(NOW, members)))


class RoundTripTests(SynchronousTestCase):
    def test_each_pair_is_shown_once(self):
        """The longest comes first. A member of etcd is measured from the other side."""
        (finding,) = found(check_round_trips, located(1, {2: 0.4, 3: 80}), located(2, {1: 9, 3: 81}), member(3))
        self.assertRegex(finding.text, r"m2 to m3 81 ms, m1 to m3 80 ms, m1 to m2 0\.4 ms$")
        self.assertEqual(found(check_round_trips, located(1, {2: 0}), member(2)), [])

    def warnings(self, round_trip_ms, election_timeout_ms):
        members = (located(number, {3 - number: round_trip_ms}, election_timeout_ms) for number in (1, 2))
        return [each.advice for each in found(check_round_trips, *members) if each.level is Severity.WARNING]

    def test_suggested_timeouts(self):
        """They are valid options, and end the warning."""
        self.assertEqual(self.warnings(103, 1000), [])
        for round_trip_ms, before_ms, heartbeat_ms in ((20, 100, 100), (150, 1000, 200), (302, 1000, 300)):
            (advice,) = self.warnings(round_trip_ms, before_ms)
            self.assertIn(f"--heartbeat-interval={heartbeat_ms} --election-timeout={10 * heartbeat_ms}`", advice)
            self.assertEqual(self.warnings(round_trip_ms, 10 * heartbeat_ms), [])

    def test_members_that_do_not_report(self):
        """etcd and 1.1 measure nothing, and may run with the default timeouts."""
        times, unknown = found(check_round_trips, located(1, {2: 300, 3: 300}, 3000), member(2), member(3))
        self.assertIn("1 of 3", times.text)
        self.assertEqual((unknown.level, "m2, m3" in unknown.text), (Severity.WARNING, True))

    def test_a_distant_replica_needs_no_longer_timeouts(self):
        replica = replace(located(3, {1: 300}), name=f"r{REPLICA_SUFFIX}", is_learner=True)
        (finding,) = found(check_round_trips, located(1, {2: 1}), located(2, {1: 1}), replica)
        self.assertIn("300 ms", finding.text)


class DistanceTests(SynchronousTestCase):
    def findings(self, *places_ms):
        """The findings for members on a line, of which the first one leads."""
        places = dict(enumerate(places_ms, 1))
        members = (located(n, {other: abs(at - places[n]) for other, at in places.items()}) for n in places)
        return found(check_distances, *members)

    def test_only_a_distant_leader_gets_a_warning(self):
        leader, follower = self.findings(90, 0, 1, 2, 91)
        self.assertEqual((leader.level, follower.level), (Severity.WARNING, Severity.OK))
        self.assertIn("m1 is at a distance of 88 ms", leader.text)
        self.assertIn("move-leader 3", leader.advice)

    def test_similar_or_short_distances_are_not_reported(self):
        for places_ms in ((0, 90, 150), (0, 20, 21), (0, 90), (0,)):
            self.assertEqual(self.findings(*places_ms), [])

    def test_a_member_with_an_unmeasured_link_may_be_near(self):
        self.assertEqual(found(check_distances, member(1), located(2, {1: 90, 3: 1}), member(3)), [])


class SlowWriteTests(SynchronousTestCase):
    def test_the_advice_depends_on_where_the_data_is(self):
        """Only the member that writes to its own disk is told to get an SSD."""
        metrics = {}
        for name in ("etcd_disk_wal_fsync_duration_seconds", "etcd_disk_backend_commit_duration_seconds"):
            metrics |= {f'{name}_bucket{{le="0.064"}}': 200, f'{name}_bucket{{le="+Inf"}}': 200, f"{name}_count": 200}
        places = ({}, {"has_remote_database": True}, {"has_remote_database": True, "has_remote_log": True})
        members = [
            replace(member(number, probe_of(metrics)), inspection=InspectResponse(**place))
            for number, place in enumerate(places, 1)
        ]
        blamed = [
            (
                finding.text.split()[0],
                [each.name for each in members if each.name in finding.text],
                "SSD" in finding.advice,
            )
            for finding in found(check_disks, *members)
        ]
        self.assertEqual(
            blamed,
            [
                ("log", ["m1", "m2"], True),
                ("log", ["m3"], False),
                ("database", ["m1"], True),
                ("database", ["m2", "m3"], False),
            ],
        )
