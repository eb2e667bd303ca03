"""The lookup of SRV records follows resolv.conf(5), with real name servers on loopback ports."""

from pathlib import Path

from dns import rcode
from twisted.trial.unittest import SynchronousTestCase

from tests.support.discovery.zones import name_server, silent_name_server, srv, use_name_servers
from twistedkv.protocols.srv import look_up, system_resolver

NAME = "_etcd-client._tcp.kv"


def ports(name: str = NAME) -> list[int]:
    return [record.port for record in look_up(name)]


class LookUpTests(SynchronousTestCase):
    def test_search_list(self) -> None:
        """The search continues after a domain that lacks the name, has no SRV record for it, or fails."""
        zone = {f"{NAME}.wildcard": rcode.NOERROR, f"{NAME}.broken": rcode.SERVFAIL, f"{NAME}.local": [srv("a", 1)]}
        use_name_servers(self, name_server(self, zone), settings="search other wildcard broken local")
        self.assertEqual(ports(), [1])

    def test_order(self) -> None:
        """A name with fewer dots than ndots is searched first. A name with a final dot is never searched."""
        server = name_server(self, {NAME: [srv("a", 1)], f"{NAME}.local": [srv("a", 2)]})
        use_name_servers(self, server, settings="domain local")
        self.assertEqual(ports(), [1])
        use_name_servers(self, server, settings="search local\noptions ndots:5")
        self.assertEqual((ports(), ports(f"{NAME}.")), ([2], [1]))

    def test_next_name_server(self) -> None:
        """The next name server is asked after one that fails, refuses or is silent, for each name of the search."""
        failing = [name_server(self, {}, status) for status in (rcode.SERVFAIL, rcode.REFUSED)]
        working = name_server(self, {f"{NAME}.local": [srv("a", 1)]})
        use_name_servers(self, *failing, silent_name_server(self), working, settings="search local").timeout = 0.3
        self.assertEqual(ports(), [1])

    def test_failure_is_reported(self) -> None:
        """A name server's failure is not mistaken for a missing name."""
        use_name_servers(self, name_server(self, {NAME: rcode.SERVFAIL}), settings="search local")
        self.assertIn("SERVFAIL", str(self.assertRaises(LookupError, ports)))

    def test_invalid_name(self) -> None:
        """A name that DNS cannot represent is an ordinary failure."""
        use_name_servers(self, name_server(self, {}))
        self.assertRaises(LookupError, ports, "a..b")

    def test_name_servers_of_the_file(self) -> None:
        """The name servers come from resolv.conf; the default is this machine's."""
        path = Path(self.mktemp())
        path.write_text("# none\nsearch x\nnameserver 192.0.2.1\nnameserver\nnameserver 2001:db8::1 # two\n")
        self.assertEqual(system_resolver(str(path)).nameservers, ["192.0.2.1", "2001:db8::1"])
        self.assertEqual(system_resolver(f"{path}-missing").nameservers, ["127.0.0.1"])
