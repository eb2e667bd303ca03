"""What ``tkv service serve`` answers by DNS."""

import socket
from collections import Counter
from collections.abc import Sequence
from contextlib import redirect_stderr
from io import StringIO
from ipaddress import ip_address
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.testing import StringTransport
from twisted.names import dns

from tests.support.discovery.servedcatalog import ServedCatalogCase
from tests.support.logs import logged_warnings
from twistedkv.agent.dns import answers, hosts
from twistedkv.agent.dns.responder import DNSResponder, TCPResponder
from twistedkv.agent.dns.wire import Address
from twistedkv.agent.nodes import Node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.hostcache import FRESH_S
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport

WEB = "web.service.internal"
DB = "db.service.internal"
ONE = f"10-0-0-5.{WEB}"
LOOPBACK = "127.0.0.1"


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


def shown(record: Any) -> str:
    """The address or the name in a record."""
    match record.type:
        case dns.CNAME:
            return str(record.payload.name)
        case dns.SRV:
            return str(record.payload.target)
    return str(ip_address(record.payload.address))


class DNSCase(ServedCatalogCase):
    """The machine's resolver knows the names in ``known``, and hangs for those in ``hung``."""

    def setUp(self) -> None:
        super().setUp()
        self.known: dict[str, list[str]] = {}
        self.hung: dict[str, Deferred[Sequence[Address]]] = {}
        self.looked_up: list[str] = []
        self.responder = self.responder_for(self.catalog)
        self.said = self.enterContext(redirect_stderr(StringIO()))

    def responder_for(self, catalog: Catalog) -> DNSResponder:
        return DNSResponder(
            catalog, "service.internal", self.cluster.reactor, self.look_up, "east", Node("n1", "10.0.0.9")
        )

    def look_up(self, name: str) -> Deferred[Sequence[Address]]:
        self.looked_up.append(name)
        if name in self.hung:
            return self.hung[name]
        if name in self.known:
            return succeed([ip_address(each) for each in self.known[name]])
        return fail(socket.gaierror(socket.EAI_NONAME, "unknown"))

    def send(self, data: bytes, udp_client: str | None = LOOPBACK) -> list[bytes]:
        """Returns a list that gets the response."""
        responses: list[bytes] = []
        self.responder.respond(data, responses.append, udp_client=udp_client)
        return responses

    def respond(self, data: bytes, udp_client: str | None = LOOPBACK) -> bytes:
        return b"".join(self.send(data, udp_client))

    def ask(self, *question: Any, udp_client: str | None = LOOPBACK, **options: int) -> Any:
        self.cluster.pump()
        return parsed(self.respond(query(*question, **options), udp_client))

    def addresses(self, name: str, kind: int = dns.A) -> list[str]:
        """The addresses and names in the answers, sorted."""
        return sorted(map(shown, self.ask(name, kind).answers))


