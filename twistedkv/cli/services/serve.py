"""``service serve``: answers questions about services by DNS and HTTP."""

import re
from codecs import BOM_UTF8
from contextlib import AsyncExitStack, ExitStack, suppress
from ipaddress import ip_address
from math import ceil
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError

from twistedkv.agent.http.consul.keys.exposed import ExposedKeys
from twistedkv.agent.http.consul.keys.mirror import ExposedMirror
from twistedkv.agent.http.consul.registration.nodekeys import DEFAULT_RETENTION_S
from twistedkv.agent.http.consul.registration.registry import AgentRegistry
from twistedkv.agent.http.consul.resource import ConsulSettings
from twistedkv.agent.http.consul.sessions.store import ClusterSessions
from twistedkv.agent.http.service import HTTPService
from twistedkv.agent.listening import ListeningService, reserve_descriptors
from twistedkv.agent.messages import say
from twistedkv.agent.nodes import DEFAULT_DATACENTER, Node, default_node
from twistedkv.agent.supervisor import SignalForwarder, run_until
from twistedkv.agent.supervisor.readiness import notify_ready
from twistedkv.cli.command import Command, prepare_long_run
from twistedkv.cli.encoding import key_bytes, readable
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.options import ANY_PATH
from twistedkv.cli.services.listing import reading_instances
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.services.options import NonNegativeDuration
from twistedkv.cli.session import connected
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import SERVICES, Instance
from twistedkv.client.discovery.nodes import AGENTS, NODES
from twistedkv.client.discovery.statuses import STATUSES
from twistedkv.client.transport.channel import Channel
from twistedkv.config.addresses import own_addresses
from twistedkv.errors import PermissionDeniedError
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, SESSIONS
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig

# Each option requires one of those that follow it.
_REQUIREMENTS: Final = (
    ("--http-cert-file", "--http"),
    ("--http-cert-file", "--http-key-file"),
    ("--http-key-file", "--http-cert-file"),
    ("--consul-register", "--http"),
    ("--consul-kv", "--http"),
    ("--consul-token-file", "--consul-register", "--consul-kv"),
    ("--node", "--consul-register", "--consul-kv"),
    ("--advertise-address", "--consul-register"),
    ("--forget-after", "--consul-register"),
)
_MAX_RETENTION_S: Final = 365 * 86_400


class _HTTPOptions(NamedTuple):
    http_cert_file: str | None
    http_key_file: str | None
    consul_register: bool
    consul_kv: tuple[bytes, ...]
    consul_token_file: str | None
    node: str | None
    advertise_address: str | None
    forget_after: int | None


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


def _node(_: click.Context, __: click.Parameter, name: str | None) -> str | None:
    if name is not None and not re.fullmatch(r"[A-Za-z0-9_.-]+", name):
        raise click.BadParameter(f"{name!r} cannot be a node; use letters, digits, _, - and dots")
    return name


