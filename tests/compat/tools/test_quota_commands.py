"""``tkv quota`` with members of etcd."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import EtcdProcess, TwistedkvProcess


class QuotaCommandTests(CommandCase):
    def test_only_etcd(self) -> None:
        """The commands say what to do, and doctor does not miss the quotas."""
        (self.server,) = self.start(EtcdProcess, plaintext=True)
        for command in ("quota list", "quota set a/ --keys=1", "quota remove a/", "top --users --count=1"):
            self.assertIn("help from-etcd", self.refusal(*command.split()))
        self.assertNotIn("quotas", self.tkv("doctor"))

    def test_mixed_cluster(self) -> None:
        """Commands that are sent to etcd find the member of twistedkv, and name the one that enforces nothing."""
        cluster = self.cluster_of(EtcdProcess, TwistedkvProcess)
        cluster.start()
        self.server = cluster.members[0]
        self.put_all({"a/1": "x"})
        self.assertEqual(self.tkv_json("quota", "set", "a/", "--keys=5")["quota"]["use"]["keys"], 1)
        until("there is a note", lambda: "m1" in "".join(self.tkv_json("quota", "list")["notes"]))
        self.assertRegex(self.tkv("doctor"), "warning .*quotas.* m1")
        self.tkv("quota", "remove", "a/")
        self.assertEqual(self.tkv_json("quota", "list"), {"quotas": [], "notes": []})
