"""The dashboard in ``contrib/grafana.json``."""

from tests.support.clients.quotas import set_quota
from tests.support.manual.dashboard import DashboardCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class DashboardTests(DashboardCase):
    def test_panels(self) -> None:
        """Every panel shows data of a running cluster. This one writes no backups."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        set_quota(self.client(cluster.leader()), prefix=b"k", keys=10)
        self.check_panels(cluster, empty={"Last backup"})