def _host(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    if text is None:
        return None
    with suppress(ValueError):
        instance = Instance("", text)
        if instance.port is None:
            return instance.host
    raise click.BadParameter(f"{text!r} is not an IP address or a host name that others can reach, such as 10.0.0.5")


def _retention_s(_: click.Context, __: click.Parameter, seconds: float | None) -> int | None:
    if seconds is not None and seconds > _MAX_RETENTION_S:
        raise click.BadParameter("the longest time is 365d")
    return None if seconds is None else ceil(seconds)


def _prefixes(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> tuple[bytes, ...]:
    prefixes = tuple(map(key_bytes, texts))
    for text, prefix in zip(texts, prefixes, strict=True):
        if not prefix or prefix.startswith(b"/"):
            raise click.BadParameter(f"{text!r} is empty or begins with a slash; use a prefix such as config/")
        for own in (AGENTS, ATTRIBUTES, LOCKS, SESSIONS):
            if _overlap(prefix, own):
                raise click.BadParameter(f"{text!r} would expose {own.decode()}, where agents store their own state")
        if any(_overlap(prefix, other) for other in (SERVICES, STATUSES, NODES)):
            say(f"--consul-kv {text} overlaps the keys of the catalog, so applications can add and delete instances")
    return prefixes


def _overlap(prefix: bytes, other: bytes) -> bool:
    return prefix.startswith(other) or other.startswith(prefix)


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
@click.option("--http-cert-file", metavar="FILE", type=ANY_PATH, help="Serve HTTPS with this certificate.")
@click.option("--http-key-file", metavar="FILE", type=ANY_PATH, help="The key of --http-cert-file.")
@click.option("--consul-register", is_flag=True, help="Let applications register services through Consul's API.")
@click.option(
    "--consul-kv",
    metavar="PREFIX",
    multiple=True,
    callback=_prefixes,
    help="Let applications read, write and lock the keys with this prefix through Consul's API. Can be repeated.",
)
@click.option(
    "--consul-token-file",
    metavar="FILE",
    type=ANY_PATH,
    help="File with the token for --consul-register and --consul-kv. Required unless --http is on loopback.",
)
@click.option(
    "--node",
    metavar="NAME",
    callback=_node,
    help="Name of this agent's node; unique to each agent.  [default: the host name]",
)
@click.option(
    "--advertise-address",
    metavar="HOST",
    callback=_host,
    help="Address of the node, and of services that register without one.  [default: this machine's address]",
)
@click.option(
    "--forget-after",
    type=NonNegativeDuration(),
    callback=_retention_s,
    help="How long this node stays in the catalog as critical if the agent dies.  [default: 72h]",
)
@connected
async def serve(
    channel: Channel,
    /,
    dns: tuple[str, int] | None,
    http: tuple[str, int] | None,
    domain: str,
    datacenter: str,
    **options: Any,
) -> None:
    """Serve service discovery over DNS and HTTP.

    Responses are served from memory, and reflect the last known state while the cluster is down. Anyone who can reach
    the addresses can read all services. Until the services have been loaded, the responses are SERVFAIL and 503, so
    that clients keep their cached results. `tkv help discovery` lists the names and paths.

    With --consul-register, applications register services with this command's permissions, and it runs their health
    checks. Their definitions are stored under consul/agents/NODE/, so they survive a restart. If the agent is stopped
    by a signal, its node leaves the catalog. If it dies, the node is critical. With --consul-kv, applications read and
    write keys and use sessions with this command's permissions, and it keeps those keys in memory.

    A UDP response is as large as the client allows, but at most 1,232 bytes for a client with a public address. On
    macOS, give --dns a single address, because with 0.0.0.0 a UDP response can come from the wrong one.

    Instances that are registered by host name are looked up with this machine's resolver. A service with one such host
    gets a CNAME and the host's addresses, and one with several hosts gets the addresses of all. Ask for their SRV
    records as _db._tcp.service.internal, because a resolver may follow the CNAME of db.service.internal.

    On loopback, a browser must use localhost or an IP address, or it gets 421. This prevents other websites from
    reading the services through DNS rebinding. A reverse proxy for browsers must also send such a Host header.
    """
    prepare_long_run()
    # twisted.names is slow to import.
    from twistedkv.agent.dns.service import DNSService

    domain = domain.lower().strip(".")
    if not (dns or http):
        raise CommandError("specify --dns, --http or both, such as --dns=127.0.0.1:8600", ExitStatus.BAD_ARGUMENTS)
    if len(domain) > 150 or not re.fullmatch(r"[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*", domain):
        raise CommandError(f"{domain!r} cannot be a domain in DNS", ExitStatus.BAD_ARGUMENTS)
    http_options = _HTTPOptions(**options)
    _check_http_options(http, http_options)
    reactor, catalog, limits = channel.reactor, Catalog(channel, with_nodes=True), reserve_descriptors()
    own_address = http_options.advertise_address or next(iter(own_addresses("0.0.0.0")), "127.0.0.1")
    node, datacenter = Node.named(http_options.node or default_node(), own_address), datacenter.lower()
    retention_s = DEFAULT_RETENTION_S if http_options.forget_after is None else http_options.forget_after
    registry = AgentRegistry(channel, catalog, node, retention_s) if http_options.consul_register else None
    keys = ExposedKeys(channel, http_options.consul_kv) if http_options.consul_kv else None
    sessions = ClusterSessions(channel, catalog, node.shown_name) if keys else None
    servers: list[ListeningService] = []
    if dns:
        servers.append(DNSService(reactor, dns, limits.dns, catalog, domain, datacenter, node))
    if http:
        consul = ConsulSettings(datacenter, registry, _token(http_options.consul_token_file), keys, node, sessions)
        cert_file, key_file = http_options.http_cert_file, http_options.http_key_file
        tls = None if cert_file is None or key_file is None else TLSConfig(cert_file, key_file)
        with as_command_error(CertificateError, status=ExitStatus.BAD_ARGUMENTS):
            servers.append(HTTPService(reactor, http, limits.http, catalog, consul, tls))
    log_to_terminal()

    async def follow() -> None:
        async with catalog, AsyncExitStack() as stack:
            if sessions is not None:  # This comes first, because the sessions of an earlier process are expiring.
                await stack.enter_async_context(sessions)
            if registry is not None:
                await _begin(registry, "readwrite", stack)
                count = len(registry.services)
                say(f"the node {node.name} has the address {node.address}; registered services: {count}")
            for mirror in keys.mirrors if keys else ():
                await _begin(mirror, "read or readwrite", stack)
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
        if registry is not None:  # After an error, the node stays in the catalog as dead.
            await registry.leave()


def _check_http_options(http: tuple[str, int] | None, http_options: _HTTPOptions) -> None:
    values = http_options._asdict() | {"http": http}
    values["forget_after"] = http_options.forget_after is not None  # The value 0 equals False.
    given = {f"--{name.replace('_', '-')}" for name, value in values.items() if value not in (None, False, ())}
    for option, *needed in _REQUIREMENTS:
        if option in given and given.isdisjoint(needed):
            raise CommandError(f"{option} requires {' or '.join(needed)}", ExitStatus.BAD_ARGUMENTS)
    if http and not ip_address(http[0]).is_loopback and (http_options.consul_register or http_options.consul_kv):
        if "--consul-token-file" not in given:
            risk = "read and write keys" if http_options.consul_kv else "register"
            hint = "add --consul-token-file, or listen on 127.0.0.1"
            raise CommandError(f"anyone who reaches {_shown(*http)} could {risk}", ExitStatus.BAD_ARGUMENTS, hint)
        if "--http-cert-file" not in given:
            say("clients send the token unencrypted; to prevent that, add --http-cert-file and --http-key-file")


def _token(file: str | None) -> str:
    if file is None:
        return ""
    token = Path(file).read_bytes().removeprefix(BOM_UTF8).strip()
    if not re.fullmatch(rb"[!-~]+", token):
        problem = "must have one line of ASCII without spaces, and be saved as UTF-8" if token else "is empty"
        raise CommandError(f"the token file {file} {problem}", ExitStatus.BAD_ARGUMENTS)
    return token.decode()


async def _begin(task: AgentRegistry | ExposedMirror, permission: str, stack: AsyncExitStack) -> None:
    try:
        await stack.enter_async_context(task)
    except PermissionDeniedError as error:
        hint = f"grant this user the permission {permission} for the prefix {readable(task.prefix)}"
        raise CommandError(error.text, hint=hint) from error


def _shown(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