class QueryTests(DNSCase):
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
        self.responder = self.responder_for(Catalog(self.channel()))
        self.assertEqual(self.ask(WEB).rCode, dns.ESERVER)

    def test_changes(self) -> None:
        """A cached answer ends with a change, but not with an outage."""
        self.assertEqual(self.addresses("db.service.internal"), [])
        for address in ("10.0.0.1", "10.0.0.2"):
            self.put("services/db/a", address)
            self.assertEqual(self.addresses("db.service.internal"), [address])
        warnings = logged_warnings(self)
        self.put("services/db/a", "{")
        self.assertEqual(self.ask("db.service.internal").rCode, dns.ENAME)
        self.assertIn("services/db/a", str(warnings))
        self.cluster.stop(1)
        self.cluster.advance(60)
        self.assertEqual((self.addresses(WEB), self.catalog.is_current), (["10.0.0.5"], False))

    def test_unusual_queries(self) -> None:
        """Other versions of EDNS, other operations and odd names get their errors, and a response gets nothing."""
        response, usual = self.ask(WEB, size=512, version=1), query(WEB)
        self.assertEqual((response.answers, response.additional[0].ttl), ([], 1 << 24))
        for data, code in (
            (usual[:2] + b"\x28" + usual[3:], dns.ENOTIMP),
            (usual[:-1], dns.EFORMAT),
            (usual[:11] + b"\2" + usual[12:] + 2 * query(WEB, size=512)[len(usual) :], dns.EFORMAT),
            (usual.replace(b"\x03web\x07", b"\x0bweb."), dns.EFORMAT),
        ):
            self.assertEqual(parsed(self.respond(data)).rCode, code)
        self.assertEqual(self.respond(self.respond(usual)), b"")

    def test_edns_is_echoed(self) -> None:
        """Errors have EDNS too, and its flag for DNSSEC is copied, or a resolver would conclude that we lack it."""
        usual = query(WEB, size=512)[:-4] + b"\x80\0\0\0"
        for data in (usual, usual[:2] + b"\x10" + usual[3:], usual.replace(b"\x03web\x07", b"\x0bweb.")):
            options = parsed(self.respond(data)).additional
            self.assertEqual([(each.type, each.ttl) for each in options], [(dns.OPT, 0x8000)])

    def test_damaged_queries(self) -> None:
        """A damaged query gets a well-formed response or none."""
        random = Random(1)
        for _ in range(3000):
            data = bytearray(query(WEB, dns.SRV, 512) + random.randbytes(20))
            data[-27] = random.randrange(50)  # the type of the additional record, which chooses a parser
            for _ in range(random.randrange(4)):
                data[random.randrange(len(data))] = random.choice((0, 1, 46, 64, 192, random.randrange(256)))
            response = self.respond(bytes(data[: random.randrange(150)]))
            if response:
                self.assertEqual((response[:2], len(parsed(response).queries)), (data[:2], response[5]))

    def test_tcp(self) -> None:
        """A connection takes several queries in any pieces, and is closed when it idles."""
        protocol, transport = TCPResponder(self.responder, self.cluster.reactor), StringTransport()
        protocol.makeConnection(transport)
        for byte in (len(query(ONE)).to_bytes(2) + query(ONE)) * 2:
            protocol.dataReceived(bytes([byte]))
        response = self.respond(query(ONE), None)
        self.assertEqual((transport.value(), transport.disconnecting), ((len(response).to_bytes(2) + response) * 2, 0))
        self.cluster.advance(11)
        self.assertTrue(transport.disconnecting)


