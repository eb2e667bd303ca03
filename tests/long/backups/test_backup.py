"""Snapshots and data directories of whole clusters, and of other versions of etcd."""

from tests.support.comparison.moves import QUICK, MoveCase
from tests.support.etcd import REFERENCE, V3_6, V3_7
from tests.support.programs import require
from tests.support.servers.launchers.processes import EtcdProcess


class InstalledEtcd(EtcdProcess):
    """The etcd on the PATH."""

    def _command(self) -> list[str]:
        return [require("etcd", package="etcd-server"), *super()._command()[1:]]


class BackupTests(MoveCase):
    def test_there_and_back(self) -> None:
        """Snapshots of etcd 3.6 and 3.7 are restored with all their data, and so is a snapshot of the result."""
        for version in (V3_6, V3_7):
            self.check_there_and_back(version)


class ImportTests(MoveCase):
    def test_a_cluster_changes_its_program(self) -> None:
        """Three members of etcd are killed. Members that have imported their data continue as the same cluster."""
        cluster = self.cluster_of(EtcdProcess, EtcdProcess, EtcdProcess, options=("--snapshot-count=10", QUICK))
        self.check_import(cluster, REFERENCE)

    def test_etcd_3_6_is_imported_at_the_first_start(self) -> None:
        """One member of etcd 3.6 is imported at the first start of its successor."""
        self.check_import(self.cluster_of(EtcdProcess, options=(QUICK,)), V3_6, at_start=True)

    def test_distribution(self) -> None:
        """A member of the distribution's etcd, which is 3.4 in Debian 12, is imported at the first start."""
        self.check_import(self.cluster_of(InstalledEtcd, options=(QUICK,)), REFERENCE, at_start=True)
