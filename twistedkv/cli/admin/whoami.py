"""``whoami``: shows the user that the cluster sees for this connection."""

import base64
import json
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from twistedkv.cli.admin.certs import load_certificates, subject_text
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.output import show
from twistedkv.cli.session import connected
from twistedkv.client import methods
from twistedkv.errors import KVError, UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.diagnosis_pb2 import InspectRequest
from twistedkv.protocols.tls.spiffe import has_spiffe_id

if TYPE_CHECKING:
    from twistedkv.client.transport.channel import Channel


@click.command(cls=Command)
@connected
async def whoami(channel: Channel) -> None:
    """Show your user, roles, certificate and server.

    The user comes from --user. Without it, a server with --client-cert-auth uses the common name of your certificate.
    The user of a certificate from the server's --workload-ca-file is its SPIFFE ID.
    """
    target = CommandTarget.of(current_settings())
    certificate = target.tls.cert_file
    certificate_name = await name_in_certificate(channel, certificate)
    shown = user = _named_user(target) or certificate_name
    roles: list[str] = []
    try:
        if (await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled:
            roles = list((await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=user))).roles)
        else:
            user, shown = "", "none, because authentication is disabled"
    except UserNotFoundError:  # Members accept certificates with any common name.
        shown = f"{user}, which is not a user of the cluster"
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


async def user_of(channel: Channel, target: CommandTarget) -> str:
    """The name of the user for whom calls are made if authentication is enabled; "" if it is not known."""
    return _named_user(target) or await name_in_certificate(channel, target.tls.cert_file)


async def name_in_certificate(channel: Channel, file: str) -> str:
    """The name by which the server knows the channel's certificate, which is in ``file``; "" if there is no file."""
    from cryptography.hazmat.primitives.serialization import Encoding  # slow to import

    if not file:
        return ""
    certificate = next(load_certificates(file))[1]
    if has_spiffe_id(certificate.public_bytes(Encoding.DER)):  # Only the server knows whether that ID counts.
        with suppress(KVError):  # etcd does not have this call.
            if workload := (await channel.unary(methods.INSPECT, InspectRequest(skips_links=True))).workload:
                return workload
    return subject_text(certificate)


def _named_user(target: CommandTarget) -> str:
    return target.user or _token_user(target.token)


def _token_user(token: str) -> str:
    """The user that a JSON web token names, or "" for any other token."""
    with suppress(IndexError, ValueError, KeyError, TypeError):
        payload = token.split(".")[1]
        return str(json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))["username"])
    return ""
