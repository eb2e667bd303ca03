"""Real members that start again without their data. The simulation has the same scenes."""

import shutil

from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.launchers.cluster import start_together, until


class LostDisksTests(ClusterCase):
    def test_last_copy(self):
        """The survivor refuses the new history, and is rebuilt with its own data."""
        cluster = self.quick_cluster(3)
        cluster.start()
        survivor, *others = cluster.members
        cluster.ctl("put", "owner", "shop")
        cluster.wait_until_equal()
        cluster.kill_all()
        for member in others:
            shutil.rmtree(member.directory / "data")
        start_together(others)
        for _ in range(5):
            cluster.ctl("put", "owner", "nobody", members=others)

        survivor.spawn()
        until("the survivor refuses the others", lambda: "tkv help different histories" in survivor.log_since())
        self.assertEqual(cluster.ctl("get", "owner", "--print-value-only", members=others), "nobody\n")
        cluster.kill_all()
        survivor.options += ("--force-new-cluster",)
        survivor.start()
        self.assertEqual(cluster.ctl("get", "owner", "--print-value-only", members=[survivor]), "shop\n")
