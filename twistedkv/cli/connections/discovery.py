"""Finds the servers of a domain by DNS (``--discovery-srv``).

Sources: etcd ``client/pkg/srv/srv.go`` (GetClient), ``etcdctl/ctlv3/command/global.go`` (endpointsFromFlagValue).
"""

from __future__ import annotations

from typing import Any, Final

import click
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IResolver
from twisted.names import dns
from twisted.names.client import createResolver
from twisted.names.error import AuthoritativeDomainError, DNSNameError, DomainError, ResolverError

from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings

_SERVICES: Final = (("https", "etcd-client-ssl"), ("http", "etcd-client"))
_TIMEOUTS_S: Final = (1, 3)  # of each attempt
_NOT_FOUND: Final = (AuthoritativeDomainError, DNSNameError)


async def discover(chosen: GlobalSettings, resolver: IResolver | None = None) -> tuple[str, ...]:
    """The URLs in the SRV records of the domain ``chosen.discovery_srv``, sorted by priority."""
    resolver = resolver or createResolver()
    suffix = f"-{chosen.discovery_srv_name}" if chosen.discovery_srv_name else ""
    urls: list[str] = []
    errors = []
    for scheme, service in _SERVICES:
        name = f"_{service}{suffix}._tcp.{chosen.discovery_srv}"
        try:
            urls += [f"{scheme}://{address}" for address in await _look_up(resolver, name)]
        except (*_NOT_FOUND, DomainError, ResolverError, TimeoutError, OSError) as error:
            reason = "no such host" if isinstance(error, _NOT_FOUND) else f"no answer ({type(error).__name__})"
            errors.append(f"{name}: {reason}")
    if len(errors) == len(_SERVICES):
        raise CommandError(f"dns lookup errors: {' and '.join(errors)}")
    if chosen.insecure_discovery:
        return tuple(urls)
    for url in urls:
        if url.startswith("http://"):
            click.echo(f'ignoring discovered insecure endpoint "{url}"', err=True)
    return tuple(url for url in urls if url.startswith("https://"))


async def _look_up(resolver: IResolver, name: str) -> list[str]:
    """Host and port of each SRV record."""
    answers: Any = await resolver.lookupService(name, timeout=_TIMEOUTS_S)
    records = [record.payload for record in answers[0] if isinstance(record.payload, dns.Record_SRV)]
    if not records:
        raise DNSNameError
    records.sort(key=lambda record: (record.priority, -record.weight))
    return [f"{str(record.target).rstrip('.')}:{record.port}" for record in records]
