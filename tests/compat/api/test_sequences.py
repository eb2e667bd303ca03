"""Compares watches, leases, locks and elections with etcd's; :mod:`tests.long.compat.test_sequences` has more."""

from tests.support.comparison.sequencecase import SequenceCase
from tests.support.servers.launchers.processes import EtcdProcess


class SequenceTests(SequenceCase):
    def test_random_sequences_show_what_etcd_shows(self) -> None:
        """All responses and events of a random sequence, over gRPC and the gateway, equal those of etcd 3.5."""
        self.compare(EtcdProcess, seeds=range(1, 2), steps=300)
