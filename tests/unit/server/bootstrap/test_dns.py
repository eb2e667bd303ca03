"""DNS discovery of the members of a new cluster, with a real name server on a loopback port."""

import socket
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.names import dns, hosts
from twisted.names.client import Resolver
from twisted.names.server import DNSServerFactory
from twisted.trial.unittest import SynchronousTestCase, TestCase

from tests.support.discovery.zones import Zone, srv
from twistedkv.config.load import load_config
from twistedkv.config.urls import InitialCluster
from twistedkv.server.bootstrap import dns as discovery
from twistedkv.server.bootstrap.dns import discover_members, system_resolver
from twistedkv.server.bootstrap.plan import BootstrapError, new_cluster

DOMAIN = "example.com"
SECURE, PLAIN = "_etcd-server-ssl._tcp.example.com", "_etcd-server._tcp.example.com"


class DiscoveryTests(TestCase):
    timeout = 30

    def setUp(self) -> None:
        self.records: dict[bytes, list[Any]] = {
            b"a.example.com": [dns.Record_A("10.0.0.1")],
            b"b.example.com": [dns.Record_A("10.0.0.2"), dns.Record_AAAA("fd00::2")],
            b"c.example.com": [dns.Record_A("10.0.0.3")],
        }
        authority = Zone(self.records)
        port = trial_reactor.listenUDP(  # type: ignore[attr-defined]
            0, dns.DNSDatagramProtocol(DNSServerFactory([authority])), interface="127.0.0.1"
        )
        self.addCleanup(port.stopListening)
        self.resolver = Resolver(servers=[("127.0.0.1", port.getHost().port)], reactor=trial_reactor)

    def publish(self, name: str, *records: dns.Record_SRV) -> None:
        self.records[name.encode()] = list(records)

    def discover_members(self, own: str = "https://10.0.0.1:2380", **options: str) -> Deferred[InitialCluster]:
        flags = {"name": "m", "discovery-srv": DOMAIN, "initial-advertise-peer-urls": own}
        config = load_config(flags | {name.replace("_", "-"): text for name, text in options.items()}, {})
        return Deferred.fromCoroutine(discover_members(config, self.resolver))

    @inlineCallbacks
    def refusal(self, waiting: Deferred[InitialCluster]) -> Any:
        error = yield self.assertFailure(waiting, BootstrapError)
        self.assertNotIn("\n", str(error))
        return str(error)

    @inlineCallbacks
    def test_members(self) -> Any:
        """The record with one of our addresses is this member, and the others get numbers as names."""
        self.publish(SECURE, srv("c.example.com"), srv("a.example.com"), srv("b.example.com"))
        cluster = yield self.discover_members()
        self.assertEqual(
            str(cluster), "m=https://a.example.com:2380,0=https://b.example.com:2380,1=https://c.example.com:2380"
        )

    @inlineCallbacks
    def test_all_members_reckon_the_same_cluster(self) -> Any:
        """All members find themselves, whatever name they advertise, and compute the same ids."""
        self.publish(SECURE, srv("b.example.com"), srv("c.example.com"), srv("a.example.com"))
        foundings = []
        for own in ("https://10.0.0.1:2380", "https://[fd00::2]:2380", "https://c.example.com:2380"):
            cluster = yield self.discover_members(own)
            foundings.append(new_cluster(cluster, "m", "t"))
        self.assertEqual(len({founding.member_id for founding in foundings}), 3)
        self.assertEqual(len({founding.cluster_id for founding in foundings}), 1)

    @inlineCallbacks
    def test_port_tells_members_of_one_host_apart(self) -> Any:
        """Members on the same host are told apart by their ports."""
        self.publish(SECURE, srv("a.example.com", 1), srv("a.example.com", 2380))
        cluster = yield self.discover_members()
        self.assertEqual(str(cluster), "0=https://a.example.com:1,m=https://a.example.com:2380")

    @inlineCallbacks
    def test_service_name(self) -> Any:
        """--discovery-srv-name selects other records."""
        self.publish("_etcd-server-ssl-two._tcp.example.com", srv("a.example.com"))
        cluster = yield self.discover_members(discovery_srv_name="two")
        self.assertEqual(str(cluster), "m=https://a.example.com:2380")

    @inlineCallbacks
    def test_plaintext(self) -> Any:
        """Records for http are only used if plaintext is allowed, together with those for https."""
        self.publish(PLAIN, srv("a.example.com"))
        text = yield self.refusal(self.discover_members())
        self.assertIn("--discovery-srv is 'example.com', which names http://a.example.com:2380", text)
        self.assertIn("--allow-plaintext", text)
        cluster = yield self.discover_members("http://10.0.0.1:2380", allow_plaintext="true")
        self.assertEqual(str(cluster), "m=http://a.example.com:2380")
        self.publish(SECURE, srv("b.example.com"))
        cluster = yield self.discover_members("http://10.0.0.1:2380", allow_plaintext="true")
        self.assertEqual(str(cluster), "0=https://b.example.com:2380,m=http://a.example.com:2380")

    @inlineCallbacks
    def test_scheme_mismatch(self) -> Any:
        """A record for this member with the other scheme is reported."""
        self.publish(PLAIN, srv("a.example.com"), srv("b.example.com"))
        text = yield self.refusal(self.discover_members(allow_plaintext="true"))
        self.assertIn("bootstrap at http://a.example.com:2380 from DNS for _etcd-server has scheme mismatch", text)
        self.assertIn("expected peer https://10.0.0.1:2380", text)

    @inlineCallbacks
    def test_not_among_them(self) -> Any:
        """If no record is for this member, the error has the addresses that were expected."""
        self.publish(SECURE, srv("b.example.com"), srv("c.example.com"))
        text = yield self.refusal(self.discover_members())
        self.assertIn('cannot find local etcd member "m" in SRV records', text)
        self.assertIn("https://10.0.0.1:2380", text)

    @inlineCallbacks
    def test_no_records(self) -> Any:
        """If there are no records, the error has both names that were queried."""
        text = yield self.refusal(self.discover_members())
        self.assertIn("error querying DNS SRV records of --discovery-srv example.com", text)
        self.assertIn(f"{SECURE}: no such name; {PLAIN}: no such name", text)

    @inlineCallbacks
    def test_silent_name_server(self) -> Any:
        """A name server that does not answer is reported."""
        silent = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.addCleanup(silent.close)
        silent.bind(("127.0.0.1", 0))
        self.resolver = Resolver(servers=[silent.getsockname()], reactor=trial_reactor)
        self.patch(discovery, "TIMEOUTS_S", (0.01,))
        text = yield self.refusal(self.discover_members())
        self.assertIn(f"{SECURE}: no answer; {PLAIN}: no answer", text)

    @inlineCallbacks
    def test_target_without_an_address(self) -> Any:
        """A member whose address cannot be resolved yet is included."""
        self.publish(SECURE, srv("a.example.com"), srv("later.example.com"))
        cluster = yield self.discover_members()
        self.assertEqual(str(cluster), "m=https://a.example.com:2380,0=https://later.example.com:2380")

    @inlineCallbacks
    def test_numbers_are_nobodys_name(self) -> Any:
        """Another member does not get a number that is this member's name."""
        self.publish(SECURE, srv("a.example.com"), srv("b.example.com"), srv("c.example.com"))
        cluster = yield self.discover_members(name="1")
        self.assertEqual(list(cluster), ["1", "0", "2"])

    @inlineCallbacks
    def test_record_that_leads_nowhere(self) -> Any:
        """An invalid target is refused."""
        self.publish(SECURE, srv(""))
        text = yield self.refusal(self.discover_members())
        self.assertIn(f"the SRV records of {SECURE} lead to ':2380'", text)


class SystemResolverTests(SynchronousTestCase):
    def test_name_servers_of_the_file(self) -> None:
        """The name servers come from resolv.conf; the default is this machine's."""
        path = Path(self.mktemp())
        path.write_text("# none\nsearch x\nnameserver 192.0.2.1\nnameserver\nnameserver 2001:db8::1 # two\n")
        resolver: Any = system_resolver(object(), str(path))
        self.assertEqual(resolver.resolvers[-1].servers, [("192.0.2.1", 53), ("2001:db8::1", 53)])
        resolver = system_resolver(object(), str(path) + "-missing")
        self.assertEqual(resolver.resolvers[-1].servers, [("127.0.0.1", 53)])

    def test_hosts_file(self) -> None:
        """A name in the hosts file needs no name server."""
        path = Path(self.mktemp())  # A minimal system has no /etc/hosts.
        path.write_text("127.0.0.1 localhost\n")
        self.patch(hosts, "Resolver", partial(hosts.Resolver, bytes(path)))
        resolver = system_resolver(object(), "/nonexistent")
        answers, _, _ = self.successResultOf(resolver.lookupAddress("localhost"))
        self.assertEqual(answers[0].payload.dottedQuad(), "127.0.0.1")
