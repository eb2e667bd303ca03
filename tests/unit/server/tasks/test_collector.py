"""Metrics that are read from the member."""

import platform

import twistedkv
from tests.support.members.membercase import MemberCase
from tests.support.members.nopeers import NoPeers
from tests.support.members.station import RefusingMemory
from tests.unit.server.metrics.samples import samples
from twistedkv.pb.rpc_pb2 import CORRUPT
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.tasks.collector import MemberMetrics


class MemberMetricsTests(MemberCase):
    """The text of a scrape."""

    def setUp(self) -> None:
        super().setUp()
        self.station.backend = self.backend = RefusingMemory()
        self.member = self.station.open(self.clock, NoPeers)
        self.metrics = self.member.metrics

    def show(self) -> None:
        """Add the metrics of the member."""
        self.metrics.include(MemberMetrics(self.member, Reconfiguration(self.member, self.clock.seconds)))

    def value(self, name: str, **labels: str) -> float | None:
        """The value of one sample."""
        return samples(self.metrics).get((name, tuple(sorted(labels.items()))))

    def test_what_others_know_is_asked_at_the_scrape(self) -> None:
        """A metric with a source is read at each scrape."""
        self.assertIsNone(self.value("etcd_server_has_leader"))
        self.show()
        self.assertEqual(self.value("etcd_server_has_leader"), 0)
        self.member.start()
        self.clock.advance(0)
        self.assertEqual(self.value("etcd_server_has_leader"), 1)

    def test_facts_are_labels(self) -> None:
        """The version is a label, and the metric is hidden while it is unknown."""
        self.show()
        self.assertIsNone(self.value("etcd_cluster_version", cluster_version=""))
        self.member.state.applier.cluster_version = '3.5"\\\n.0'
        self.assertEqual(self.value("etcd_cluster_version", cluster_version='3.5"\\\n'), 1)
        build = {"version": twistedkv.__version__, "python": platform.python_version()}
        self.assertEqual(self.value("twistedkv_build_info", **build), 1)

    def test_members_and_alarms(self) -> None:
        """Removed members stay known as such, and each active alarm has a label."""
        self.show()
        self.member.start()
        self.clock.advance(0)
        me = f"{self.member.cluster.member_id:x}"
        self.member.state.applier.membership.removed.add(0xB)
        self.assertEqual(self.value("etcd_network_known_peers", Local=me, Remote=me), 1)
        self.assertEqual(self.value("etcd_network_known_peers", Local=me, Remote="b"), 0)
        labels = {"server_id": "b", "alarm_type": "CORRUPT"}
        self.assertIsNone(self.value("etcd_debugging_server_alarms", **labels))
        self.member.state.applier.alarms.activate(0xB, CORRUPT)
        self.assertEqual(self.value("etcd_debugging_server_alarms", **labels), 1)

    def test_storage_that_accepts_no_changes(self) -> None:
        """A full disk and a failing database are shown until they work again."""
        self.show()
        self.member.start()
        self.clock.advance(0)
        self.assertEqual(self.value("twistedkv_storage_accepts_changes"), 1)
        self.backend.refuses = True
        self.station.put(b"k")
        self.clock.advance(1)  # the change is written
        self.assertEqual(self.value("twistedkv_storage_accepts_changes"), 0)
        self.backend.refuses = False
        self.clock.advance(1)
        self.assertEqual(self.value("twistedkv_storage_accepts_changes"), 1)
        self.disk.full = True
        self.station.put(b"k")
        self.clock.advance(0)
        self.assertEqual(self.value("twistedkv_storage_accepts_changes"), 0)
