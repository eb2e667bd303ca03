"""``certs``: creates, shows and renews certificate files. ``clustercerts.py`` has the commands for a cluster."""

import re
import socket
import ssl
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from twistedkv.cli.admin import clustercerts
from twistedkv.cli.command import Group, current_settings
from twistedkv.cli.connections.target import DEFAULT_ENDPOINT, fill_in
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.options import UserPath
from twistedkv.cli.terminal import show_table
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.protocols.tls.certificates import common_name

if TYPE_CHECKING:
    from cryptography import x509

    from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles

_TIMEOUT_S: Final = 5.0
_ROLES: Final = ("ca", "server", "peer", "client")
_FIELDS: Final = ("where", "name", "valid_until", "days", "hosts")
# Users try the subcommands of other certificate tools here. This table maps each hint to the subcommands that get it.
_GUESSES: Final = {
    "Did you mean 'create'?": "add build gen gencert generate genkey init initca install issue make mk req request "
    "setup sign",
    "Did you mean 'show'?": "cat certinfo check check-expiration describe details display dump expiration expiry get "
    "info inspect print read status validate verify view",
    "Did you mean 'renew'?": "extend recreate refresh regen regenerate reissue rekey reload replace update",
    "Did you mean 'list'?": "ls",
    "Did you mean 'rotate-ca'?": "rotate",
    "Did you mean 'revoke'?": "crl gencrl invalidate unrevoke",
    "See certs --help.": "clean clear convert copy del delete destroy download export fetch help import purge remove "
    "reset rm trust uninstall upload version",
}


