"""DNS discovery (``--discovery-srv``): finds the members of a new cluster in SRV records.

Each record of ``_etcd-server-ssl._tcp.<domain>`` is a member with an https URL, each record of
``_etcd-server._tcp.<domain>`` one with an http URL. Records have no member names. This member recognizes its own record
by the target's address, and gives the others numbers as names. All members compute the same ids, because these only
depend on the URLs.

Sources: etcd ``client/pkg/srv/srv.go``, ``server/embed/config.go`` (GetDNSClusterNames). Unlike etcd, this includes
targets whose address cannot be resolved, sorts the records, and checks all addresses of a name. Otherwise the members
could disagree about the cluster.
"""

import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.config.urls import InitialCluster, MemberURL, parse_url
from twistedkv.protocols import srv
from twistedkv.server.bootstrap.plan import BootstrapError

_log = Logger()


class _Target(NamedTuple):
    url: MemberURL
    service: str


def discover_members(config: Config) -> InitialCluster:
    """Find the members in the SRV records of ``config.discovery_srv``. This member gets its configured name. Blocks.

    Raises:
        BootstrapError: there are no records, none is for this member, or one has an http URL and that is not allowed.
    """
    names = srv.names_by_scheme("etcd-server", config.discovery_srv_name, config.discovery_srv)
    targets: list[_Target] = []
    reasons = []
    for scheme, name in names.items():
        try:
            targets += _targets(name, scheme)
        except LookupError as error:
            reasons.append(str(error))
            _log.info("no SRV records of {reason}", reason=reasons[-1])
    if not targets:
        text = "; ".join(reasons)
        raise BootstrapError(f"error querying DNS SRV records of --discovery-srv {config.discovery_srv}: {text}")
    plaintext = config.allow_plaintext or not all(url.secure for url in config.initial_advertise_peer_urls)
    for url, _ in targets:
        if not url.secure and not plaintext:
            raise BootstrapError(
                f"--discovery-srv is '{config.discovery_srv}', which names {url}: expected SRV records of "
                f"{names['https'].partition('.')[0]}._tcp, or --allow-plaintext for traffic that anyone can read"
            )
    urls = config.initial_advertise_peer_urls
    return _named(config.name, targets, {(address, url.port): url for url in urls for address in _addresses(url.host)})


def _named(name: str, targets: Iterable[_Target], ours: dict[tuple[str, int], MemberURL]) -> InitialCluster:
    members: dict[str, tuple[MemberURL, ...]] = {}
    mismatch = ""
    for url, service in targets:
        addresses = _addresses(url.host)
        own = next((ours[address, url.port] for address in addresses if (address, url.port) in ours), None)
        if own is not None and own.scheme != url.scheme:
            mismatch = (
                f"bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {own}: "
                "expected the same in --initial-advertise-peer-urls"
            )
            continue
        key = name if own is not None else _next_number(members, name)
        members[key] = (*members.get(key, ()), url)
    if name not in members:
        urls = ",".join(map(str, dict.fromkeys(ours.values())))
        raise BootstrapError(
            mismatch
            or f'cannot find local etcd member "{name}" in SRV records: expected one that leads to an address of '
            f"--initial-advertise-peer-urls, {urls}"
        )
    return InitialCluster(members)


def _next_number(members: dict[str, tuple[MemberURL, ...]], name: str) -> str:
    """An unused name for another member."""
    return next(text for text in map(str, range(len(members) + 2)) if text not in members and text != name)


def _targets(name: str, scheme: str) -> list[_Target]:
    """The targets of a name's SRV records, sorted and without duplicates.

    Raises:
        BootstrapError: a record has an invalid target.
    """
    records = {(each.priority, each.weight, str(each.target).rstrip("."), each.port) for each in srv.look_up(name)}
    targets: dict[_Target, None] = {}
    for _, _, host, port in sorted(records):
        try:
            url = parse_url(f"{scheme}://{host}:{port}")
        except ValueError as error:
            raise BootstrapError(f"the SRV records of {name} lead to '{host}:{port}', but {error}") from error
        targets[_Target(url, name.partition(".")[0])] = None
    return list(targets)


def _addresses(host: str) -> list[str]:
    """The host's name and its IP addresses, normalized for comparison."""
    with suppress(ValueError):
        return [str(ip_address(host))]
    found = [host.lower()]  # Equal names match even if they cannot be resolved.
    with suppress(OSError, UnicodeError):
        found += [str(ip_address(address[0])) for *_, address in socket.getaddrinfo(host, None)]
    return found
