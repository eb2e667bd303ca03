"""The addresses that a member advertises if it listens on all interfaces."""

import socket
from collections.abc import Iterator
from ipaddress import ip_address

import ifaddr
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedkv.config import addresses
from twistedkv.config.addresses import own_addresses, reachable
from twistedkv.config.urls import MemberURL


class AddressTests(SynchronousTestCase):
    def have(self, *found: str | tuple[str, int, int]) -> None:
        """Give this machine these addresses, and no route to other networks."""

        def no_route(family: socket.AddressFamily) -> Iterator[str]:
            raise OSError("Network is unreachable")

        ips = [ifaddr.IP(each, 24, "eth0") for each in found]
        self.patch(addresses, "_outgoing", no_route)
        self.patch(ifaddr, "get_adapters", lambda: [ifaddr.Adapter("eth0", "eth0", ips)])

    def test_order_of_addresses(self) -> None:
        """All but loopback and link-local ones, those of the wildcard's version of IP first."""
        self.have("127.0.0.1", ("::1", 0, 0), ("fe80::1", 0, 2), ("fd00::7", 0, 0), "10.1.2.3")
        self.assertEqual(own_addresses("0.0.0.0"), ["10.1.2.3", "fd00::7"])
        self.assertEqual(own_addresses("::"), ["fd00::7", "10.1.2.3"])

    def test_own_addresses_can_be_listened_on(self) -> None:
        """The addresses of the machine that runs this test are in a form that sockets accept."""
        found = own_addresses("0.0.0.0")
        if not found:
            raise SkipTest("this machine has only loopback and link-local addresses")
        for address in found:
            family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
            with socket.socket(family) as listener:
                listener.bind((address, 0))

    def test_wildcards_are_not_advertised(self) -> None:
        """Wildcards are replaced by an address of this machine, or loopback if it has no other."""
        same = (MemberURL("https", "10.0.0.1", 1), MemberURL("https", "localhost", 2))
        self.assertEqual(reachable(same), same)
        wide = (MemberURL("https", "0.0.0.0", 3), MemberURL("https", "::", 4))
        self.have("127.0.0.1", "10.1.2.3")
        self.assertEqual(reachable(wide), (MemberURL("https", "10.1.2.3", 3), MemberURL("https", "10.1.2.3", 4)))
        self.have("127.0.0.1")
        self.patch(addresses, "is_own", lambda host: True)
        self.assertEqual(reachable(wide), (MemberURL("https", "127.0.0.1", 3), MemberURL("https", "::1", 4)))

    def test_loopback_without_ipv6(self) -> None:
        """A machine that lacks ::1 reaches a server on [::] with IPv4."""
        self.patch(addresses, "is_own", lambda host: host != "::1")
        self.assertEqual(addresses.loopback("::"), "127.0.0.1")
