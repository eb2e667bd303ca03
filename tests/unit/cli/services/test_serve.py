"""What ``tkv service serve`` answers by DNS and HTTP."""

from __future__ import annotations

import json
from random import Random
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.names import dns
from twisted.python.failure import Failure

from tests.support.logs import logged_warnings
from tests.support.memorycommands import MemoryCommandCase
from twistedkv.cli.services.dns import Responder, TCPResponder
from twistedkv.cli.services.web import CatalogSite
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.changes import Change

WEB = "web.service.internal"


def query(name: str, kind: int = dns.A, size: int = 0, version: int = 0, cls: int = dns.IN) -> bytes:
    """With a size, it has EDNS."""
    message = dns.Message(7, recDes=1)
    message.queries = [dns.Query(name.encode(), kind, cls)]
    message.additional = [dns.RRHeader(b"", dns.OPT, size, version << 16, dns.UnknownRecord(b""))] if size else []
    return bytes(message.toStr())


def parsed(data: bytes | None) -> Any:
    message = dns.Message()
    message.fromStr(data or b"")
    return message


class CatalogCase(MemoryCommandCase):
    def setUp(self) -> None:
        super().setUp()
        self.put("services/web/a", '{"Addr": "10.0.0.5:8080", "Tags": ["v2"]}')
        for name, address in (("b", "[fd00::1]:81"), ("c", "http://c.example"), ("d", "10.0.0.5")):
            self.put(f"services/web/{name}", address)
        self.catalog = Catalog(self.channel())
        self.responder = Responder(self.catalog, "service.internal")
        self.run_now(self.catalog.__aenter__())

    def tearDown(self) -> None:
        self.run_now(self.catalog.__aexit__(None, None, None))
        super().tearDown()

    def ask(self, *question: Any, over_tcp: bool = False, **options: int) -> Any:
        self.cluster.pump()
        return parsed(self.responder.respond(query(*question, **options), over_tcp))

    def addresses(self, name: str) -> list[str]:
        return [each.payload.dottedQuad() for each in self.ask(name).answers]


class DNSTests(CatalogCase):
    def test_addresses(self) -> None:
        """Each address is there once, under the name in the case in which it was asked."""
        self.assertEqual(self.addresses(WEB), ["10.0.0.5"])
        response = self.ask("wEb.SERVICE.internal", dns.AAAA)
        (record,) = response.answers
        self.assertEqual((response.id, response.auth, response.recDes, response.recAv), (7, 1, 1, 0))
        self.assertEqual((record.name.name, record.payload), (b"wEb.SERVICE.internal", dns.Record_AAAA("fd00::1", 1)))

    def test_srv(self) -> None:
        """Instances with a port are there under both names, and their targets resolve as the response says."""
        for name in (WEB, "_web._tcp.service.internal"):
            response = self.ask(name, dns.SRV)
            targets = {each.payload.port: str(each.payload.target) for each in response.answers}
            self.assertEqual(targets, {8080: f"10-0-0-5.{WEB}", 81: f"fd{1:030}.{WEB}", 80: "c.example"})
            self.assertEqual(len(response.additional), 2)
            for each in response.additional:
                self.assertEqual(self.ask(str(each.name), each.type).answers, [each])

    def test_no_answer(self) -> None:
        """Missing names, missing types and foreign names differ, and only the first two may be cached."""
        for name, kind, code in (
            ("db.service.internal", dns.A, dns.ENAME),
            (f"10-0-0-6.{WEB}", dns.A, dns.ENAME),
            ("a.b._tcp.service.internal", dns.A, dns.ENAME),
            (WEB, dns.TXT, dns.OK),
            ("service.internal", dns.A, dns.OK),
            ("_tcp.service.internal", dns.SRV, dns.OK),
            ("web.myservice.internal", dns.A, dns.EREFUSED),
            ("", dns.NS, dns.EREFUSED),
            ("service.internal", dns.AXFR, dns.EREFUSED),
        ):
            response = self.ask(name, kind)
            found = (response.rCode, response.answers, [each.type for each in response.authority])
            self.assertEqual(found, (code, [], [] if code == dns.EREFUSED else [dns.SOA]), name)
        self.assertEqual(self.ask(WEB, cls=dns.CH).rCode, dns.EREFUSED)
        self.catalog.is_loaded = False
        self.assertEqual(self.ask(WEB).rCode, dns.ESERVER)

    def test_changes(self) -> None:
        """A cached answer ends with a change, even at a revision that a restore repeats, but not with an outage."""
        self.assertEqual(self.addresses("db.service.internal"), [])
        revision = self.put("services/db/a", "10.0.0.1")
        self.assertEqual(self.addresses("db.service.internal"), ["10.0.0.1"])
        self.catalog._changed(Change(b"services/db/a", b"10.0.0.2", revision, None))
        self.assertEqual(self.addresses("db.service.internal"), ["10.0.0.2"])
        warnings = logged_warnings(self)
        self.put("services/db/a", "{")
        self.assertEqual(self.ask("db.service.internal").rCode, dns.ENAME)
        self.assertIn("services/db/a", str(warnings))
        self.cluster.stop(1)
        self.cluster.advance(60)
        self.assertEqual((self.addresses(WEB), self.catalog.is_current), (["10.0.0.5"], False))

    def test_long_answers(self) -> None:
        """UDP gets as many whole records as fit, beginning with any, and TCP gets all with their addresses."""
        for number in range(400):
            self.put(f"services/big/{number}", f"10.0.{number // 200}.{number % 200}:80")
        self.cluster.advance(1)
        for size, limit in ((0, 512), (100, 512), (800, 800), (4096, 1232)):
            data = self.responder.respond(query("big.service.internal", dns.A, size), False) or b""
            response = parsed(data)
            self.assertIn(len(data), range(limit - 15, limit + 1))
            found = (response.trunc, len(response.answers), [each.type for each in response.additional])
            self.assertEqual(found, (1, int.from_bytes(data[6:8]), [dns.OPT] * bool(size)))
        self.assertGreater(len({self.addresses("big.service.internal")[0] for _ in range(10)}), 1)
        response = self.ask("_big._tcp.service.internal", dns.SRV, over_tcp=True)
        self.assertEqual((response.trunc, len(response.answers)), (0, 400))
        self.assertEqual(
            {str(each.name) for each in response.additional}, {str(each.payload.target) for each in response.answers}
        )

    def test_unusual_queries(self) -> None:
        """Other versions of EDNS, other operations and odd names get their errors, and a response gets nothing."""
        response, usual = self.ask(WEB, size=512, version=1), query(WEB)
        self.assertEqual((response.answers, response.additional[0].ttl), ([], 1 << 24))
        for data, code in (
            (usual[:2] + b"\x28" + usual[3:], dns.ENOTIMP),
            (usual[:-1], dns.EFORMAT),
            (usual.replace(b"\x03web\x07", b"\x0bweb."), dns.EFORMAT),
        ):
            self.assertEqual(parsed(self.responder.respond(data, False)).rCode, code)
        self.assertIsNone(self.responder.respond(self.responder.respond(usual, False) or b"", False))

    def test_edns_is_echoed(self) -> None:
        """Errors have EDNS too, and its flag for DNSSEC is copied, or a resolver would conclude that we lack it."""
        usual = query(WEB, size=512)[:-4] + b"\x80\0\0\0"
        for data in (usual, usual[:2] + b"\x10" + usual[3:], usual.replace(b"\x03web\x07", b"\x0bweb.")):
            options = parsed(self.responder.respond(data, False)).additional
            self.assertEqual([(each.type, each.ttl) for each in options], [(dns.OPT, 0x8000)])

    def test_damaged_queries(self) -> None:
        """A damaged query gets a well-formed response or none."""
        random = Random(1)
        for _ in range(3000):
            data = bytearray(query(WEB, dns.SRV, 512) + random.randbytes(20))
            data[-27] = random.randrange(50)  # the type of the additional record, which chooses a parser
            for _ in range(random.randrange(4)):
                data[random.randrange(len(data))] = random.choice((0, 1, 46, 64, 192, random.randrange(256)))
            if response := self.responder.respond(bytes(data[: random.randrange(150)]), False):
                self.assertEqual((response[:2], len(parsed(response).queries)), (data[:2], response[5]))

    def test_tcp(self) -> None:
        """A connection takes several queries in any pieces, and is closed when it idles."""
        protocol, transport = TCPResponder(self.responder), StringTransport()
        self.patch(protocol, "callLater", self.cluster.reactor.callLater)
        protocol.makeConnection(transport)
        for byte in (len(query(WEB)).to_bytes(2) + query(WEB)) * 2:
            protocol.dataReceived(bytes([byte]))
        response = self.responder.respond(query(WEB), True) or b""
        self.assertEqual((transport.value(), transport.disconnecting), ((len(response).to_bytes(2) + response) * 2, 0))
        self.cluster.advance(11)
        self.assertTrue(transport.disconnecting)


