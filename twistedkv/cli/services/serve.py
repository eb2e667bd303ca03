"""``service serve``: answers questions about services by DNS and HTTP."""

from __future__ import annotations

import re
from contextlib import ExitStack, suppress
from ipaddress import ip_address

import click
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError

from twistedkv.agent.http.consul.resource import DEFAULT_DATACENTER
from twistedkv.agent.http.service import HTTPService
from twistedkv.agent.listening import ListeningService, reserve_descriptors
from twistedkv.agent.messages import say
from twistedkv.agent.supervisor import SignalForwarder, run_until
from twistedkv.agent.supervisor.readiness import notify_ready
from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.services.listing import reading_instances
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.session import connected
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.transport.channel import Channel


def _listen_address(_: click.Context, __: click.Parameter, text: str | None) -> tuple[str, int] | None:
    if text is None:
        return None
    host, _colon, port = text.rpartition(":")
    host = "127.0.0.1" if host in ("", "localhost") else host.strip("[]")
    with suppress(ValueError):
        if 0 <= int(port) <= 0xFFFF:
            return str(ip_address(host)), int(port)
    raise click.BadParameter(f"{text!r} is not an IP address with a port, such as 127.0.0.1:8600")


def _datacenter(_: click.Context, __: click.Parameter, name: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_-]+", name):
        raise click.BadParameter(f"{name!r} cannot be a datacenter; use letters, digits, _ and -")
    return name


@click.command(cls=Command, example="service serve --dns 127.0.0.1:8600 --http 127.0.0.1:8500")
@click.option("--dns", metavar="IP:PORT", callback=_listen_address, help="Address for DNS, over UDP and TCP.")
@click.option("--http", metavar="IP:PORT", callback=_listen_address, help="Address for the JSON and Consul APIs.")
@click.option("--domain", default="service.internal", show_default=True, help="The domain of the services in DNS.")
@click.option(
    "--datacenter",
    metavar="NAME",
    default=DEFAULT_DATACENTER,
    show_default=True,
    callback=_datacenter,
    help="The datacenter that Consul's clients see.",
)
@connected
async def serve(
    channel: Channel, dns: tuple[str, int] | None, http: tuple[str, int] | None, domain: str, datacenter: str
) -> None:
    """Serve service discovery over DNS and HTTP.

    Responses are served from memory, and reflect the last known state while the cluster is down. Anyone who can reach
    the addresses can read all services. Until the services have been loaded, the responses are SERVFAIL and 503, so
    that clients keep their cached results. `tkv help discovery` lists the names and paths.

    A UDP response is as large as the client allows, but at most 1,232 bytes for a client with a public address. On
    macOS, give --dns a single address, because with 0.0.0.0 a UDP response can come from the wrong one.

    Instances that are registered by host name are looked up with this machine's resolver. A service with one such host
    gets a CNAME and the host's addresses, and one with several hosts gets the addresses of all. Ask for their SRV
    records as _db._tcp.service.internal, because a resolver may follow the CNAME of db.service.internal.

    On loopback, a browser must use localhost or an IP address, or it gets 421. This prevents other websites from
    reading the services through DNS rebinding. A reverse proxy for browsers must also send such a Host header.
    """
    # twisted.names is slow to import.
    from twistedkv.agent.dns.service import DNSService

    domain = domain.lower().strip(".")
    if not (dns or http):
        raise CommandError("specify --dns, --http or both, such as --dns=127.0.0.1:8600", ExitStatus.BAD_ARGUMENTS)
    if len(domain) > 150 or not re.fullmatch(r"[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*", domain):
        raise CommandError(f"{domain!r} cannot be a domain in DNS", ExitStatus.BAD_ARGUMENTS)
    log_to_terminal()
    reactor, catalog, limits = channel.reactor, Catalog(channel), reserve_descriptors()
    servers: list[ListeningService] = []
    if dns:
        servers.append(DNSService(reactor, dns, limits.dns, catalog, domain))
    if http:
        servers.append(HTTPService(reactor, http, limits.http, catalog, datacenter))

    async def follow() -> None:
        async with catalog:
            say("serving " + " and ".join(f"{server.name} on {_shown(*server.address)}" for server in servers))
            notify_ready()
            await Deferred()

    with ExitStack() as started, SignalForwarder(reactor) as signals, reading_instances():
        try:
            for server in servers:
                started.callback(server.stopService)
                server.startService()
        except CannotListenError as error:
            address = _shown(error.interface, error.port)
            reason = getattr(error.socketError, "strerror", error.socketError)
            raise CommandError(f"cannot listen on {address}: {reason}", ExitStatus.IO) from None
        await run_until(Deferred.fromCoroutine(follow()), Deferred.fromCoroutine(signals.until_stop(None)))


def _shown(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
