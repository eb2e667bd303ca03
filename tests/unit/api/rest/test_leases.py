"""Keys with a TTL: heartbeats, locks, and the leases behind them."""

from tests.support.members.rest import RestCase
from twistedkv.pb import rpc_pb2 as pb

CREATE = "If-None-Match: *"


class TTLTests(RestCase):
    def test_heartbeat_writes_nothing_to_the_log(self) -> None:
        """A heartbeat keeps the key alive with one lease, and writes nothing to the log."""
        first = self.put("/kv/a?ttl=5s", b"1")
        entries = self.member.node.log.last_index
        for _ in range(3):
            self.pass_time(3.5)
            self.assertEqual(self.get("/kv/a").headers["kv-ttl"], "1")
            again = self.put("/kv/a?ttl=5s", b"1")
            self.assertEqual((again.status, again.etag, again.headers["kv-ttl"]), (200, first.etag, "5"))
        self.assertEqual((self.member.node.log.last_index, len(self.member.lessor)), (entries, 1))
        self.pass_time(6)
        self.assertEqual((self.get("/kv/a").status, len(self.member.lessor)), (404, 0))
        self.assertEqual(self.put("/kv/a?ttl=5s", b"1").status, 201)

    def test_short_ttl_is_raised_to_the_minimum(self) -> None:
        """A TTL that is too short is raised to the minimum, and its heartbeat is still recognised."""
        first, again = self.put("/kv/a?ttl=100ms"), self.put("/kv/a?ttl=100ms")
        self.assertEqual((first.headers["kv-ttl"], again.etag), (str(self.member.lessor.min_ttl_s), first.etag))

    def test_new_value_renews_the_same_lease(self) -> None:
        """Writing a new value with the same TTL renews the same lease."""
        lease = self.put("/kv/a?ttl=5", b"1").headers["kv-lease"]
        self.pass_time(4)
        self.put("/kv/a?ttl=5", b"2")
        self.pass_time(4)
        read = self.get("/kv/a")
        self.assertEqual((read.body, read.headers["kv-lease"]), (b"2", lease))

    def test_no_lease_is_left(self) -> None:
        """A lease goes when its key gets another TTL or none, or is deleted."""
        for method, query, headers, leases in (
            ("PUT", "?ttl=1h", (), 1),
            ("PUT", "", (), 0),
            ("PUT", "", ("If-Match: *",), 0),
            ("DELETE", "", (), 0),
            ("DELETE", "", ("If-Match: *",), 0),
        ):
            self.put("/kv/a?ttl=1m")
            self.assertLess(self.http(method, f"/kv/a{query}", *headers).status, 300)
            self.assertEqual(len(self.member.lessor), leases, (method, query, headers))

    def test_races_leave_no_lease(self) -> None:
        """Several clients have all seen that the key does not exist."""
        for key, headers, statuses in (("a", (), [201, 200, 200]), ("b", (CREATE,), [201, 412, 412])):
            connections = [self.connect() for _ in statuses]
            for each in connections:
                each.begin("PUT", f"/kv/{key}?ttl=9", *headers)
            self.assertEqual([each.response().status for each in connections], statuses)
            self.assertEqual(self.get(f"/kv/{key}").status, 200)
        self.assertEqual(len(self.member.lessor), 2)

    def test_lease_of_another_client_is_left_alone(self) -> None:
        """The lease of another client is neither renewed nor revoked."""
        self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=5))
        self.pass_time(3)
        for method, query in (("PUT", "?ttl=5"), ("PUT", ""), ("DELETE", "")):
            self.member.answer("Put", pb.PutRequest(key=b"a", lease=7))
            self.assertEqual(self.get("/kv/a").headers["kv-lease"], "0000000000000007")
            self.http(method, f"/kv/a{query}")
            self.assertIn(7, self.member.lessor)
        self.pass_time(3)
        self.assertNotIn(7, self.member.lessor)

    def test_lease_with_further_keys(self) -> None:
        """A key that another client has attached to the lease survives the deletion of the first."""
        lease = int(self.put("/kv/a?ttl=9").headers["kv-lease"], 16)
        self.member.answer("Put", pb.PutRequest(key=b"b", lease=lease))
        self.http("DELETE", "/kv/a")
        self.assertEqual(self.get("/kv/b").status, 200)


class LockTests(RestCase):
    def test_contenders_do_not_prolong_it(self) -> None:
        """Contenders for a lock write nothing, even with the same value. A holder whose lock has expired is told so."""
        held = self.put("/kv/lock?ttl=5", b"", CREATE)
        entries = self.member.node.log.last_index
        self.pass_time(4)
        self.assertEqual(self.put("/kv/lock?ttl=5", b"", CREATE).status, 412)
        self.assertEqual(self.member.node.log.last_index, entries)
        self.pass_time(2)
        taken = self.put("/kv/lock?ttl=5", b"", CREATE)
        self.assertEqual(taken.status, 201)
        self.assertEqual(self.put("/kv/lock?ttl=5", b"", f"If-Match: {held.etag}").status, 412)
        self.assertEqual(self.http("DELETE", "/kv/lock", f"If-Match: {held.etag}").status, 412)
        self.assertEqual(self.put("/kv/lock?ttl=5", b"", f"If-Match: {taken.etag}").etag, taken.etag)

    def test_release_beside_a_write(self) -> None:
        """A write that has read the key before its deletion does not attach it to the lease that is revoked."""
        self.put("/kv/lock?ttl=9", b"1")
        releasing, writing = self.connect(), self.connect()
        releasing.begin("DELETE", "/kv/lock")
        writing.begin("PUT", "/kv/lock?ttl=9", body=b"2")
        self.assertEqual((releasing.response().status, writing.response().status), (204, 201))
        self.assertEqual((self.get("/kv/lock").body, len(self.member.lessor)), (b"2", 1))
