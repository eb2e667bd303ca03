"""The lookup of SRV records for ``--discovery-srv``, which members and ``tkv`` share.

Source: etcd ``client/pkg/srv/srv.go``. dnspython is slow to import, so import this module only when it is used.
"""

from io import StringIO
from typing import Final

from dns.exception import DNSException
from dns.rdtypes.IN.SRV import SRV
from dns.resolver import NXDOMAIN, NoAnswer, NoNameservers, NoResolverConfiguration, Resolver

_ATTEMPTS: Final = 2  # For each name server, as in resolv.conf(5).


def names_by_scheme(service: str, suffix: str, domain: str) -> dict[str, str]:
    """The DNS names that list the https and the http URLs of a service, such as ``etcd-client``.

    Args:
        suffix: the value of ``--discovery-srv-name``; it may be empty.
    """
    rest = f"-{suffix}._tcp.{domain}" if suffix else f"._tcp.{domain}"
    return {"https": f"_{service}-ssl{rest}", "http": f"_{service}{rest}"}


def look_up(name: str) -> list[SRV]:
    """Return the SRV records of a name, with the system's name servers and search list. Blocks.

    Raises:
        LookupError: there are none, or the lookup has failed. The message says why.
    """
    reason = "no such host"
    try:
        resolver = system_resolver()
        # dnspython's own search would end at a domain that fails, or that has a wildcard record of another type.
        names = [] if name.endswith(".") else [f"{name}.{domain}" for domain in resolver.search or [resolver.domain]]
        names.insert(0 if name.count(".") >= (resolver.ndots or 0) else len(names), name)
        lifetime_s = _ATTEMPTS * len(resolver.nameservers) * resolver.timeout
        for each in dict.fromkeys(text.rstrip(".") for text in names):
            try:
                return list(resolver.resolve(each, "SRV", lifetime=lifetime_s))
            except (NXDOMAIN, NoAnswer, NoNameservers) as error:
                reason = str(error) if isinstance(error, NoNameservers) else reason
    except (DNSException, ValueError) as error:
        reason = f"no answer ({error})"
    raise LookupError(f"{name}: {reason}")


def system_resolver(file: str = "/etc/resolv.conf") -> Resolver:
    """The resolver that ``file`` describes. Without name servers there, it asks this machine's."""
    try:
        return Resolver(file)
    except NoResolverConfiguration:
        return Resolver(StringIO("nameserver 127.0.0.1"))
