"""The addresses of this machine, for a member that listens on all interfaces or joins a cluster.

They are read from the kernel, and not looked up by the machine's name, because DNS may be slow or unavailable.
"""

import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from twistedkv.config.urls import MemberURL, is_address, parse_url

# These addresses are reserved for documentation (RFC 5737, RFC 3849).
_EXTERNAL: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}


def is_wildcard(host: str) -> bool:
    """Whether listening on ``host`` means listening on all interfaces."""
    return is_address(host) and ip_address(host).is_unspecified


def is_local(url: MemberURL) -> bool:
    """Whether only this machine can reach a server at ``url``."""
    return url.is_socket or is_loopback(url.host)


def is_loopback(host: str) -> bool:
    """Whether ``host`` is ``localhost`` or a loopback address. Other names are not looked up."""
    return ip_address(host).is_loopback if is_address(host) else host.lower() == "localhost"


def own_addresses(host: str) -> list[str]:
    """The addresses at which other machines can reach a server that listens on the wildcard ``host``, best guess first.

    Addresses of the wildcard's IP version come first. Empty if there is no network.
    """
    found: list[str] = []
    families = (socket.AF_INET, socket.AF_INET6)
    for family in families if ip_address(host).version == 4 else reversed(families):
        for find in (_outgoing, _assigned):
            with suppress(OSError):  # There is no route, or the kernel lacks this address family.
                found += find(family)
    addresses = (address for address in map(ip_address, found) if not address.is_loopback and not address.is_link_local)
    return list(dict.fromkeys(map(str, addresses)))


def address_towards(urls: Sequence[str]) -> str:
    """The address from which this machine reaches these URLs; empty if it does not. Sends nothing to them."""
    for url in map(parse_url, urls):
        with suppress(OSError):
            family, kind, _, _, address = socket.getaddrinfo(url.host, url.port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0])
    return ""


def is_own(host: str) -> bool:
    """Whether this machine has the address ``host``, or one that this host name resolves to."""
    with suppress(OSError, UnicodeError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return True
    return False


def reachable(urls: Sequence[MemberURL]) -> tuple[MemberURL, ...]:
    """The URLs to advertise for a server that listens on ``urls``, with wildcards replaced by a real address.

    Sockets are only included if there is nothing else.
    """
    of_network = [url for url in urls if not url.is_socket]
    return tuple(_without_wildcard(url) for url in of_network or urls)


def to_open(urls: Sequence[MemberURL]) -> list[MemberURL]:
    """The URLs to open ports for, in this order. Both wildcards mean the same, so one of them is enough for a port.

    A wildcard is opened last, because it can do without IPv6 where another URL has the port on an IPv6 address.
    """
    ipv6_ports = {url.port for url in urls if is_wildcard(url.host) and ":" in url.host}
    merged = [url._replace(host="::") if is_wildcard(url.host) and url.port in ipv6_ports else url for url in urls]
    return sorted(dict.fromkeys(merged), key=lambda url: is_wildcard(url.host))


def loopback(host: str) -> str:
    """The address at which this machine itself can reach a server that listens on the wildcard ``host``."""
    return "::1" if ip_address(host).version == 6 and is_own("::1") else "127.0.0.1"


def _without_wildcard(url: MemberURL) -> MemberURL:
    if not is_wildcard(url.host):
        return url
    addresses = own_addresses(url.host)
    return url._replace(host=addresses[0] if addresses else loopback(url.host))


def _outgoing(family: socket.AddressFamily) -> Iterator[str]:
    """The source address for traffic to other networks. Connecting a UDP socket sends nothing."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((_EXTERNAL[family], 9))
        yield probe.getsockname()[0]


def _assigned(family: socket.AddressFamily) -> Iterator[str]:
    """The addresses of all interfaces."""
    from ifaddr import get_adapters  # The import is deferred, because it is only needed to listen on all interfaces.

    for adapter in get_adapters():
        for found in adapter.ips:
            if found.is_IPv4 == (family == socket.AF_INET):
                yield found.ip if isinstance(found.ip, str) else found.ip[0]
