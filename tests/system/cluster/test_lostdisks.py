"""Real members that start again without their data. The simulation has the same scenes."""

import shutil

from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import TwistedkvProcess


class LostDisksTests(ClusterCase):
    def test_first_member_of_a_grown_cluster(self):
        """Its options name no other member, and it still does not serve an empty store."""
        cluster = self.quick_cluster(1)
        cluster.start()
        first, others = cluster.members[0], [cluster.join(TwistedkvProcess) for _ in range(2)]
        first.stop()
        cluster.ctl("put", "owner", "shop", members=others)
        shutil.rmtree(first.directory / "data")
        for _ in range(2):
            done = first.run_to_end()
            self.assertEqual(done.returncode, 2, done.stderr)
            self.assertIn("tkv member replace m1", done.stderr)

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