class HTTPTests(CatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.transports: dict[object, StringTransport] = {}

    def send(self, target: str) -> Any:
        """Returns the connection."""
        site: Any = CatalogSite(self.catalog, self.cluster.reactor)
        site.timeOut = None
        connection = site.buildProtocol(None)
        self.transports[connection] = StringTransport()
        connection.makeConnection(self.transports[connection])
        connection.dataReceived(f"GET {target} HTTP/1.0\r\n\r\n".encode())
        return connection

    def received(self, connection: Any) -> Any:
        """The JSON, or the status of an error; None if there is no response yet."""
        self.cluster.pump()
        head, _, body = self.transports[connection].value().partition(b"\r\n\r\n")
        return json.loads(body) if b" 200 " in head else int(head.split()[1]) if head else None

    def get(self, target: str) -> Any:
        return self.received(self.send(target))

    def test_paths(self) -> None:
        """The lists can be narrowed, Prometheus gets only instances with ports, and errors have their status."""
        self.assertEqual(self.get("/services"), {"web": 4})
        self.assertEqual([each["port"] for each in self.get("/services/WEB?tag=v2")["instances"]], [8080])
        self.assertEqual((len(self.get("/prometheus")), self.get("/prometheus?service=db")), (3, []))
        labels = {"service": "web", "__meta_twistedkv_tags": ",v2,"}
        self.assertEqual(self.get("/prometheus?tag=v2"), [{"targets": ["10.0.0.5:8080"], "labels": labels}])
        errors = [self.get(each) for each in ("/%ff", "/services/web?index=x", "/services/web?wait=5")]
        self.catalog.is_loaded = False
        self.assertEqual([*errors, self.get("/prometheus")], [404, 400, 400, 503])

    def test_long_poll(self) -> None:
        """It ends with a real change of its service or after its time, and at once if its index is old."""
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

    def test_client_leaves(self) -> None:
        """A long poll whose client has left leaves nothing behind, even at the moment of a change."""
        for name in ("quiet", "db"):
            connection = self.send(f"/services/{name}?index=0")
            self.catalog._changed(Change(b"services/db/a", b"10.0.0.1" if name == "db" else None, 9, None))
            connection.connectionLost(Failure(ConnectionDone()))
            self.assertEqual((self.received(connection), self.catalog._waiting), (None, {}))
