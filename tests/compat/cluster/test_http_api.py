"""The HTTP API of a member whose leader is etcd."""

from tests.support.servers.cases.httpapi import PATIENT, HTTPCase, when_available
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess


class EtcdLeaderTests(HTTPCase):
    """Our member is a replica, so that etcd is the only voter and leads all the time."""

    def check_beside(self, kind: type[EtcdProcess]) -> None:
        cluster = self.cluster_of(kind, secure=False)
        cluster.start()
        (etcd,) = cluster.members
        curl = self.curl(cluster.join_replica(*PATIENT))
        when_available(lambda: curl.get("/kv/"))
        self.check_all_requests(curl, curl)
        expiring = when_available(lambda: curl.put("/kv/expiring?ttl=1s"))
        self.assertEqual(self.poll(curl, "/kv/expiring", expiring.etag).response().status, 404)
        cluster.ctl("put", "greeting", "hello", members=[etcd])
        self.assertEqual(curl.get("/kv/greeting").body, b"hello")
        listed = cluster.ctl("get", "--prefix", "", members=[etcd])
        self.assertEqual(listed.split(), ["flags/dark-mode", "on", "greeting", "hello"])
        self.assertEqual(self.leases_of(etcd), [])
        cluster.wait_until_equal()

    def test_etcd_3_5(self) -> None:
        """All requests work, and both members have the same keys and hashes afterwards."""
        self.check_beside(EtcdProcess)

    def test_etcd_3_7(self) -> None:
        """The same with the newest release."""
        self.check_beside(Etcd37Process)
