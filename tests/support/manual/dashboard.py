"""Runs the queries of the dashboard in ``contrib/grafana.json`` on a cluster."""

import contextlib
import json
from typing import Any

from tests import ROOT
from tests.support.programs import require
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.prometheus import PrometheusProcess, scrape_config
from twistedkv.pb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest

_DASHBOARD = ROOT / "contrib" / "grafana.json"
_CLUSTER = "kv"


class DashboardCase(ServerCase):
    def check_panels(self, cluster: ClusterOfProcesses, empty: set[str]) -> None:
        """Send requests to a running cluster, until all panels have data except those with the titles ``empty``."""
        require("prometheus", package="prometheus")
        prometheus = PrometheusProcess(
            self.directory / "prometheus", [scrape_config(_CLUSTER, cluster.members, cluster.tls)]
        )
        self.addCleanup(prometheus.stop)
        prometheus.start()
        waiting = [each for each in json.loads(_DASHBOARD.read_text())["panels"] if each["type"] != "row"]
        clients = [self.client(member) for member in cluster.members]

        def filled() -> bool:
            for client in clients:
                for request in (PutRequest(key=b"k"), RangeRequest(key=b"k"), CompactionRequest(revision=1 << 40)):
                    client.call(request)  # the compaction is refused
            waiting[:] = [panel for panel in waiting if not _has_data(prometheus, panel)]
            return {panel["title"] for panel in waiting} <= empty

        with contextlib.suppress(AssertionError):  # the assertion below names the panels
            until("all panels have data", filled)
        self.assertLessEqual({panel["title"] for panel in waiting}, empty)


def _has_data(prometheus: PrometheusProcess, panel: dict[str, Any]) -> bool:
    """Whether a query of the panel returns numbers. Each must be valid."""
    variables = {"$job": _CLUSTER, "$instance": ".*", "$__rate_interval": "5s"}
    found = False
    for target in panel["targets"]:
        expression = target["expr"]
        for name, value in variables.items():
            expression = expression.replace(name, value)
        found |= any(series["value"][1] != "NaN" for series in prometheus.query(expression))
    return found
