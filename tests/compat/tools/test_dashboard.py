"""The dashboard in ``contrib/grafana.json`` works with etcd, too."""

from tests.support.manual.dashboard import DashboardCase
from tests.support.servers.launchers.processes import EtcdProcess


class DashboardTests(DashboardCase):
    def test_panels(self) -> None:
        """Every panel shows data of etcd 3.5, except those with metrics that it lacks or measures only every 30 s."""
        cluster = self.cluster_of(EtcdProcess, EtcdProcess, options=["--metrics=extensive"])
        cluster.start()
        lacking = {"Certificates", "Last backup", "Slow turns", "Highest quota usage", "Requests over quota"}
        self.check_panels(cluster, empty={*lacking, "Round trip to peers, p99"})
