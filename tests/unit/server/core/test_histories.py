"""Which announcements of histories a member refuses."""

from twisted.internet.defer import Deferred

from tests.support.members.wires import WiredCase, founder
from twistedkv.server.core.histories import OtherHistoryError
from twistedkv.server.tasks.background import BackgroundTasks


class HistoriesTests(WiredCase):
    """The WALs of these members have no ID, which they announce as 0."""

    def setUp(self):
        super().setUp()
        self.one, self.two, self.three = self.cluster(3, snapshot_count="10", snapshot_catchup_entries="2")
        self.leader()

    def publish(self, *stations):
        for station in stations:
            ready = Deferred.fromCoroutine(BackgroundTasks(station.member).become_ready())
            self.until(lambda ready=ready: ready.called)
        self.run_for(1)

    def admits(self, sender, announcement):
        return self.one.member.cluster.replication.admit(sender, announcement) is None

    def test_a_member_may_begin_again_until_it_has_started(self):
        self.assertTrue(self.admits(2, "2=a"))
        self.assertTrue(self.admits(2, "2=b"))
        self.assertEqual(self.one.member.cluster.replication.histories(), "1=0")
        self.publish(self.two)
        self.assertEqual([self.admits(2, "2=a"), self.admits(2, "2=b")], [False, True])
        self.assertEqual(self.one.member.cluster.replication.histories(), "1=0 2=b")

    def test_what_others_know_counts(self):
        """Member 1 never meets the first member 3. Member 9 was added to the second history."""
        self.publish(self.two, self.three)
        self.assertTrue(self.admits(2, "2=a 3=b"))
        self.assertFalse(self.admits(3, "3=c"))
        self.assertFalse(self.admits(9, "3=c 9=d"))
        self.assertTrue(self.admits(9, "3=b 9=d"))

    def test_members_that_announce_nothing(self):
        self.publish(self.two)
        self.assertTrue(self.admits(2, "2=a"))
        for announcement in ("", "garbage", "2=", "2=" + "b" * 17):
            self.assertTrue(self.admits(2, announcement))
        self.assertFalse(self.admits(2, "2=b"))

    def test_kept_through_a_crash(self):
        self.publish(self.two)
        self.assertTrue(self.admits(2, "2=a"))
        self.run_for(0.01)
        self.crash(self.one)
        self.start(self.one)
        self.run_for(1)
        self.assertFalse(self.admits(2, "2=b"))

    def test_kept_through_a_snapshot(self):
        self.publish(self.two)
        self.assertTrue(self.admits(2, "2=a"))
        self.stop(self.one)
        for _ in range(40):
            self.done(self.leader().put(b"k", b"v"))
        self.run_for(10)
        self.start(self.one)
        self.until(lambda: self.one.member.installer.count)
        self.stop(self.one)
        self.start(self.one)
        self.assertFalse(self.admits(2, "2=b"))

    def test_a_member_that_has_started_does_not_stop(self):
        self.publish(self.one)
        self.assertFalse(self.admits(2, "1=a 2=b"))
        self.assertFalse(self.one.member.stopped)

    def test_the_initial_check_stops_a_member_only_beside_another_cluster(self):
        self.publish(self.one, self.two, self.three)
        self.assertTrue(self.admits(2, "2=a 3=b"))
        self.assertFalse(self.admits(2, "2=c 3=d"))
        self.one.member.cluster.replication.hold_entries(lambda leader: None)
        self.assertFalse(self.admits(2, "2=c"))
        self.assertEqual(self.one.failures, [])
        self.assertFalse(self.admits(2, "2=c 3=d"))
        self.assertEqual([type(error) for error in self.one.failures], [OtherHistoryError])

    def test_a_single_member_stops(self):
        """It has bootstrapped again with the options of the first member of a cluster that has grown."""
        for station in self.running():
            self.stop(station)
        single = self.station(4, [founder(4)])
        self.start(single)
        self.publish(single)
        self.assertIsNone(single.member.cluster.replication.admit(5, "5=b"))
        single.member.cluster.replication.admit(5, "4=a 5=b")
        self.assertEqual([type(error) for error in single.failures], [OtherHistoryError])

    def test_a_new_member_stops_only_for_one_of_its_members(self):
        """A replica of the former cluster, here 9, does not keep a restored member from starting."""
        self.assertFalse(self.admits(9, "1=a 9=b"))
        self.assertFalse(self.one.member.stopped)
        self.assertFalse(self.admits(2, "1=a 2=b"))
        self.assertEqual([type(error) for error in self.one.failures], [OtherHistoryError])
