"""``login`` with the token of an invitation."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from twistedkv.app.pki.files.directory import CertificateFiles, own_key
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.client.config.profiles import Profile, profiles_file
from twistedkv.client.invitations import attempts_in, begin_attempt, name_of, redeem
from twistedkv.client.transport.cafile import authorities_in, ids_of, issuer_ids
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.renewal import check_file, save_authorities
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.redaction import TOKEN_PREFIX
from twistedkv.files.private import make_directory, replace_file
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
from twistedkv.protocols.tls.issued import signing_request
from twistedkv.scheduling.reactor import Reactor

_MAX_LABEL: Final = 63  # A host name has at most this many characters between its dots. A token has far more.
# This matches a path but no address, which can have a slash only at its end.
_FILE: Final = re.compile(r"[^:]*/[^:/]+")


def invitation_in(arguments: Sequence[str]) -> Invitation | None:
    """The invitation in the arguments of ``login``; None if they are addresses.

    Raises:
        ValueError: the token cannot be used.
    """
    first = arguments[0]
    # An environment variable may contain the whole command line, not only the token.
    is_token = any(word.startswith(f"{TOKEN_PREFIX}C") for word in arguments)
    if not (
        is_token or max(map(len, re.split("[./]", first))) > _MAX_LABEL or _FILE.fullmatch(first) or _has_token(first)
    ):
        return None
    invitation = InvitationToken.read(" ".join(arguments)).invitation
    if invitation.is_member:
        raise ValueError("this is the invitation of a member: pass it to `twistedkv --join`, or run `tkv user invite`")
    return invitation


def _has_token(name: str) -> bool:
    with suppress(OSError, ValueError):
        return Path(name).is_file() and bool(InvitationToken.read(name))
    return False


def pinned_ids(invitation: Invitation) -> set[str]:
    """The key IDs of the CAs of the cluster that has issued the invitation."""
    return {pin.hex() for pin in invitation.pins}


def _has_other_files(home: Path, invitation: Invitation) -> bool:
    """Whether ``home`` has certificate files that this login must not overwrite.

    Files that were left by an unfinished login, or by a login with the same token, may be overwritten.
    """
    files, attempts = CertificateFiles.at(home), attempts_in(home)
    if not attempts:
        return any(path.exists() for path in (files.ca.certificate, files.client.certificate, files.client.key))
    if not files.ca.certificate.exists():  # A login saves the CA file before the client certificate.
        return files.client.certificate.exists()
    trusted = files.ca.certificate.read_bytes()
    if not files.client.certificate.exists():
        return ids_of(authorities_in(trusted)).isdisjoint(pinned_ids(invitation))
    is_from_cluster = not issuer_ids(files.client.certificate, trusted).isdisjoint(pinned_ids(invitation))
    return not (is_from_cluster and name_of(invitation) in attempts)


async def accept(invitation: Invitation, directory: str | None, reactor: Reactor, via: Sequence[str] = ()) -> Profile:
    """Create a key, and get its certificate. A second attempt with the same token finds the key of the first one.

    Args:
        via: the URLs of a load balancer or a tunnel. If the cluster is there, they are the profile's endpoints.
    """
    name = name_of(invitation)
    home = Path(directory).absolute() if directory else profiles_file().parent / "pki" / name
    files = CertificateFiles.at(home)
    if _has_other_files(home, invitation):
        raise CommandError(
            f"{home} already has certificates; remove them, or choose another --directory", ExitStatus.IO
        )
    make_directory(home)
    begin_attempt(invitation, home, [files.client.key])
    request = RedeemRequest(requests=[signing_request(own_key(files.client))])
    response = await _redeem_via(via, invitation, request, home, reactor) if via else None
    urls = via
    if response is None:
        try:
            response = await redeem(invitation, request, home, reactor)
        except ConnectError as error:
            if via or error.permanent:
                raise
            hint = "if this machine reaches the cluster through a load balancer or a tunnel, add --endpoints=URL"
            raise CommandError(error.text, hint=hint) from error
        urls = response.client_urls
    if not files.ca.certificate.exists():
        replace_file(files.ca.certificate, response.authorities)
    save_authorities(str(files.ca.certificate), str(files.client.certificate), response.authorities)
    replace_file(files.client.certificate, response.certificates[0])
    replace_file(check_file(files.client.certificate), b"")
    return Profile(tuple(urls), str(files.ca.certificate), str(files.client.certificate), str(files.client.key))


async def _redeem_via(
    urls: Sequence[str], invitation: Invitation, request: RedeemRequest, home: Path, reactor: Reactor
) -> RedeemResponse | None:
    """Redeem the invitation at ``urls``. None if its cluster is not reached there, but perhaps directly."""
    redirected = Invitation()
    redirected.CopyFrom(invitation)
    redirected.endpoints[:], redirected.proxies[:] = urls, []
    try:
        return await redeem(redirected, request, home, reactor)
    except ConnectError as error:
        advice = "Their certificates must cover a load balancer, by --extra-cert-hosts"
        click.echo(f"Warning: {error.text.rstrip('.')}. Trying the members' own addresses. {advice}.", err=True)
        return None