def _check_hosts(_: click.Context, __: click.Parameter, hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Reject URLs and lists, because no client would accept the certificate."""
    for host in hosts:
        if not re.fullmatch(r"[\w*][\w.*-]*|[0-9a-fA-F.:]*:[0-9a-fA-F.:]*", host):
            raise click.BadParameter(f"{host!r} is neither a host name nor an IP address")
    return hosts


_authority_option = click.option(
    "--ca",
    "authority",
    metavar="DIRECTORY",
    type=UserPath(file_okay=False),
    help="Directory of the CA to sign with: ca.crt and ca.key, or ca.pem and ca-key.pem.",
)


_host_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    callback=_check_hosts,
    help="Host name or IP address of the server. Can be repeated.",
)


def _check_user(_: click.Context, __: click.Parameter, user: str) -> str:
    """Reject user names that are not valid as a common name or a file name."""
    is_reserved = user in (*_ROLES, "twistedkv-server", "twistedkv-peer", "twistedkv-invitation")
    if is_reserved or not re.fullmatch(r"[^/\0]{0,64}", user):  # The name is empty without --user.
        raise click.BadParameter(f"cannot create a certificate for the user name {user!r}")
    return user


class _CreateByDefault(Group):
    """A command group in which ``certs DIRECTORY`` is short for ``certs create DIRECTORY``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words = [arg for before, arg in pairwise(["", *args]) if before not in ("--ca", "--host", "--user")]
        names_a_command = any(word in self.commands for word in words)
        if args and args[0] not in ctx.help_option_names and not names_a_command:
            for typed in words:
                advice = "" if Path(typed).is_dir() else self._advice_for(typed.lower())
                if advice:
                    text = f"No such command {typed!r}. {advice}"
                    raise click.UsageError(f"{text} To create a directory with this name: certs create {typed}", ctx)
            args = ["create", *args]
        return super().parse_args(ctx, args)

    def _advice_for(self, word: str) -> str:
        """A hint if ``word`` is probably a wrong subcommand (``shw``, ``ls``) rather than a directory (``shop``)."""
        from difflib import get_close_matches  # seldom needed

        if not re.fullmatch(r"[a-z][a-z-]+", word):
            return ""
        known = {name: f"Did you mean {name!r}?" for name in self.commands}
        known |= {name: advice for advice, names in _GUESSES.items() for name in names.split()}
        # The other guesses are too similar to directory names such as "issuer".
        usual = [*self.commands, "rotate", "generate"]
        likely = [name for name in usual if sorted(name) == sorted(word) or name.startswith(word)]
        likely += get_close_matches(word, usual, cutoff=0.8)
        return next((known[name] for name in (word, *likely) if name in known), "")


@click.group(cls=_CreateByDefault)
def certs() -> None:
    """List, renew and revoke certificates, or create them manually.

    A cluster issues and renews certificates automatically: see `member invite` and `user invite`. The commands list,
    revoke, rotate-ca and adopt, and renew without a directory, talk to the cluster. The others work on files.

    `certs DIRECTORY` is short for `certs create DIRECTORY`.

    \b
    Examples:
      tkv certs list
      tkv certs revoke shop
      tkv certs show https://10.0.0.1:2379 /etc/kubernetes/pki/etcd
    """


for _command in (clustercerts.list_certificates, clustercerts.revoke, clustercerts.rotate_ca, clustercerts.adopt):
    certs.add_command(_command)


@certs.command()
@click.argument("directory", type=UserPath(file_okay=False))
@_authority_option
@_host_option
@click.option(
    "--user",
    default="",
    metavar="NAME",
    callback=_check_user,
    help="Create only a client certificate for this user of the cluster: NAME.crt and NAME.key.",
)
def create(directory: str, authority: str | None, hosts: tuple[str, ...], user: str) -> None:
    """Manually create a CA and server, peer and client certificates.

    Certificates that are not due for renewal are kept. The server and peer certificates are valid for localhost, every
    --host and, without --ca, the host name of this machine. Use `certs renew` to remove hosts. A member uses the files
    if they are in the directory pki of its data directory, and reloads them when they change. If you name them with
    options such as --peer-cert-file, also set --peer-cert-allowed-cn=twistedkv-peer, because the same CA signs client
    certificates.

    \b
    Examples:
      tkv certs create ca
      tkv certs create a --ca ca --host 10.0.0.1
      tkv certs create users --ca ca --user alice
    """
    if user and hosts:
        raise click.UsageError("--user and --host cannot be used together: the certificate of a user has no hosts")
    if user:
        _create_for_user(directory, authority, user)
    else:
        _create_for_member(directory, authority, hosts)


def _create_for_user(directory: str, authority: str | None, user: str) -> None:
    from twistedkv.app.pki.files.directory import CertificateFileError  # slow to import
    from twistedkv.app.pki.files.issuing import issue_user_certificate

    before = _read_certificates(directory, [user])
    with as_command_error(CertificateFileError, OSError):
        pair = issue_user_certificate(directory, user, authority, now=datetime.now(UTC))
    _print_files({user: pair}, before)


def _create_for_member(directory: str, authority: str | None, hosts: tuple[str, ...]) -> None:
    from twistedkv.app.pki.files.directory import (  # slow to import
        CertificateFileError,
        CertificateFiles,
        read_certificate,
    )
    from twistedkv.app.pki.files.issuing import ensure_certificates, issue_certificates
    from twistedkv.app.pki.files.signing import host_names

    if authority is not None and {".crt", ".pem"}.isdisjoint(file.suffix for file in Path(authority).glob("*")):
        # If there are other certificates, the CA may have a wrong name, which is reported below.
        click.echo(f"Creating a new CA in {authority}.", err=True)
    before = _read_certificates(directory)
    with suppress(OSError, ValueError):  # A missing or corrupt certificate has no hosts to keep.
        old = read_certificate(CertificateFiles.at(Path(directory)).server)
        hosts = (*host_names(old), *hosts)
    now = datetime.now(UTC)
    with as_command_error(CertificateFileError, OSError):
        if authority is None:
            made = ensure_certificates(directory, (socket.gethostname(), *hosts), now=now)
        else:
            made = issue_certificates(directory, authority, hosts, now=now)
    _print_member_files(made, before)


@certs.command()
@click.argument("directory", required=False, type=UserPath(file_okay=False))
@_authority_option
@_host_option
@click.option("--force", is_flag=True, help="Without DIRECTORY: renew the certificate even if it is not due.")
def renew(directory: str | None, authority: str | None, hosts: tuple[str, ...], force: bool) -> None:
    """Renew the certificate of this connection, or those in DIRECTORY.

    Without DIRECTORY, the cluster renews the client certificate if it is due, and updates the CA file. Run this daily
    for programs that do not renew their certificate themselves: as the owner of the files, with their profile or with
    --endpoints, --cacert, --cert and --key. Most programs then need a restart. etcd's Go client reads its certificate
    for each connection if it is set up with transport.TLSInfo, as in Kubernetes.

    The CA file may be shared with other clusters. A renewal replaces only the CA that signed the certificate and the
    CAs that its cluster sent earlier. These are listed in a file next to the certificate, such as
    client.crt.authorities.

    With DIRECTORY, its three certificates are signed again by the CA there or in --ca. The hosts stay the same, unless
    --host replaces them.

    \b
    Examples:
      tkv certs renew
      tkv certs renew --profile=shop
      tkv certs renew a --ca=ca --host=10.0.0.7
    """
    if directory is None:
        if authority or hosts:
            raise click.UsageError("--ca and --host require a DIRECTORY")
        clustercerts.renew_connection(force)
        return
    from twistedkv.app.pki.files.directory import CertificateFileError  # slow to import
    from twistedkv.app.pki.files.issuing import renew_certificates

    before = _read_certificates(directory)
    with as_command_error(CertificateFileError, OSError):
        made = renew_certificates(directory, authority, hosts, now=datetime.now(UTC))
    _print_member_files(made, before)


def _read_certificates(directory: str, names: Iterable[str] = _ROLES) -> dict[str, bytes]:
    """The certificates in a directory that exist, by name."""
    found = {}
    for name in names:
        with suppress(OSError):
            found[name] = (Path(directory) / f"{name}.crt").read_bytes()
    return found


def _print_files(pairs: dict[str, KeyPairFiles], before: dict[str, bytes]) -> None:
    """Print the paths of the files, and on standard error what has changed."""
    changes: dict[str, list[str]] = {"created": [], "replaced": [], "kept": []}
    for name, pair in pairs.items():
        click.echo(f"{name}: {pair.certificate} {pair.key}")
        if name not in before:
            changes["created"].append(name)
        elif before[name] != pair.certificate.read_bytes():
            changes["replaced"].append(name)
        else:
            changes["kept"].append(name)
    for change, names in changes.items():
        if names:
            click.echo(f"{change}: {', '.join(names)}", err=True)


def _print_member_files(files: CertificateFiles, before: dict[str, bytes]) -> None:
    """Print the paths of a member's files, what has changed, and the hosts in its certificate."""
    from twistedkv.app.pki.files.directory import read_certificate
    from twistedkv.app.pki.files.signing import host_names

    _print_files({"ca": files.ca, "server": files.server, "peer": files.peer, "client": files.client}, before)
    click.echo(f"hosts: {' '.join(host_names(read_certificate(files.server)))}", err=True)


@certs.command("show")
@click.argument("sources", nargs=-1, metavar="[FILE|DIRECTORY|URL]...")
def show_certificates(sources: tuple[str, ...]) -> None:
    """Show the names, hosts and expiry dates of certificates.

    Without arguments, shows the server, client and CA certificates of the current connection.

    \b
    Examples:
      tkv certs show
      tkv certs show data/pki
      tkv certs show https://10.0.0.1:2379
    """
    now = datetime.now(UTC)
    rows = [
        _certificate_row(name, certificate, now)
        for source in sources or _current_sources()
        for name, certificate in load_certificates(source)
    ]
    if not rows:
        raise CommandError("no certificates found")
    titles = ("WHERE", "NAME", "VALID UNTIL", "DAYS", "HOSTS")
    show_table(titles, rows, [dict(zip(_FIELDS, row, strict=True)) for row in rows], numbers=(2, 3))


def _current_sources() -> Iterator[str]:
    """The files and URLs of the current connection's certificates."""
    settings = current_settings()
    fill_in(settings)
    secure = bool(settings.cacert or settings.cert)
    for text in settings.endpoints or (DEFAULT_ENDPOINT,):
        if Endpoint.parse(text, secure).secure:
            yield text if "://" in text else f"https://{text}"
    yield from filter(None, (settings.cert, settings.cacert))


def load_certificates(source: str) -> Iterator[tuple[str, x509.Certificate]]:
    """The certificates in a file or directory, or of a server."""
    from cryptography import x509

    try:
        if "://" in source:
            endpoint = Endpoint.parse(source)
            text = ssl.get_server_certificate((endpoint.host, endpoint.port), timeout=_TIMEOUT_S)
            yield source, x509.load_pem_x509_certificate(text.encode())
            return
        path = Path(source)
        files = sorted(file for file in path.iterdir() if file.suffix in (".crt", ".pem")) if path.is_dir() else [path]
        for file in files:
            content = file.read_bytes()
            if path.is_dir() and b"BEGIN CERTIFICATE" not in content:
                continue  # The file contains a key.
            for certificate in x509.load_pem_x509_certificates(content):
                yield str(file), certificate
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot read certificates from {source}: {error}", ExitStatus.IO) from None


def subject_text(certificate: x509.Certificate) -> str:
    """The common name of a certificate, or its whole subject if it has none."""
    return common_name(certificate) or certificate.subject.rfc4514_string()


def _certificate_row(source: str, certificate: x509.Certificate, now: datetime) -> tuple[str, str, str, str, str]:
    from twistedkv.app.pki.files.signing import hosts_of

    end = certificate.not_valid_after_utc
    left = (end - now) // timedelta(days=1)
    return (
        source,
        subject_text(certificate),
        f"{end:%Y-%m-%d}",
        str(left) if left >= 0 else "expired",
        " ".join(str(host.value) for host in hosts_of(certificate)),
    )
