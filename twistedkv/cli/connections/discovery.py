"""Finds the servers of a domain by DNS (``--discovery-srv``).

Sources: etcd ``client/pkg/srv/srv.go`` (GetClient), ``etcdctl/ctlv3/command/global.go`` (endpointsFromFlagValue).
"""

from functools import partial

import click
from twisted.internet.interfaces import IReactorFromThreads

from twistedkv.cli.failures import CommandError
from twistedkv.cli.options import GlobalSettings
from twistedkv.protocols import srv
from twistedkv.scheduling.threads import in_thread


async def discover(settings: GlobalSettings, reactor: IReactorFromThreads) -> tuple[str, ...]:
    """The URLs in the SRV records of the domain ``settings.discovery_srv``, sorted by priority."""
    names = srv.names_by_scheme("etcd-client", settings.discovery_srv_name, settings.discovery_srv)
    urls: list[str] = []
    errors = []
    for scheme, name in names.items():
        try:
            records = await in_thread(reactor, partial(srv.look_up, name))
            records.sort(key=lambda record: (record.priority, -record.weight))
            urls += [f"{scheme}://{str(record.target).rstrip('.')}:{record.port}" for record in records]
        except LookupError as error:
            errors.append(str(error))
    if len(errors) == len(names):
        raise CommandError(f"dns lookup errors: {' and '.join(errors)}")
    if settings.insecure_discovery:
        return tuple(urls)
    for url in urls:
        if url.startswith("http://"):
            click.echo(f'ignoring discovered insecure endpoint "{url}"', err=True)
    return tuple(url for url in urls if url.startswith("https://"))
