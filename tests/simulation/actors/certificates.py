"""An administrator who invites members and replaces the CA, and the login of an invited user."""

from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.connection import Connection
from tests.simulation.checks.revocations import check_confirmed
from twistedkv.app.pki.cluster.revocation import CONFIRM_S
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.pb.certificates_pb2 import (
    Invitation,
    InviteRequest,
    RedeemRequest,
    RedeemResponse,
    RevokeRequest,
    RotateRequest,
)
from twistedkv.pb.methods import INVITE, REDEEM, REVOKE, ROTATE
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import DER, PEM, key_pem, signing_request

PATIENCE_S = 12.0


class AuthorityChanger(Actor):
    """Begins to replace the CA, and tells the cluster to finish that, like `tkv certs rotate-ca`."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=6.0)

    async def act(self) -> None:
        await self.ask(ROTATE, RotateRequest(), PATIENCE_S)
        self.world.note("new CA", 0)
        await self.ask(ROTATE, RotateRequest(finishes=True), PATIENCE_S)


class KeyLoser(Actor):
    """Revokes the ``client.crt`` of a member. The check of trust at the end shows that the member has a new one."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=8.0)

    async def act(self) -> None:
        machine = self.any_machine()
        certificate = read_certificate(CertificateFiles.at(machine.config.own_certificates_directory).client)
        request = RevokeRequest(certificate=certificate.public_bytes(DER))
        response = await self.ask(REVOKE, request, PATIENCE_S + CONFIRM_S)
        self.world.note("client key revoked", machine.member_id)
        check_confirmed(self.world, response)


async def invite(administrator: Actor, name: str, *, is_member: bool) -> Invitation:
    """Do what `tkv member invite` and `tkv user invite` do."""
    key = Ed25519PrivateKey.generate()
    request = InviteRequest(name=name, is_member=is_member, public_key=key.public_key().public_bytes_raw())
    invitation = (await administrator.ask(INVITE, request, PATIENCE_S)).invitation
    invitation.secret = key.private_bytes_raw()
    administrator.world.note("invite", 0, name)
    return invitation


async def redeem(world: Any, invitation: Invitation, request: RedeemRequest) -> RedeemResponse:
    """Exchange an invitation for certificates, at any member.

    Raises:
        KVError: the member has refused, or does not answer.
    """
    certificate = x509.load_der_x509_certificate(invitation.certificate).public_bytes(PEM)
    key = key_pem(Ed25519PrivateKey.from_private_bytes(invitation.secret))
    tls = _saved(world.directory / f"invitation-{invitation.name}.pem", certificate + key)
    connection = await Connection.to_port(Actor(world, 0).any_machine(), tls)
    try:
        return await connection.ask(REDEEM, request, PATIENCE_S)
    finally:
        connection.close()


async def log_in(administrator: Actor, name: str) -> TLSConfig:
    """Invite a user, and do what `tkv login` does. Returns the user's certificate."""
    world, key = administrator.world, ec.generate_private_key(ec.SECP256R1())
    invitation = await invite(administrator, name, is_member=False)
    response = await redeem(world, invitation, RedeemRequest(requests=[signing_request(key)]))
    return _saved(world.directory / f"{name}.pem", response.certificates[0] + key_pem(key))


def _saved(path: Path, certificate_and_key: bytes) -> TLSConfig:
    path.write_bytes(certificate_and_key)
    return TLSConfig(str(path), str(path))
