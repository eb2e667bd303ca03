"""The online part of ``certs``: lists, revokes and renews the certificates of a cluster, and rotates its CA."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, astuple, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from google.protobuf.message import Message

from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.options import Duration, UserPath
from twistedkv.cli.output import show
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import live, show_table
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import Code, KVError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb import methods
from twistedkv.pb.methods import Method
from twistedkv.text.printable import printable

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

# The timeout is long, because the first certificate command and each revocation wait for all members.
_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.5
_MAX_NAMES: Final = 20
_STAGES: Final = {
    pb.TRUSTING: "Step 1 of 3: the members get the new CA.",
    pb.CLIENTS: "Step 2 of 3: the clients get the new CA, and certificates from it.",
    pb.SERVERS: "Step 3 of 3: the members get certificates from the new CA, and drop the old one.",
}
_UNCONFIRMED: Final = {
    pb.Confirmation.NO_ANSWER: "it does not answer, or cannot catch up",
    pb.Confirmation.PORT_CLOSED: "its peer port is closed, but it may be running",
    pb.Confirmation.EARLIER_RELEASE: "it runs etcd",
    pb.Confirmation.NOT_FOLLOWING: "it does not manage certificates with the others",
}
_KINDS: Final = {
    pb.Issued.CLIENT: "client",
    pb.Issued.SERVER: "server",
    pb.Issued.PEER: "peer",
    pb.Issued.USER_INVITATION: "user invitation",
    pb.Issued.MEMBER_INVITATION: "member invitation",
}


@dataclass(frozen=True, slots=True)
class _Row:
    """A line of ``certs list``. The names of the fields are those of its JSON."""

    name: str
    kind: str
    id: str
    valid_until: str
    state: str


async def _ask[Q: Message, R: Message](channel: Channel, method: Method[Q, R], request: Q) -> R:
    with explaining_etcd():
        return await channel.unary(method, request, max(channel.timeout_s, _TIMEOUT_S))


@contextmanager
def explaining_etcd() -> Iterator[None]:
    """Explain the error of a server that does not manage certificates."""
    try:
        yield
    except KVError as error:
        if error.code == Code.UNIMPLEMENTED:
            text = "this server runs etcd, which does not manage certificates"
            raise CommandError(text, hint="`tkv certs create` creates certificates manually") from None
        raise


def say(text: str) -> None:
    """Print a line to standard error."""
    click.echo(text, err=True)


@click.command("list", cls=Command, example="certs list")
@connected
async def list_certificates(channel: Channel) -> None:
    """List the cluster's CAs, and the certificates and pending invitations that they have issued.

    A certificate from `certs create` is listed once it has been used to connect.
    """
    response = await _ask(channel, methods.LIST_CERTIFICATES, pb.ListRequest())
    rows = _rows(response, datetime.now(UTC).timestamp())
    titles = ("NAME", "KIND", "ID", "VALID UNTIL (UTC)", "STATE")
    show_table(titles, [astuple(row) for row in rows], [asdict(row) for row in rows])
    if response.authority.stage != pb.STEADY:
        say("The CA is being replaced; `tkv certs rotate-ca` shows who still needs the old one.")
    for note in response.notes:
        say(printable(note.encode()))
    _warn_of_outsiders(response)


def _rows(response: pb.RegisterResponse, now_s: float) -> list[_Row]:
    """The rows of ``certs list``: CAs, then members' certificates, then clients' and the open invitations."""
    from cryptography import x509

    from twistedkv.protocols.tls.certificates import common_name, key_id

    authorities = [x509.load_der_x509_certificate(der) for der in response.authority.certificates]
    newest_name = common_name(authorities[-1])
    rows = [
        _Row(
            name=common_name(authority) or "",
            kind="CA",
            id=key_id(authority.public_key())[:8],
            valid_until=_time(authority.not_valid_after_utc.timestamp()),
            state="valid" if common_name(authority) == newest_name else "being replaced",
        )
        for authority in authorities
    ]
    listed = [record for record in response.issued if not record.redeemed_by]
    listed.sort(key=lambda record: (not record.member, record.name, record.use, record.key))
    rows += [
        _Row(
            name=printable(issued.name.encode()),
            kind=f"member's {_KINDS[issued.use]}" if issued.member else _KINDS[issued.use],
            id=issued.key[:8],
            valid_until=_time(issued.expires),
            state=_state(issued, newest_name, now_s),
        )
        for issued in listed
    ]
    return rows


def _state(issued: pb.Issued, newest_name: str | None, now_s: float) -> str:
    if issued.is_revoked:
        return "revoked"
    if issued.expires <= now_s:
        return "expired"
    return "valid" if issued.issuer == newest_name else "valid, from the old CA"


def _time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M}"


def _warn_of_outsiders(response: pb.RegisterResponse) -> None:
    for name in response.outsiders:
        say(f"Warning: {name} does not manage certificates with the others, so it accepts revoked ones.")


@click.command(cls=Command, example="certs revoke shop")
@click.argument("name", metavar="NAME|ID|FILE")
@click.option(
    "--require-all/--no-require-all", default=True, help="Fail if a member may still accept the certificates."
)
@connected
async def revoke(channel: Channel, name: str, require_all: bool) -> None:
    """Revoke certificates, and wait until each member rejects them and has closed their connections.

    NAME selects all certificates and invitations of a user. An ID from `certs list`, or a FILE that ends with .crt or
    .pem, selects one certificate and its renewals. A member whose client.crt is revoked creates a new one. A revocation
    cannot be undone; invite the user again. A browser that was signed in to the console with such a certificate is
    signed out.

    Only FILE works for a certificate from `certs create` that has never connected, and for the peer.crt and client.crt
    of a member that was removed before the first invitation or `certs adopt`.

    The command waits up to ten seconds, and fails if a member may still accept the certificates; run it again to
    recheck them. The revocation stays in force. With --no-require-all, such a member is only a warning. A member that
    is not running does not count as a failure, because it learns of the revocation before it serves clients again. An
    unresponsive member may serve the client until five seconds after it has caught up. etcd members, and members with
    certificates from your own CA, do not reliably reject the client.
    """
    request = pb.RevokeRequest(name=name)
    if Path(name).suffix.lower() in (".crt", ".pem"):
        from cryptography import x509

        from twistedkv.protocols.tls.issued import DER

        with as_command_error(ValueError, text=f"{name} has no certificate", status=ExitStatus.IO):
            request.certificate = x509.load_pem_x509_certificate(Path(name).read_bytes()).public_bytes(DER)
    response = await _ask(channel, methods.REVOKE, request)
    revoked = [record for record in response.issued if not record.redeemed_by]
    lines = [f"Revoked {record.key[:8]}, {_KINDS[record.use]} {printable(record.name.encode())}" for record in revoked]
    show(None, lines, [{"name": record.name, "id": record.key[:8]} for record in revoked])
    if any(record.use == pb.Issued.SERVER for record in revoked):
        say("Warning: clients do not check a server's certificate for revocation; `tkv certs rotate-ca` ends its use.")
    try:
        await check_confirmations(channel, response.confirmations)
    except CommandError as error:
        if require_all:
            raise
        say(f"Warning: {error}; {error.hint}.")


async def check_confirmations(channel: Channel, confirmations: Sequence[pb.Confirmation]) -> None:
    """Name the members that have not confirmed a revocation.

    Raises:
        CommandError: one of them may still serve the revoked clients.
    """
    unconfirmed = []
    for reply in confirmations:
        if reply.outcome == pb.Confirmation.CONFIRMED:
            continue
        if reply.outcome == pb.Confirmation.PORT_CLOSED and await _are_closed(channel, reply.client_urls):
            say(f"Warning: {reply.member} is not running. It learns of the revocation before it serves clients again.")
        else:
            unconfirmed.append(f"{reply.member} ({_UNCONFIRMED.get(reply.outcome, 'unknown answer')})")
    if unconfirmed:
        raise CommandError(
            f"the revocation is recorded, but the certificates may still be accepted by {', '.join(unconfirmed)}",
            hint="reconnect, upgrade or stop each of these members; then run this command again",
        )
    confirmed = [reply.member for reply in confirmations if reply.outcome == pb.Confirmation.CONFIRMED]
    if confirmed:
        say(f"Confirmed by {', '.join(confirmed)}.")


async def _are_closed(channel: Channel, urls: Sequence[str]) -> bool:
    """Whether nothing listens at these URLs. A closed peer port alone may be the work of a firewall."""
    from twisted.internet import error
    from twisted.internet.endpoints import connectProtocol
    from twisted.internet.protocol import Protocol

    for url in urls:
        try:
            dialled = Endpoint.parse(url).dial(channel.reactor, channel.connect_timeout_s)
            connection = await connectProtocol(dialled, Protocol())
        except error.ConnectionRefusedError:
            continue
        except error.ConnectError, OSError, ValueError:
            return False
        connection.transport.abortConnection()
        return False
    return True


@click.command(cls=Command, example="certs adopt ca")
@click.argument("directory", required=False, type=UserPath(file_okay=False))
@connected
async def adopt(channel: Channel, directory: str | None) -> None:
    """Let a cluster that was set up with `certs create` manage its certificates.

    DIRECTORY contains ca.key, which is sent to the members. You can omit it if the member already has that key. All
    members must be running.
    """
    if not all(endpoint.secure for endpoint in channel.endpoints) or current_settings().insecure_skip_tls_verify:
        raise CommandError("the CA's key is only sent over TLS, to a verified server", ExitStatus.BAD_ARGUMENTS)
    key = Path(directory, "ca.key").read_bytes() if directory else b""
    response = await _ask(channel, methods.ADOPT, pb.AdoptRequest(private_key=key))
    click.echo("The members renew their certificates and the CA from now on.")
    _warn_of_outsiders(response)


@click.command("rotate-ca", cls=Command, example="certs rotate-ca")
@click.option("--force", is_flag=True, help="Do not wait: revoke the certificates that still need the old CA.")
@click.option("--restarted", is_flag=True, help="Confirm that you have restarted the listed Go programs.")
@click.option("--yes", is_flag=True, help="Do not ask before the old CA is dropped.")
@click.option(
    "--timeout",
    "timeout_s",
    type=Duration(),
    default="1m",
    show_default=True,
    help="How long to wait for members and clients.",
)
@connected
async def rotate_ca(channel: Channel, force: bool, restarted: bool, yes: bool, timeout_s: float) -> None:
    """Rotate the cluster's CA without downtime.

    The old CA is dropped when all members and all known clients have the new one. Clients from `tkv login` get it
    within ten minutes of their next use; others run `tkv certs renew`, and connect again. If the command exits before
    that, run it again to continue. Running programs that trust only the old CA can still verify the members afterwards;
    the command reports for how long, or else which programs to restart. A member cannot tell a restart from a new
    connection, so it relies on --restarted.

    The command waits for members that are down, for certificates from the old CA, and for connections that were made
    with one. After --force, a member that was down has to be removed and invited again.
    """
    rotation = RotationMonitor(
        channel,
        cert_file=CommandTarget.of(current_settings()).tls.cert_file,
        is_forced=force,
        timeout_s=timeout_s,
        confirm=_confirm if not yes and sys.stdin.isatty() else None,
    )
    await rotation.run(are_restarted=restarted)
    click.echo("The CA was replaced.")


class RotationMonitor:
    """Starts or resumes a CA rotation, and shows its progress until it has ended.

    Args:
        cert_file: the certificate of ``channel``, which may need a renewal, too.
        timeout_s: how long to wait for members and clients, before and after the decision to drop the old CA.
        confirm: asks the user before the old CA is dropped, and raises an error to keep it.
    """

    def __init__(
        self, channel: Channel, *, cert_file: str, is_forced: bool, timeout_s: float, confirm: Callable[[], None] | None
    ) -> None:
        self._channel = channel
        self._cert_file = cert_file
        self._is_forced = is_forced
        self._timeout_s = timeout_s
        self._confirm = confirm
        self._printed: set[str] = set()

    async def run(self, *, are_restarted: bool = False) -> None:
        """Return when the old CA has been dropped. Raises CommandError if others still need it after the timeout."""
        status = await _ask(self._channel, methods.ROTATE, pb.RotateRequest(are_restarted=are_restarted))
        status = await self._follow(status)
        while status.authority.stage != pb.STEADY:
            if self._confirm is not None:
                self._confirm()
            finish = pb.RotateRequest(finishes=True, is_forced=self._is_forced)
            status = await _ask(self._channel, methods.ROTATE, finish)
            status = await self._follow(status)
        self._print_news(_notes(status))

    async def _follow(self, status: pb.RegisterResponse) -> pb.RegisterResponse:
        """Follow the rotation until it has ended, or the cluster has to be told to drop the old CA."""
        from twisted.internet.task import deferLater

        clock = self._channel.reactor
        end_s = clock.seconds() + self._timeout_s
        with live(self._print_news) as display:
            while status.authority.stage != pb.STEADY:
                awaited = _awaited(status)
                notes = _notes(status) if status.authority.stage == pb.CLIENTS else []
                display([_STAGES[status.authority.stage], *(f"  waiting for {name}" for name in awaited), *notes])
                if awaited and status.authority.stage != pb.TRUSTING:
                    await self._renew_own(status)
                if self._has_to_decide(status):
                    break
                if awaited and clock.seconds() > end_s:
                    raise CommandError(
                        f"the old CA is still needed by {', '.join(awaited)}",
                        hint="a member has to run; a client has to run `tkv certs renew` and connect again, or be "
                        "revoked; then run this command again, with --restarted if you have restarted the Go programs "
                        "that it names",
                    )
                await deferLater(clock, _POLL_S)
                # The new connection uses the certificate files that were renewed in the meantime.
                self._channel.reconnect()
                status = await _ask(self._channel, methods.LIST_CERTIFICATES, pb.ListRequest())
        return status

    def _has_to_decide(self, status: pb.RegisterResponse) -> bool:
        """Whether it is time to tell the cluster to drop the old CA, or to stop waiting because of ``--force``."""
        authority = status.authority
        if authority.stage == pb.TRUSTING:
            return False
        # --force also applies if an earlier command has already told the cluster to finish.
        if self._is_forced and not authority.is_forced:
            return True
        return authority.stage == pb.CLIENTS and not status.waiting_for and not authority.finishes

    async def _renew_own(self, status: pb.RegisterResponse) -> None:
        """Renew this command's certificate if it is from the old CA. A member does that for its own ``client.crt``."""
        from cryptography import x509

        from twistedkv.protocols.tls.certificates import key_id

        own = x509.load_pem_x509_certificate(Path(self._cert_file).read_bytes())
        own_id = key_id(own.public_key())
        newest = x509.load_der_x509_certificate(status.authority.certificates[-1])
        is_of_client = any(record.key == own_id and not record.member for record in status.issued)
        if is_of_client and own.issuer != newest.subject:
            await self._channel.renewer.renew()

    def _print_news(self, lines: Iterable[str]) -> None:
        """Print the progress lines that have not been printed yet.

        This replaces the live display if there is no terminal.
        """
        for line in lines:
            if line not in self._printed:
                self._printed.add(line)
                click.echo(line)


