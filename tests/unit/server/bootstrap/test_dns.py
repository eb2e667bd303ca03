"""DNS discovery of the members of a new cluster, with a real name server on a loopback port."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.zones import name_server, silent_name_server, srv, use_hosts, use_name_servers
from twistedkv.config.load import load_config
from twistedkv.config.urls import InitialCluster
from twistedkv.server.bootstrap.dns import discover_members
from twistedkv.server.bootstrap.plan import BootstrapError, new_cluster

DOMAIN = "example.com"
SECURE, PLAIN = "_etcd-server-ssl._tcp.example.com", "_etcd-server._tcp.example.com"


class DiscoveryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.records: dict[str, list[str]] = {}
        use_name_servers(self, name_server(self, self.records))
        hosts = {"a": ["10.0.0.1"], "b": ["10.0.0.2", "fd00::2"], "c": ["10.0.0.3"]}
        use_hosts(self, {f"{name}.{DOMAIN}": addresses for name, addresses in hosts.items()})

    def publish(self, name: str, *records: str) -> None:
        self.records[name] = list(records)

    def discover_members(self, own: str = "https://10.0.0.1:2380", **options: str) -> InitialCluster:
        flags = {"name": "m", "discovery-srv": DOMAIN, "initial-advertise-peer-urls": own}
        config = load_config(flags | {name.replace("_", "-"): text for name, text in options.items()}, {})
        return discover_members(config)

    def refusal(self, **options: str) -> str:
        error = self.assertRaises(BootstrapError, self.discover_members, **options)
        self.assertNotIn("\n", str(error))
        return str(error)

    def test_members(self) -> None:
        """The record with one of our addresses is this member, and the others get numbers as names."""
        self.publish(SECURE, srv("c.example.com"), srv("a.example.com"), srv("b.example.com"))
        cluster = self.discover_members()
        self.assertEqual(
            str(cluster), "m=https://a.example.com:2380,0=https://b.example.com:2380,1=https://c.example.com:2380"
        )

    def test_all_members_reckon_the_same_cluster(self) -> None:
        """All members find themselves, whatever name they advertise, and compute the same ids."""
        self.publish(SECURE, srv("b.example.com"), srv("c.example.com"), srv("a.example.com"))
        foundings = []
        for own in ("https://10.0.0.1:2380", "https://[fd00::2]:2380", "https://c.example.com:2380"):
            cluster = self.discover_members(own)
            foundings.append(new_cluster(cluster, "m", "t"))
        self.assertEqual(len({founding.member_id for founding in foundings}), 3)
        self.assertEqual(len({founding.cluster_id for founding in foundings}), 1)

    def test_port_tells_members_of_one_host_apart(self) -> None:
        """Members on the same host are told apart by their ports."""
        self.publish(SECURE, srv("a.example.com", 1), srv("a.example.com", 2380))
        cluster = self.discover_members()
        self.assertEqual(str(cluster), "0=https://a.example.com:1,m=https://a.example.com:2380")

    def test_service_name(self) -> None:
        """--discovery-srv-name selects other records."""
        self.publish("_etcd-server-ssl-two._tcp.example.com", srv("a.example.com"))
        cluster = self.discover_members(discovery_srv_name="two")
        self.assertEqual(str(cluster), "m=https://a.example.com:2380")

    def test_plaintext(self) -> None:
        """Records for http are only used if plaintext is allowed, together with those for https."""
        self.publish(PLAIN, srv("a.example.com"))
        text = self.refusal()
        self.assertIn("--discovery-srv is 'example.com', which names http://a.example.com:2380", text)
        self.assertIn("--allow-plaintext", text)
        cluster = self.discover_members("http://10.0.0.1:2380", allow_plaintext="true")
        self.assertEqual(str(cluster), "m=http://a.example.com:2380")
        self.publish(SECURE, srv("b.example.com"))
        cluster = self.discover_members("http://10.0.0.1:2380", allow_plaintext="true")
        self.assertEqual(str(cluster), "0=https://b.example.com:2380,m=http://a.example.com:2380")

    def test_scheme_mismatch(self) -> None:
        """A record for this member with the other scheme is reported."""
        self.publish(PLAIN, srv("a.example.com"), srv("b.example.com"))
        text = self.refusal(allow_plaintext="true")
        self.assertIn("bootstrap at http://a.example.com:2380 from DNS for _etcd-server has scheme mismatch", text)
        self.assertIn("expected peer https://10.0.0.1:2380", text)

    def test_not_among_them(self) -> None:
        """If no record is for this member, the error has the addresses that were expected."""
        self.publish(SECURE, srv("b.example.com"), srv("c.example.com"))
        text = self.refusal()
        self.assertIn('cannot find local etcd member "m" in SRV records', text)
        self.assertIn("https://10.0.0.1:2380", text)

    def test_no_records(self) -> None:
        """If there are no records, the error has both names that were queried."""
        text = self.refusal()
        self.assertIn("error querying DNS SRV records of --discovery-srv example.com", text)
        self.assertIn(f"{SECURE}: no such host; {PLAIN}: no such host", text)

    def test_silent_name_server(self) -> None:
        """A name server that does not answer is reported."""
        use_name_servers(self, silent_name_server(self)).timeout = 0.01
        text = self.refusal()
        self.assertIn(f"{SECURE}: no answer", text)
        self.assertIn(f"{PLAIN}: no answer", text)

    def test_target_without_an_address(self) -> None:
        """A member whose address cannot be resolved yet is included."""
        self.publish(SECURE, srv("a.example.com"), srv("later.example.com"))
        cluster = self.discover_members()
        self.assertEqual(str(cluster), "m=https://a.example.com:2380,0=https://later.example.com:2380")

    def test_numbers_are_nobodys_name(self) -> None:
        """Another member does not get a number that is this member's name."""
        self.publish(SECURE, srv("a.example.com"), srv("b.example.com"), srv("c.example.com"))
        cluster = self.discover_members(name="1")
        self.assertEqual(list(cluster), ["1", "0", "2"])

    def test_record_that_leads_nowhere(self) -> None:
        """An invalid target is refused."""
        self.publish(SECURE, srv(""))
        text = self.refusal()
        self.assertIn(f"the SRV records of {SECURE} lead to ':2380'", text)


class SystemHostsTests(SynchronousTestCase):
    def test_hosts_file(self) -> None:
        """The addresses of targets come from the system, so a name in the hosts file needs no name server."""
        use_name_servers(self, name_server(self, {PLAIN: [srv("localhost")]}))
        flags = {"name": "m", "discovery-srv": DOMAIN, "initial-advertise-peer-urls": "http://127.0.0.1:2380"}
        self.assertEqual(str(discover_members(load_config(flags, {}))), "m=http://localhost:2380")