class SizeTests(DNSCase):
    def add_many(self, count: int) -> list[Instance]:
        instances = [Instance("db", f"10.0.{number // 200}.{number % 200}:80") for number in range(count)]
        self.add(*instances)
        self.cluster.advance(1)
        return instances

    def test_offered_size(self) -> None:
        """UDP gets as many whole records as it has room for, but a public address gets only one packet."""
        self.add_many(400)
        for client, size, limit in (
            (LOOPBACK, 0, 512),
            (LOOPBACK, 100, 512),
            (LOOPBACK, 800, 800),
            (LOOPBACK, 4096, 4096),
            ("100.64.0.1", 4096, 4096),
            ("fe80::1%eth0", 4096, 4096),
            ("::ffff:10.0.0.1", 4096, 4096),
            ("11.0.0.1", 4096, 1232),
            ("::ffff:11.0.0.1", 4096, 1232),
        ):
            for kind, record_bytes in ((dns.A, 16), (dns.SRV, 31)):
                data = self.respond(query(DB, kind, size), client)
                response = parsed(data)
                self.assertIn(len(data), range(limit - record_bytes + 1, limit + 1), client)
                self.assertEqual((response.trunc, len(response.answers)), (1, int.from_bytes(data[6:8])))
                self.assertEqual(dns.OPT in [each.type for each in response.additional], bool(size))

    def test_all_with_addresses(self) -> None:
        """TCP and a large datagram have all instances with their addresses, also beyond the reach of pointers."""
        self.add_many(400)
        for client in (None, LOOPBACK):
            response = self.ask("_db._tcp.service.internal", dns.SRV, udp_client=client, size=65_535)
            self.assertEqual((response.trunc, len(response.answers)), (0, 400))
            found = {str(each.name): shown(each) for each in response.additional if each.type == dns.A}
            targets = map(shown, response.answers)
            self.assertEqual(found, {each: each.removesuffix(f".{DB}").replace("-", ".") for each in targets})

    def test_names_of_targets(self) -> None:
        """HAProxy asks for each of them after a change. That takes one pass over the service, not one for each."""
        instances, hosts_seen, label = self.add_many(50), [], answers._label
        self.patch(answers, "_label", lambda host: hosts_seen.append(host) or label(host))
        for each in instances:
            self.assertEqual(self.addresses(f"{each.host.replace('.', '-')}.{DB}"), [each.host])
        self.assertEqual(len(hosts_seen), 50)

    def test_stable_subset(self) -> None:
        """What does not fit is the same in each response, from each server, and after a change of another instance."""
        instances = self.add_many(100)
        for kind in (dns.A, dns.SRV):
            first = self.addresses(DB, kind)
            self.assertEqual([self.addresses(DB, kind) for _ in range(5)], [first] * 5)
            self.responder = self.responder_for(self.catalog)
            self.assertEqual(self.addresses(DB, kind), first)
        before = self.addresses(DB)
        gone = next(each for each in instances if each.host in before)
        self.remove(gone)
        self.assertEqual(set(before) - set(self.addresses(DB)), {gone.host})

    def test_some_with_addresses(self) -> None:
        """If only the SRV records fit, their order changes, but not which of them have their addresses."""
        self.add_many(20)
        responses = [self.ask(DB, dns.SRV, size=1232) for _ in range(20)]
        self.assertEqual({(each.trunc, len(each.answers)) for each in responses}, {(0, 20)})
        self.assertGreater(len({shown(each.answers[0]) for each in responses}), 1)
        (found,) = {tuple((str(each.name), shown(each)) for each in one.additional[:-1]) for one in responses}
        self.assertIn(len(found), range(5, 20))
        self.assertEqual(dict(found), {f"{address.replace('.', '-')}.{DB}": address for _, address in found})

    def test_addresses_for_haproxy(self) -> None:
        """HAProxy would discard truncated addresses. A resolver that offers as little is still told to use TCP."""
        self.add_many(40)
        bare = query(DB, dns.A, 512)
        with_dnssec, with_cookie = bare[:-4] + b"\x80\0\0\0", bare[:-2] + b"\0\x0c\0\x0a\0\x08" + bytes(8)
        responses = [parsed(self.respond(each)) for each in (bare, with_dnssec, with_cookie)]
        self.assertEqual([(each.trunc, len(each.answers)) for each in responses], [(0, 29), (1, 29), (1, 29)])

    def test_compressed_targets(self) -> None:
        """RFC 2782: targets are not compressed, except in a response that tells the client to ask again by TCP."""
        self.add_many(30)
        whole, compressed = (self.respond(query(DB, dns.SRV, size)) for size in (2048, 1232))
        self.assertEqual((parsed(whole).trunc, whole.count(b"\x02db\x07service\x08internal\0")), (0, 31))
        self.assertEqual(parsed(compressed).trunc, 1)
        self.assertEqual(sorted(map(shown, parsed(compressed).answers)), sorted(map(shown, parsed(whole).answers)))

    def test_long_alias(self) -> None:
        """A CNAME that does not fit is left to TCP."""
        host, tag = ".".join(["h" * 62] * 4), ".".join(["t" * 57] * 4)
        self.add(Instance("db", host, [tag]))
        self.assertEqual((self.ask(f"{tag}.{DB}").trunc, self.addresses(f"{tag}.{DB}")), (1, []))
        self.assertEqual([shown(each) for each in self.ask(f"{tag}.{DB}", udp_client=None).answers], [host])


