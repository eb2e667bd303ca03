"""What ``tkv service serve`` answers by HTTP."""

import json
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.support.discovery.servedcatalog import ServedCatalogCase
from twistedkv.agent.http import catalog, replies
from twistedkv.agent.http.catalog import CatalogSite
from twistedkv.agent.http.consul import resource
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import maintenance_key

DB = Instance("db", "10.0.1.1:5432")
LABEL = "__meta_twistedkv_"


class FullTransport(StringTransport):
    """Its buffer is full after each write."""

    def write(self, data: bytes) -> None:
        super().write(data)
        self.producer.pauseProducing()


class SlowClientTests(ServedCatalogCase):
    def send(self, *paths: str) -> FullTransport:
        self.connection: Any = CatalogSite(self.catalog, self.cluster.reactor).buildProtocol(None)
        self.addCleanup(self.connection.connectionLost, Failure(ConnectionDone()))
        transport = FullTransport()
        self.connection.makeConnection(transport)
        self.connection.dataReceived("".join(f"GET {each} HTTP/1.1\r\nHost: a\r\n\r\n" for each in paths).encode())
        return transport

    def test_pieces(self) -> None:
        """A client gets the next piece of a body when it has read the last one."""
        self.patch(replies, "PIECE_BYTES", 100)
        for path in ("/instances", "/v1/health/service/web"):
            transport = self.send(path)
            for count in (1, 2, 3):
                self.assertEqual(len(transport.value().partition(b"\r\n\r\n")[-1]), 100 * count)
                transport.producer.resumeProducing()
            for _ in range(100):
                transport.producer.resumeProducing()
            self.assertTrue(json.loads(transport.value().partition(b"\r\n\r\n")[-1]))

    def test_pipelined_requests_wait_for_the_client(self) -> None:
        """Pipelined requests are not answered faster than the client reads. A client that reads nothing is dropped."""
        said: list[str] = []
        self.patch(resource, "say", said.append)
        transport = self.send("/health", "/v1/catalog/services", "/health")
        self.assertEqual(transport.value().count(b" 200 OK"), 1)
        transport.producer.resumeProducing()
        self.cluster.advance(replies.IDLE_S + 1)
        self.assertEqual((transport.value().count(b" 200 OK"), transport.disconnected), (2, True))
        self.assertIn(transport.getPeer().host, said[0])


