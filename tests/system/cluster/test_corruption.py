"""A member whose data differs from the others' is detected at its start and at runtime."""

from tests.support.servers.cases.clustercase import QUICK, ClusterCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerFailed
from tests.support.servers.launchers.production import ENCRYPTION
from tests.support.storage.corruption import corrupt


class CorruptionTests(ClusterCase):
    not_preset = (ENCRYPTION,)

    def test_faulty_disk(self) -> None:
        """With the initial check, the member refuses to start. Without it, the leader's periodic check raises the alarm
        CORRUPT for that member, and then all members refuse writes. The others can be read all the time."""
        cluster = self.quick_cluster(3, "--experimental-corrupt-check-time", "1s")
        cluster.start()
        cluster.ctl("put", "k", "sound")
        leader = cluster.leader()
        faulty = next(each for each in cluster.members if each is not leader)
        others = [each for each in cluster.members if each is not faulty]
        wanted = f"memberID:{cluster.id_of(faulty)} alarm:CORRUPT"
        cluster.wait_until_equal()
        faulty.stop()
        corrupt(faulty, b"k")

        faulty.options = (*QUICK, "--experimental-initial-corrupt-check")
        done = faulty.run_to_end()
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertIn("data inconsistency", done.stderr)
        self.assertEqual(cluster.ctl("get", "k", "--print-value-only", members=others), "sound\n")

        faulty.options = cluster.options
        faulty.spawn()  # it may never be healthy: the leader may find it before it was asked
        until("the alarm is raised", lambda: wanted in cluster.ctl("alarm", "list", members=others))
        self.assertEqual(cluster.ctl("alarm", "list").count("alarm:CORRUPT"), 1)
        with self.assertRaisesRegex(ServerFailed, "etcdserver: corrupt cluster"):
            cluster.ctl("put", "k", "more")
        self.assertEqual(cluster.ctl("get", "k", "--print-value-only", members=others), "sound\n")
