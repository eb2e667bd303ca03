"""``whoami``: shows the user that the cluster sees for this connection."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from twistedkv.cli.admin.certs import load_certificates, subject_text
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.output import show
from twistedkv.cli.session import run_connected
from twistedkv.client import methods
from twistedkv.errors import UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:
    from twistedkv.client.transport.channel import Channel


@click.command(cls=Command)
def whoami() -> None:
    """Show your user, roles, certificate and server.

    The user comes from --user. Without it, a server with --client-cert-auth uses the common name of your certificate.
    """
    target = CommandTarget.of(current_settings())
    certificate, certificate_name = target.tls.cert_file, _certificate_name(target)
    user = user_of(target)

    async def get_roles(channel: Channel) -> list[str] | None:
        """The user's roles; None if authentication is disabled."""
        if not (await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled:
            return None
        return list((await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=user))).roles)

    shown = user
    try:
        roles = run_connected(get_roles)
    except UserNotFoundError:  # Members accept certificates with any common name.
        roles, shown = [], f"{user}, which is not a user of the cluster"
    if roles is None:
        user, roles, shown = "", [], "none, because authentication is disabled"
    current = target.endpoints if target.members is None else target.members.without_removed(target.endpoints)
    endpoints = [endpoint.text for endpoint in current]
    lines = (
        f"user:        {shown}",
        f"roles:       {', '.join(roles) or 'none'}",
        f"certificate: {f'{certificate_name} ({certificate})' if certificate else 'none'}",
        f"server:      {', '.join(endpoints)}",
    )
    value = {"user": user, "roles": roles, "certificate": certificate_name, "file": certificate, "endpoints": endpoints}
    show(None, lines, value)


def user_of(target: CommandTarget) -> str:
    """The name of the user for whom calls are made if authentication is enabled; "" if it is not known."""
    return target.user or _token_user(target.token) or _certificate_name(target)


def _certificate_name(target: CommandTarget) -> str:
    certificate = target.tls.cert_file
    return subject_text(next(load_certificates(certificate))[1]) if certificate else ""


def _token_user(token: str) -> str:
    """The user that a JSON web token names, or "" for any other token."""
    with suppress(IndexError, ValueError, KeyError, TypeError):
        payload = token.split(".")[1]
        return str(json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))["username"])
    return ""
