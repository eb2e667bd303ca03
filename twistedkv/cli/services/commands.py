"""``service``: registers and lists instances, and serves them by DNS and HTTP."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any

import click
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.task import deferLater

from twistedkv.admin.ages import age_text
from twistedkv.cli.command import Group
from twistedkv.cli.failures import CommandError, Status, as_command_error
from twistedkv.cli.options import Duration
from twistedkv.cli.programs import Program, SignalInbox, find_program, run_until
from twistedkv.cli.services.catalog import Catalog
from twistedkv.cli.services.following import Wait, log_to_terminal, program_argument, say, stop_timeout_option
from twistedkv.cli.services.web import CatalogSite, described
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import show_table
from twistedkv.client.concurrency.checks import Check
from twistedkv.client.concurrency.registration import Registration
from twistedkv.client.kv.instances import Instance, read_instances
from twistedkv.client.transport.channel import Channel
from twistedkv.waiting.deferreds import first_of


@click.group(cls=Group)
def service() -> None:
    """Register services, and find them by DNS or HTTP."""


@service.command(example="service register web 10.0.0.5:8080 --check http://127.0.0.1:8080/health -- ./server")
@click.argument("name")
@click.argument("address")
@program_argument
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="A label for the instance. Can be repeated.")
@click.option("--check", metavar="URL|COMMAND", help="An http://, https:// or tcp:// URL, or a shell command.")
@click.option("--check-interval", type=Duration(), default="1s", show_default=True, help="Time between two checks.")
@click.option("--check-timeout", type=Duration(), default="1s", show_default=True, help="Time limit of a check.")
@click.option("--check-failures", type=int, default=2, show_default=True, help="Failures in a row that count.")
@click.option("--check-cacert", metavar="FILE", help="CA of an https:// check, instead of the system's.")
@click.option("--check-insecure", is_flag=True, help="Do not verify the certificate of an https:// check.")
@click.option("--ttl", type=Wait(), default="10s", show_default=True, help="How long a killed instance stays.")
@click.option("--drain", type=Wait(), default="2s", show_default=True, help="Time between leaving and SIGTERM.")
@stop_timeout_option
@connected
async def register(
    channel: Channel,
    /,
    name: str,
    address: str,
    program: Sequence[str],
    tags: Sequence[str],
    ttl: float,
    drain: float,
    stop_timeout_s: float,
    **options: Any,
) -> None:
    """Keep an instance registered while PROGRAM runs and the check passes.

    Without PROGRAM, this runs until it is stopped. On SIGTERM or SIGINT, the instance leaves first, so that no new
    requests are sent to it, and then the program is stopped. Other signals and the exit status are passed on.
    """
    log_to_terminal()
    with as_command_error(ValueError, status=Status.BAD_ARGUMENTS):
        instance, check = Instance(name, address, tags), _check(options)
        if instance.port is None:
            raise ValueError(f"{address} has no port; write it as in {instance.address}:8080")
        registration = Registration(channel, instance.key, instance.encoded(), max(1, round(ttl)), check)
    if program:
        find_program(program[0])
    await registration.check_permission()
    with SignalInbox(channel.reactor) as signals:
        running = Program(channel.reactor, program, {}) if program else None
        stopping = Deferred.fromCoroutine(signals.until_stop(running))
        try:
            ended = [running.when_ended()] if running else []
            await run_until(Deferred.fromCoroutine(_stay(registration)), stopping, *ended)
        finally:
            if running and running.status is None:
                asked_again = Deferred.fromCoroutine(signals.until_stop(running))
                await first_of(deferLater(channel.reactor, drain), running.when_ended(), asked_again)
                await signals.stop(running, stop_timeout_s)
    raise click.exceptions.Exit(running.status or 0 if running else 0)


def _check(options: dict[str, Any]) -> Check | None:
    if options["check"] is None:
        return None
    return Check(
        options["check"],
        interval_s=options["check_interval"],
        timeout_s=options["check_timeout"],
        failures=options["check_failures"],
        verify=options["check_cacert"] or not options["check_insecure"],
    )


async def _stay(registration: Registration) -> None:
    async with registration:
        await Deferred()


@service.command("list", example="service list web")
@click.argument("name", default="")
@click.option("--tag", default="", metavar="TAG", help="Only the instances with this tag.")
@connected
async def list_instances(channel: Channel, name: str, tag: str) -> None:
    """List the instances of all services, or of one."""
    log_to_terminal()
    instances, now = await read_instances(channel, name, tag), datetime.now(UTC)
    rows = [(each.service, each.address, ",".join(each.tags), _age(each.since, now)) for each in instances]
    show_table(("SERVICE", "ADDRESS", "TAGS", "AGE"), rows, [described(each) for each in instances], numbers=(3,))
    if not instances:
        say("no such instance is registered; see `tkv service register --help`")


def _age(since: datetime | None, now: datetime) -> str:
    return "-" if since is None else age_text((now - since).total_seconds())


def _listen_address(_: click.Context, __: click.Parameter, text: str | None) -> tuple[str, int] | None:
    if text is None:
        return None
    host, _colon, port = text.rpartition(":")
    host = "127.0.0.1" if host in ("", "localhost") else host.strip("[]")
    with suppress(ValueError):
        if 0 <= int(port) <= 0xFFFF:
            return str(ip_address(host)), int(port)
    raise click.BadParameter(f"{text!r} is not an IP address with a port, such as 127.0.0.1:8600")


@service.command(example="service serve --dns 127.0.0.1:8600 --http 127.0.0.1:8500")
@click.option("--dns", metavar="IP:PORT", callback=_listen_address, help="Answer DNS queries here, by UDP and TCP.")
@click.option("--http", metavar="IP:PORT", callback=_listen_address, help="Serve /services and /prometheus here.")
@click.option("--domain", default="service.internal", show_default=True, help="The domain of the services in DNS.")
@connected
async def serve(channel: Channel, dns: tuple[str, int] | None, http: tuple[str, int] | None, domain: str) -> None:
    """Answer questions about services, by DNS and HTTP.

    The answers come from memory, and stay as they were while the cluster is down. Anybody who can reach the addresses
    can read all services.
    """
    from twistedkv.cli.services.dns import Responder, TCPResponder, UDPResponder  # twisted.names is slow to import

    domain = domain.lower().strip(".")
    if not (dns or http):
        raise CommandError("specify --dns, --http or both, such as --dns=127.0.0.1:8600", Status.BAD_ARGUMENTS)
    if len(domain) > 150 or not re.fullmatch(r"[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63})*", domain):
        raise CommandError(f"{domain!r} cannot be a domain in DNS", Status.BAD_ARGUMENTS)
    log_to_terminal()
    reactor: Any = channel.reactor  # Twisted's annotations of ports and factories are too narrow
    catalog = Catalog(channel)

    def shown(host: str, port: int) -> str:
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    with ExitStack() as ports, SignalInbox(reactor) as signals:
        try:
            if dns:
                responder = Responder(catalog, domain)
                tcp = reactor.listenTCP(dns[1], TCPResponder.factory_for(responder), interface=dns[0])
                ports.callback(tcp.stopListening)
                dns = (dns[0], tcp.getHost().port)
                ports.callback(reactor.listenUDP(dns[1], UDPResponder(responder), dns[0]).stopListening)
            if http:
                web = reactor.listenTCP(http[1], CatalogSite(catalog, reactor), 1024, http[0])
                ports.callback(web.stopListening)
                http = (http[0], web.getHost().port)
        except CannotListenError as error:
            reason = getattr(error.socketError, "strerror", error.socketError)
            raise CommandError(f"cannot listen on {shown(error.interface, error.port)}: {reason}", Status.IO) from None

        async def follow() -> None:
            async with catalog.mirror:
                catalog.load()
                served = [f"{what} on {shown(*where)}" for what, where in (("DNS", dns), ("HTTP", http)) if where]
                say(f"serving {' and '.join(served)}")
                await Deferred()

        await run_until(Deferred.fromCoroutine(follow()), Deferred.fromCoroutine(signals.until_stop(None)))
