"""HTTP/1.1 requests whose heads differ only in the key share one route, which does not change their responses."""

from dataclasses import replace

from tests.support.members.rest import RestCase
from tests.support.protocols.httpfakes import request
from twistedkv.api.http.site import AccessRules


class AlikeHeadsTests(RestCase):
    def test_keys_take_no_room_in_the_cache(self) -> None:
        """Each request is about its own key, although none of their heads is kept."""
        for name in "abc":
            self.assertEqual(self.put(f"/kv/{name}", name.encode()).status, 201)
        self.assertEqual([self.get(f"/kv/{name}").body for name in "abc"], [b"a", b"b", b"c"])
        self.assertEqual(self.member.server.known[False], {})

    def test_other_targets_get_their_own_routes(self) -> None:
        """Escapes, parameters, directories and malformed targets are not taken for keys."""
        self.put("/kv/d/a", b"1")
        self.put("/kv/d/a", b"2")
        self.assertEqual(self.get("/kv/d/a").body, b"2")
        self.assertEqual(self.get("/kv/d/%61").body, b"2")
        self.assertEqual(self.get("/kv/d/a?rev=2").body, b"1")
        self.assertEqual(len(self.get("/kv/d/").json["keys"]), 1)
        self.assertEqual(len(self.get("/kv/").json["folders"]), 1)
        for target in ("/kv/d\n", "/kv/d\x7f", "/kv/d\t"):
            connection = self.connect()
            connection.begin("GET", target)
            self.member.turn()
            self.assertEqual(connection.transport.value()[:12], b"HTTP/1.1 400", target)

    def test_conditions_hold_for_each_key(self) -> None:
        """A shared route keeps the conditions of its header fields."""
        statuses = [self.put(f"/kv/{name}", b"v", "If-None-Match: *").status for name in "abab"]
        self.assertEqual(statuses, [201, 201, 412, 412])

    def test_late_body_is_written_to_its_own_key(self) -> None:
        """A body that arrives after its head is written to the key of that head."""
        self.put("/kv/a", b"1")
        connection, data = self.connect(), request("/kv/b", b"2", "PUT")
        connection.protocol.dataReceived(data[:-1])
        connection.protocol.dataReceived(data[-1:])
        self.member.turn()
        self.assertEqual([self.get(f"/kv/{name}").body for name in "ab"], [b"1", b"2"])

    def test_host_in_the_target(self) -> None:
        """An allowed host in one target does not let later requests with the same Host field pass."""
        server = self.member.server
        server.site = replace(server.site, rules=AccessRules(hosts=frozenset(["allowed"])))
        self.assertEqual(self.get("http://allowed/kv/a").status, 404)
        self.assertEqual(self.get("/kv/a").status, 421)