def _notes(status: pb.RegisterResponse) -> list[str]:
    return [f"  {printable(note.encode())}" for note in status.notes]


def _awaited(status: pb.RegisterResponse) -> list[str]:
    """The first few names that the CA rotation waits for."""
    names = [printable(name.encode()) for name in status.waiting_for[:_MAX_NAMES]]
    more = len(status.waiting_for) - len(names)
    if more:
        names.append(f"{more} more, which `tkv certs list` shows")
    return names


def _confirm() -> None:
    from twistedkv.cli.terminal import prompting

    say("Any client that still needs the old CA will be rejected, even if `certs list` does not show it.")
    with prompting():
        if not click.confirm("Drop the old CA?", err=True):
            raise CommandError("both CAs stay trusted; run this command again to continue")


@connected
async def renew_connection(channel: Channel, force: bool) -> None:
    """Renew the certificate of the current connection, if it is due."""
    files = CommandTarget.of(current_settings()).tls
    if not files.cert_file:
        raise CommandError(
            "this connection has no certificate; specify --cert, --key and --cacert", ExitStatus.BAD_ARGUMENTS
        )
    with explaining_etcd(), as_command_error(ValueError, status=ExitStatus.IO):
        is_renewed = await channel.renewer.renew(force)
    click.echo(f"Renewed {files.cert_file}." if is_renewed else f"{files.cert_file} is not due yet.")