class HTTPTests(ServedCatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.transports: dict[object, StringTransport] = {}

    def send(self, target: str, *headers: str, local: str = "127.0.0.1", site: Any = None) -> Any:
        """Returns the connection."""
        site = site or CatalogSite(self.catalog, self.cluster.reactor)
        site.timeOut = None
        connection = site.buildProtocol(None)
        self.transports[connection] = StringTransport(IPv4Address("TCP", local, 8500))
        connection.makeConnection(self.transports[connection])
        connection.dataReceived("\r\n".join([f"GET {target} HTTP/1.0", *headers, "", ""]).encode("latin-1"))
        return connection

    def received(self, connection: Any) -> Any:
        """The JSON, or the status of an error; None if there is no response yet."""
        self.cluster.pump()
        head, _, body = self.transports[connection].value().partition(b"\r\n\r\n")
        return json.loads(body) if b" 200 " in head else int(head.split()[1]) if head else None

    def get(self, target: str) -> Any:
        self.cluster.pump()
        return self.received(self.send(target))

    def test_paths(self) -> None:
        """The lists can be narrowed, Prometheus gets only instances with ports, and errors have their status."""
        self.assertEqual(self.get("/services"), {"web": 4})
        self.assertEqual([each["port"] for each in self.get("/services/WEB?tag=v2")["instances"]], [8080])
        self.assertEqual((len(self.get("/prometheus")), self.get("/prometheus?service=db")), (3, []))
        labels = {"service": "web", f"{LABEL}tags": ",v2,", f"{LABEL}weight": "1", f"{LABEL}state": "passing"}
        self.assertEqual(self.get("/prometheus?tag=v2"), [{"targets": ["10.0.0.5:8080"], "labels": labels}])
        errors = ("/%ff", "/services/web?index=x", "/services/web?wait=5", "/instances?state=ill")
        self.assertEqual([self.get(each) for each in errors], [404, 400, 400, 400])
        unread = CatalogSite(Catalog(self.channel()), self.cluster.reactor)
        self.assertEqual(self.received(self.send("/prometheus", site=unread)), 503)

    def test_long_poll_ends_with_a_change_or_its_timeout(self) -> None:
        """A long poll ends with a real change of its service or after its time, and at once if its index is old."""
        before = self.get("/services/web")
        short, long = (self.send(f"/services/web?index={before['index']}&wait={each}") for each in ("1s", "1m"))
        new = self.send("/services/db?index=0")
        self.put("services/web/d", "10.0.0.5")
        self.put("services/db/a", "10.0.0.1")
        self.assertEqual((self.received(short), len(self.received(new)["instances"])), (None, 1))
        self.cluster.advance(1.1)
        self.assertEqual((self.received(short), self.received(long)), (before, None))
        self.delete("services/web/d")
        self.assertEqual(len(self.received(long)["instances"]), 3)
        self.assertEqual(self.get(f"/services/web?index={before['index']}"), self.received(long))

    def test_long_poll_ends_when_the_last_instance_goes(self) -> None:
        """A long poll ends when the last instance goes. A poll with the new index waits for the next instance."""
        self.add(DB)
        waiting = self.send(f"/services/db?index={self.get('/services/db')['index']}")
        self.remove(DB)
        self.assertEqual(self.received(waiting)["instances"], [])
        waiting = self.send(f"/services/db?index={self.get('/services/db')['index']}")
        self.assertIsNone(self.received(waiting))
        self.add(DB)
        self.assertEqual(len(self.received(waiting)["instances"]), 1)

    def test_long_poll_with_the_index_of_a_later_agent(self) -> None:
        """It waits, unless the cluster has not reached the index."""
        self.add(DB)
        waiting, foreign = (self.send(f"/services/web?index={self.catalog.latest_index + n}") for n in (0, 1))
        self.assertEqual((self.received(waiting), self.received(foreign)), (None, self.get("/services/web")))
        self.delete("services/web/d")
        self.assertEqual(len(self.received(waiting)["instances"]), 3)

    def test_long_polls_share_their_work(self) -> None:
        """A change is encoded once for all clients."""
        site = CatalogSite(self.catalog, self.cluster.reactor)
        polls = [self.send(f"/instances?index={self.catalog.latest_index}", site=site) for _ in range(20)]
        encoded, described = [], catalog.described
        self.patch(catalog, "described", lambda instance: encoded.append(instance) or described(instance))
        self.add(DB)
        self.assertEqual(({len(self.received(each)["instances"]) for each in polls}, len(encoded)), ({5}, 5))

    def test_client_leaves(self) -> None:
        """A long poll whose client has left leaves no timer, and gets no answer."""
        timers = set(self.cluster.reactor.getDelayedCalls())
        connection = self.send("/services/db?index=0")
        connection.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(set(self.cluster.reactor.getDelayedCalls()), timers)
        self.put("services/db/a", "10.0.0.1")
        self.assertIsNone(self.received(connection))

    def test_duplicates(self) -> None:
        """An address under two keys counts once."""
        self.put("services/web/old", "10.0.0.5:8080")
        self.assertEqual((self.get("/services"), len(self.get("/prometheus"))), ({"web": 4}, 3))

    def test_unhealthy_instances_are_listed_only_on_request(self) -> None:
        """Unhealthy instances are listed only if the request asks for them, and then with the reason."""
        self.sicken(DB, "<b>\ud800")
        disabled = Instance("web", "10.0.0.9:80")
        self.put(maintenance_key(disabled).decode(), '{"Reason": "new disk", "Since": "2026-01-01T00:00:00Z"}')
        self.assertEqual((self.get("/services"), self.get("/services?all")), ({"web": 4}, {"db": 1, "web": 5}))
        self.assertEqual((self.get("/services/db")["instances"], self.get("/prometheus?service=db")), ([], []))
        (sick,) = self.get("/services/db?all")["instances"]
        check = {"name": "tcp", "passing": False, "output": "<b>?", "since": None}
        self.assertEqual((sick["state"], sick["checks"], sick["reason"]), ("failing", [check], None))
        both = self.get("/instances?state=failing&state=maintenance")["instances"]
        self.assertEqual([each["address"] for each in both], [DB.address, disabled.address])
        self.assertEqual((both[-1]["reason"], both[-1]["state_since"]), ("new disk", "2026-01-01T00:00:00+00:00"))
        counts = [len(self.get(f"/instances{each}")["instances"]) for each in ("", "?all=false", "?all=1")]
        self.assertEqual(counts, [4, 4, 6])
        states = [each["labels"][f"{LABEL}state"] for each in self.get("/prometheus?all")]
        self.assertEqual(states, ["failing", "passing", "passing", "passing"])

    def test_long_poll_for_states(self) -> None:
        """New output of a check ends only the long polls that show it."""
        self.sicken(DB)
        paths = ("/services/db?all", "/instances?all", "/services/db?", "/instances?")
        polls = [self.send(f"{path}&index={self.get(path)['index']}") for path in paths]
        self.sicken(DB, "timeout")
        self.assertEqual(["timeout" in str(self.received(each)) for each in polls[:2]], [True, True])
        self.assertEqual([self.received(each) for each in polls[2:]], [None, None])
        self.add(DB)
        self.assertEqual([len(self.received(each)["instances"]) for each in polls[2:]], [1, 5])

    def test_several_tags(self) -> None:
        """An instance must have all of them."""
        self.add(Instance("web", "10.0.0.6:80", ["v2", "eu"]), Instance("web", "10.0.0.7:80", ["eu"]))
        self.assertEqual([each["host"] for each in self.get("/services/web?tag=v2&tag=eu")["instances"]], ["10.0.0.6"])

    def test_metadata(self) -> None:
        """JSON has it as it is, and Prometheus gets valid names, of which one without dashes keeps its own."""
        meta = {"a_b": "own", "a-b": "other", "1-x": "y"}
        self.add(Instance("db", DB.address, meta=meta, weight=5))
        (instance,) = self.get("/services/db")["instances"]
        self.assertEqual((instance["meta"], instance["weight"]), (meta, 5))
        (target,) = self.get("/prometheus?service=db")
        labels = {f"{LABEL}metadata_a_b": "own", f"{LABEL}metadata_1_x": "y", f"{LABEL}weight": "5"}
        self.assertLessEqual(labels.items(), target["labels"].items())

    def test_browsers(self) -> None:
        """A page cannot reach loopback by a name of its own, and no answer is taken for HTML."""
        browser = "User-Agent: Mozilla/5.0"
        for host, header, local, is_allowed in (
            ("page.example:8500", browser, "127.0.0.1", False),
            ("localhost.example", "Accept-Language: en", "127.0.0.1", False),
            ("[", browser, "127.0.0.1", False),
            ("localhost:8500", browser, "127.0.0.1", True),
            ("[::1]:8500", browser, "127.0.0.1", True),
            ("alias.example", "User-Agent: curl", "127.0.0.1", True),
            ("alias.example", "User-Agent: caf\xe9", "127.0.0.1", True),
            ("machine.example", browser, "10.0.0.1", True),
        ):
            connection = self.send("/services", f"Host: {host}", header, local=local)
            self.assertEqual(self.received(connection), {"web": 4} if is_allowed else 421, host)
            self.assertIn(b"nosniff", self.transports[connection].value())
