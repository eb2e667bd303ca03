"""DNS discovery (``--discovery-srv``): finds the members of a new cluster in SRV records.

Each record of ``_etcd-server-ssl._tcp.<domain>`` is a member with an https URL, each record of
``_etcd-server._tcp.<domain>`` one with an http URL. Records have no member names. This member recognizes its own record
by the target's address, and gives the others numbers as names. All members compute the same ids, because these only
depend on the URLs.

Sources: etcd ``client/pkg/srv/srv.go``, ``server/embed/config.go`` (GetDNSClusterNames). Unlike etcd, this includes
targets whose address cannot be resolved, sorts the records, and checks all addresses of a name. Otherwise the members
could disagree about the cluster. Search domains are not supported.
"""

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple

from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IResolver
from twisted.logger import Logger
from twisted.names import dns, hosts
from twisted.names.client import Resolver
from twisted.names.resolve import ResolverChain

from twistedkv.config.options import Config
from twistedkv.config.urls import InitialCluster, MemberURL, parse_url
from twistedkv.protocols import srv
from twistedkv.scheduling.reactor import Reactor
from twistedkv.server.bootstrap.plan import BootstrapError

RESOLVER_FILE: Final = "/etc/resolv.conf"
TIMEOUTS_S: Final = (1, 3, 6)  # The timeouts of the successive attempts of one query.
LOCAL_NAME_SERVER: Final = "127.0.0.1"  # The default according to resolv.conf(5).

_log = Logger()


class _Target(NamedTuple):
    url: MemberURL
    service: str


def system_resolver(reactor: Reactor, file: str = RESOLVER_FILE) -> IResolver:
    """A resolver that uses ``/etc/hosts``, then the name servers in ``file``. Blocks while it reads the files."""
    try:
        lines = Path(file).read_text(errors="replace").splitlines()
    except OSError as error:
        _log.warn("cannot read {file}: {error}", file=file, error=error)
        lines = []
    words = [line.split() for line in lines]
    listed = [word[1] for word in words if len(word) > 1 and word[0] == "nameserver"]
    servers = [(address, dns.PORT) for address in listed] or [(LOCAL_NAME_SERVER, dns.PORT)]
    resolver: IResolver = ResolverChain([hosts.Resolver(), Resolver(servers=servers, reactor=reactor)])
    return resolver


async def discover_members(config: Config, resolver: IResolver) -> InitialCluster:
    """Find the members in the SRV records of ``config.discovery_srv``. This member gets its configured name.

    Raises:
        BootstrapError: there are no records, none is for this member, or one has an http URL and that is not allowed.
    """
    names = srv.names_by_scheme("etcd-server", config.discovery_srv_name, config.discovery_srv)
    targets: list[_Target] = []
    reasons = []
    for scheme, name in names.items():
        try:
            targets += await _targets(resolver, name, scheme)
        except srv.LOOKUP_ERRORS as error:
            reason = "no such name" if isinstance(error, srv.NOT_FOUND) else str(error) or type(error).__name__
            # The text of a TimeoutError is only the query.
            reason = "no answer" if isinstance(error, TimeoutError) else reason
            reasons.append(f"{name}: {reason}")
            _log.info("no SRV records of {name}: {reason}", name=name, reason=reason)
    if not targets:
        text = "; ".join(reasons) or "they have no targets"
        raise BootstrapError(f"error querying DNS SRV records of --discovery-srv {config.discovery_srv}: {text}")
    plaintext = config.allow_plaintext or not all(url.secure for url in config.initial_advertise_peer_urls)
    for url, _ in targets:
        if not url.secure and not plaintext:
            raise BootstrapError(
                f"--discovery-srv is '{config.discovery_srv}', which names {url}: expected SRV records of "
                f"{names['https'].partition('.')[0]}._tcp, or --allow-plaintext for traffic that anyone can read"
            )
    ours = await _own_addresses(resolver, config.initial_advertise_peer_urls)
    return await _named(config.name, targets, ours, resolver)


async def _named(
    name: str, targets: Iterable[_Target], ours: dict[tuple[str, int], MemberURL], resolver: IResolver
) -> InitialCluster:
    members: dict[str, tuple[MemberURL, ...]] = {}
    mismatch = ""
    for url, service in targets:
        addresses = await _addresses(resolver, url.host)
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


async def _targets(resolver: IResolver, name: str, scheme: str) -> list[_Target]:
    """The targets of a name's SRV records, sorted and without duplicates.

    Raises:
        BootstrapError: a record has an invalid target.
    """
    records = {
        (record.priority, record.weight, str(record.target).rstrip("."), record.port)
        for record in await srv.look_up(resolver, name, TIMEOUTS_S)
    }
    targets: dict[_Target, None] = {}
    for _, _, host, port in sorted(records):
        try:
            url = parse_url(f"{scheme}://{host}:{port}")
        except ValueError as error:
            raise BootstrapError(f"the SRV records of {name} lead to '{host}:{port}', but {error}") from error
        targets[_Target(url, name.partition(".")[0])] = None
    return list(targets)


async def _own_addresses(resolver: IResolver, urls: Iterable[MemberURL]) -> dict[tuple[str, int], MemberURL]:
    """This member's URLs by address and port."""
    return {(address, url.port): url for url in urls for address in await _addresses(resolver, url.host)}


async def _addresses(resolver: IResolver, host: str) -> list[str]:
    """The host's name and its IP addresses, normalized for comparison."""
    with suppress(ValueError):
        return [str(ip_address(host))]
    found = [host.lower()]  # Equal names match even if they cannot be resolved.
    for lookup in (resolver.lookupAddress, resolver.lookupIPV6Address):
        try:
            sections: Any = await lookup(host, TIMEOUTS_S)
        except srv.LOOKUP_ERRORS as error:
            _log.debug("no address of {host}: {error}", host=host, error=str(error) or type(error).__name__)
            continue
        for record in (answer.payload for answer in sections[0]):
            if isinstance(record, dns.Record_A | dns.Record_AAAA) and record.address:
                found.append(str(ip_address(record.address)))
    return found