class NameTests(DNSCase):
    def setUp(self) -> None:
        super().setUp()
        self.primary = Instance("db", "10.0.1.1:5432", ["Primary", "v1.2"], weight=9)
        self.replica = Instance("db", "10.0.1.2:5432", ["replica"])
        self.add(self.primary, self.replica, Instance("db", "[fd00::2]:5432", ["replica"]))

    def test_tags(self) -> None:
        """A tag selects instances in both of Consul's forms, in any case, and may have dots."""
        for name in (f"primary.{DB}", f"PRIMARY.{DB}", f"v1.2.{DB}", "_db._primary.service.internal"):
            self.assertEqual(self.addresses(name), ["10.0.1.1"], name)
            self.assertEqual(self.addresses(name, dns.SRV), [f"10-0-1-1.{DB}"], name)
        self.assertEqual(self.addresses(f"replica.{DB}", dns.AAAA), ["fd00::2"])

    def test_underscores(self) -> None:
        """A service with underscores has all its names, and so has a tag with a comma."""
        for service in ("my_db", "_db"):
            self.add(Instance(service, "10.0.2.1:5432", ["a,b"]))
            for name in (service, f"a,b.{service}", f"_{service}._tcp", f"_{service}._a,b"):
                (target,) = self.addresses(f"{name}.service.internal", dns.SRV)
                self.assertEqual(self.addresses(target), ["10.0.2.1"], name)

    def test_missing_names(self) -> None:
        """RFC 8020: a name is NXDOMAIN only if no name is below it."""
        for name, code in (
            (f"2.{DB}", dns.OK),
            ("_primary.service.internal", dns.OK),
            (f"v1.{DB}", dns.ENAME),
            (f"a.primary.{DB}", dns.ENAME),
            (f"primary.{WEB}", dns.ENAME),
            ("_web._primary.service.internal", dns.ENAME),
        ):
            response = self.ask(name)
            (soa,) = response.authority
            self.assertEqual((response.rCode, response.answers, str(soa.name)), (code, [], "service.internal"), name)

    def test_failing_instance_keeps_only_its_own_name(self) -> None:
        """A failing instance keeps only its own name, and only while its service has a passing instance."""
        self.sicken(self.primary)
        self.assertEqual((self.addresses(DB), self.ask(f"primary.{DB}").rCode), (["10.0.1.2"], dns.ENAME))
        self.assertEqual(self.addresses(f"10-0-1-1.{DB}"), ["10.0.1.1"])
        self.sicken(self.replica)
        self.sicken(Instance("db", "[fd00::2]:5432"))
        self.assertEqual([self.ask(each).rCode for each in (DB, f"10-0-1-1.{DB}")], [dns.ENAME] * 2)

    def test_number_of_indexed_services(self) -> None:
        """A service that was dropped at the limit is indexed again."""
        self.patch(answers, "MAX_INDEXED_SERVICES", 1)
        names = (f"primary.{DB}", f"v2.{WEB}", f"replica.{DB}")
        self.assertEqual([self.addresses(each) for each in names], [["10.0.1.1"], ["10.0.0.5"], ["10.0.1.2"]])

    def test_weights(self) -> None:
        """SRV records have them, and the first address follows them."""
        self.assertEqual(sorted(each.payload.weight for each in self.ask(DB, dns.SRV).answers), [1, 1, 9])
        firsts = Counter(shown(parsed(self.respond(query(DB))).answers[0]) for _ in range(1000))
        self.assertIn(firsts["10.0.1.2"], range(30, 200))  # 100 is expected; the bounds are seven deviations away


