"""Finds the servers of a domain by DNS (``--discovery-srv``).

Sources: etcd ``client/pkg/srv/srv.go`` (GetClient), ``etcdctl/ctlv3/command/global.go`` (endpointsFromFlagValue).
"""

from typing import Final

import click
from twisted.internet.interfaces import IResolver
from twisted.names.client import createResolver
from twisted.names.error import DNSNameError

from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings
from twistedkv.protocols import srv

_TIMEOUTS_S: Final = (1, 3)  # A query has one attempt for each of these timeouts.


async def discover(settings: GlobalSettings, resolver: IResolver | None = None) -> tuple[str, ...]:
    """The URLs in the SRV records of the domain ``settings.discovery_srv``, sorted by priority."""
    resolver = resolver or createResolver()
    names = srv.names_by_scheme("etcd-client", settings.discovery_srv_name, settings.discovery_srv)
    urls: list[str] = []
    errors = []
    for scheme, name in names.items():
        try:
            urls += [f"{scheme}://{address}" for address in await _look_up(resolver, name)]
        except srv.LOOKUP_ERRORS as error:
            reason = "no such host" if isinstance(error, srv.NOT_FOUND) else f"no answer ({type(error).__name__})"
            errors.append(f"{name}: {reason}")
    if len(errors) == len(names):
        raise CommandError(f"dns lookup errors: {' and '.join(errors)}")
    if settings.insecure_discovery:
        return tuple(urls)
    for url in urls:
        if url.startswith("http://"):
            click.echo(f'ignoring discovered insecure endpoint "{url}"', err=True)
    return tuple(url for url in urls if url.startswith("https://"))


async def _look_up(resolver: IResolver, name: str) -> list[str]:
    """Host and port of each SRV record."""
    records = await srv.look_up(resolver, name, _TIMEOUTS_S)
    if not records:
        raise DNSNameError
    records.sort(key=lambda record: (record.priority, -record.weight))
    return [f"{str(record.target).rstrip('.')}:{record.port}" for record in records]
