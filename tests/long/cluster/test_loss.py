"""Each member of a cluster is killed in turn while clients continue."""

from tests.support.load.writing import Writer, missing
from tests.support.servers.cases.clustercase import SHORT_LOG, ClusterCase


class LossTests(ClusterCase):
    def test_any_one_may_be_lost(self) -> None:
        """Clients can read and write through the other members. The killed member catches up by log or by snapshot."""
        cluster = self.cluster = self.quick_cluster(3, *SHORT_LOG)
        cluster.start()
        behind, other = cluster.members[:2]
        logged = behind.log_bytes
        behind.kill9()
        self.put_at(other, "without it", "v")
        self.put_many(other)
        behind.start()
        self.assertEqual(self.value_at(behind, "many/299"), "v")
        self.assertIn("installed the snapshot at index", behind.log_since(logged))
        cluster.wait_until_equal()

        writer = Writer(lambda: [each for each in cluster.members if each.running], b"w")
        writer.start()
        for victim in cluster.members:
            others = [each for each in cluster.members if each is not victim]
            victim.kill9()
            for other in others:
                self.put_at(other, f"without {victim.name}", f"by {other.name}")
                self.assertEqual(self.value_at(other, f"without {victim.name}"), f"by {other.name}")
            victim.start()
            self.assertEqual(self.value_at(victim, f"without {victim.name}"), f"by {others[-1].name}")
        writer.finish()
        cluster.wait_until_equal()
        for member in cluster.members:
            self.assertEqual(missing([writer], member, b"w"), [])