class HostNameTests(DNSCase):
    def setUp(self) -> None:
        super().setUp()
        self.known = {"a.example": ["10.1.0.1", "fd00::a"], "b.example": ["10.1.0.2"], "short": ["10.1.0.3"]}
        self.add(Instance("db", "a.example:5432"))
        self.cluster.pump()

    def test_single_host_name_gets_a_cname(self) -> None:
        """A single host name gets a CNAME, followed by the addresses of its target, also as SRV's additional record."""
        for kind, address in ((dns.A, "10.1.0.1"), (dns.AAAA, "fd00::a")):
            records = [(str(each.name), shown(each)) for each in self.ask(DB, kind).answers]
            self.assertEqual(records, [(DB, "a.example"), ("a.example", address)])
        for kind in (dns.CNAME, dns.ALL_RECORDS, dns.SRV):
            self.assertEqual(self.addresses(DB, kind), ["a.example"])
        self.assertEqual([each.ttl for each in self.ask(DB).answers], [0, 1])  # a cached CNAME would hide SRV
        additional = self.ask(DB, dns.SRV).additional
        self.assertEqual([(str(each.name), shown(each)) for each in additional], [("a.example", "10.1.0.1")])
        self.assertEqual(self.looked_up, ["a.example"])

    def test_several_hosts_get_addresses(self) -> None:
        """Several hosts get addresses and no CNAME, as does a name without a dot.

        If no host has an address, one of them is the CNAME.
        """
        self.add(Instance("db", "b.example:5432"), Instance("db", "10.0.0.1:5432"), Instance("cache", "short"))
        self.add(Instance("far", "x.example"), Instance("far", "y.example"))
        self.assertEqual(self.addresses(DB), ["10.0.0.1", "10.1.0.1", "10.1.0.2"])
        self.assertEqual(self.addresses(DB, dns.CNAME), [])
        self.assertEqual(self.addresses("cache.service.internal"), ["10.1.0.3"])
        self.assertIn(self.addresses("far.service.internal"), (["x.example"], ["y.example"]))

    def test_names_in_the_domain_are_resolved_in_the_catalog(self) -> None:
        """Host names in the agent's own domain are followed in the catalog, through its changes.

        A loop adds nothing.
        """
        self.add(Instance("one", "two.service.internal"), Instance("two", "one.service.internal"))
        self.assertEqual(self.addresses("one.service.internal"), [])
        self.add(Instance("two", f"v2.{WEB}"))
        self.cluster.advance(1.1)
        self.assertEqual((self.addresses("one.service.internal"), self.looked_up), (["10.0.0.5"], []))

    def test_changed_address(self) -> None:
        """Old addresses are looked up again. They outlast a failure of the resolver, but not the end of their name."""
        self.assertIn("10.1.0.1", self.addresses(DB))
        self.known["a.example"] = ["10.1.0.9"]
        self.cluster.advance(FRESH_S + 1)
        self.assertEqual(self.addresses(DB), ["10.1.0.9", "a.example"])
        self.hung["a.example"] = fail(socket.gaierror(socket.EAI_AGAIN, "no server"))
        self.cluster.advance(FRESH_S + 1)
        self.assertEqual(self.addresses(DB), ["10.1.0.9", "a.example"])
        self.known, self.hung = {}, {}
        self.cluster.advance(FRESH_S + 1)
        self.assertEqual((self.addresses(DB), self.said.getvalue().count("a.example")), (["a.example"], 1))

    def test_waiting(self) -> None:
        """Queries share one look-up and wait for it, while others are answered. Only so many wait."""
        self.patch(hosts, "MAX_WAITING_QUERIES", 2)
        self.hung["a.example"] = Deferred()
        first, second, third = (self.send(query(DB, kind)) for kind in (dns.A, dns.AAAA, dns.SRV))
        self.assertEqual((first, second, len(third), self.addresses(ONE)), ([], [], 1, ["10.0.0.5"]))
        self.hung["a.example"].callback([ip_address("10.1.0.1")])
        self.assertEqual([shown(each) for each in parsed(*first).answers], ["a.example", "10.1.0.1"])
        self.assertEqual((len(second), self.looked_up), (1, ["a.example"]))

    def test_hung_resolver_delays_only_the_first_queries(self) -> None:
        """A hung resolver delays only the first queries, and the number of running look-ups is limited."""
        names = [f"h{number}.example" for number in range(2 * hosts.MAX_LOOK_UPS)]
        self.hung = {name: Deferred() for name in names}
        self.add(Instance("many", "10.0.0.1"), *(Instance("many", name) for name in names))
        self.cluster.pump()
        responses = self.send(query("many.service.internal"))
        self.cluster.advance(hosts.MAX_WAIT_S + 0.1)
        self.assertEqual([shown(each) for each in parsed(*responses).answers], ["10.0.0.1"])
        self.cluster.advance(FRESH_S + 1)
        self.assertEqual(self.addresses("many.service.internal"), ["10.0.0.1"])
        self.assertEqual(len(self.looked_up), hosts.MAX_LOOK_UPS)

    def test_number_of_names(self) -> None:
        """At the limit, the oldest name is forgotten."""
        self.patch(hosts, "MAX_NAMES", 1)
        self.add(Instance("other", "b.example"))
        for name, kind in ((DB, dns.A), ("other.service.internal", dns.A), (DB, dns.AAAA)):
            self.assertEqual(len(self.addresses(name, kind)), 2)
        self.assertEqual(self.looked_up, ["a.example", "b.example", "a.example"])


