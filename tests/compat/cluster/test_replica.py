"""A replica of etcd. ``tests/long/cluster/test_replicas.py`` has other versions, and faults."""

from tests.support.servers.cases.replicas import ReplicaCase
from tests.support.servers.launchers.processes import Etcd37Process


class ReplicaTests(ReplicaCase):
    def test_replica_of_etcd_serves_everything(self) -> None:
        """A replica of an etcd cluster serves all requests, and has the same data as etcd."""
        cluster = self.cluster_of(Etcd37Process, secure=False)
        cluster.start()
        self.check_serves_everything(cluster.members[0], cluster.join_replica())
        cluster.wait_until_equal()