class ConsulTests(DNSCase):
    """The names and the instances of Consul's agents."""

    def on_node(self, node: str, service_id: str, *tags: str, **details: Any) -> Instance:
        consul = {"Name": "db", "Node": node, "NodeAddress": "10.0.1.1", "ID": service_id, **details}
        return Instance("db", "10.0.0.7:5432", tags, weight=9, consul=consul)

    def test_datacenter(self) -> None:
        """Only the agent's own datacenter is served, and the targets of SRV records stay in the domain of the query."""
        self.assertEqual(self.addresses("v2.web.service.EAST.internal"), ["10.0.0.5"])
        self.assertEqual(
            self.addresses("_web._v2.service.east.internal", dns.SRV), ["10-0-0-5.web.service.east.internal"]
        )
        self.assertEqual(self.addresses("10-0-0-5.web.service.east.internal"), ["10.0.0.5"])
        response = self.ask("db.service.east.internal")
        self.assertEqual((response.rCode, str(response.authority[0].name)), (dns.ENAME, "service.east.internal"))
        self.assertEqual(self.ask("web.service.west.internal").rCode, dns.EREFUSED)

    def test_nodes(self) -> None:
        """A node has its agent's address, also while it is down, and its name can have dots."""
        name = "n2.lan.node.internal"
        self.assertEqual((self.ask(name).rCode, self.addresses("n1.node.east.internal")), (dns.ENAME, ["10.0.0.9"]))
        self.put("service-status/db/+n2", HealthReport(self.on_node("n2.lan", "a"), is_retained=True).encoded())
        self.cluster.advance(2)
        self.assertEqual((self.addresses(name), self.ask("lan.node.internal").rCode), (["10.0.1.1"], dns.OK))
        self.assertEqual(self.ask(DB).rCode, dns.ENAME)

    def test_host_below_the_domain_of_nodes(self) -> None:
        """A host name that is no node is looked up as before."""
        self.known["db.node.internal"] = ["10.0.2.2"]
        self.add(Instance("db", "db.node.internal:1"), Instance("db", "n1.node.internal:1"))
        self.assertEqual(self.addresses(DB), ["10.0.0.9", "10.0.2.2"])

    def test_shared_address(self) -> None:
        """An address is listed once, and has the tags of all its instances, whatever text those are."""
        for instance in (self.on_node("n1", "a", "x"), self.on_node("n2", "a", "x", "y", "first\nsecond")):
            self.put(f"services/db/{instance.node}", instance.encoded())
        for name in (DB, f"x.{DB}", f"y.{DB}", f"first\nsecond.{DB}"):
            self.assertEqual(self.addresses(name, dns.SRV), [f"10-0-0-7.{DB}"])

    def test_warning(self) -> None:
        """An instance with a warning stays, with its weight for warnings, unless another check fails."""
        instance, warning = self.on_node("n1", "a", Weights={"Warning": 2}), CheckResult("a", False, is_warning=True)
        self.put("service-status/db/a", HealthReport(instance, (warning,)).encoded())
        self.assertEqual([each.payload.weight for each in self.ask(DB, dns.SRV).answers], [2])
        self.assertEqual(self.addresses(f"10-0-0-7.{DB}"), ["10.0.0.7"])
        self.put("service-status/db/a", HealthReport(instance, (warning, CheckResult("b", False))).encoded())
        self.assertEqual(self.ask(DB).rCode, dns.ENAME)
