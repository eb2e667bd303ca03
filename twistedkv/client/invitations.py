"""Exchanges an invitation for certificates, for ``twistedkv --join`` and ``tkv login``.

The token contains a certificate, which authenticates its holder for this one call, and the IDs of the CA's keys.
Servers send their CA in the handshake, so the holder can verify the server before it sends anything.
"""

import ssl
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.defer import CancelledError

from twistedkv.client.transport.channel import CONNECT_TIMEOUT_S, Channel
from twistedkv.client.transport.connection import connect
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.errors import Code, RPCError
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
from twistedkv.pb.methods import REDEEM
from twistedkv.protocols.tls.certificates import key_id
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import PEM, key_pem
from twistedkv.protocols.tls.layer import ClientContext
from twistedkv.scheduling.reactor import Reactor

_TIMEOUT_S: Final = 15.0  # Redeeming a member's invitation takes three entries in the Raft log.
_ATTEMPT: Final = "invitation-"  # The prefix of the name of the empty file that records an attempt.


def name_of(invitation: Invitation) -> str:
    """Return the name that identifies an invitation in files. The name is not secret."""
    return sha256(invitation.certificate).hexdigest()[:16]


def attempts_in(home: Path) -> list[str]:
    """The names of the invitations for which keys were made in this directory."""
    return [path.name.removeprefix(_ATTEMPT) for path in home.glob(f"{_ATTEMPT}*")]


def begin_attempt(invitation: Invitation, home: Path, keys: Iterable[Path]) -> None:
    """Remove the keys that an attempt with another invitation has left, because the cluster may know them already."""
    for name in attempts_in(home):
        if name != name_of(invitation):
            for file in (*keys, home / f"{_ATTEMPT}{name}"):
                file.unlink(missing_ok=True)
    (home / f"{_ATTEMPT}{name_of(invitation)}").touch(0o600)


def check_expiry(invitation: Invitation) -> None:
    """Raise a KVError if the invitation has expired."""
    end = x509.load_der_x509_certificate(invitation.certificate).not_valid_after_utc
    if end <= datetime.now(UTC):
        text = f"this invitation has expired at {end:%Y-%m-%d %H:%M} UTC; ask for a new one"
        raise RPCError(Code.FAILED_PRECONDITION, text)


async def redeem(invitation: Invitation, request: RedeemRequest, scratch: Path, reactor: Reactor) -> RedeemResponse:
    """Ask the cluster for the certificates.

    Args:
        scratch: a private directory, because OpenSSL reads keys only from files.

    Raises:
        KVError: the invitation is used, expired or foreign, or no member answers.
    """
    check_expiry(invitation)
    certificate = x509.load_der_x509_certificate(invitation.certificate)
    endpoints = [Endpoint.parse(url) for url in (*invitation.endpoints, *invitation.proxies)]
    with TemporaryDirectory(dir=scratch) as directory:
        pair, trusted = Path(directory, "invitation.pem"), Path(directory, "ca.crt")
        pair.write_bytes(
            certificate.public_bytes(PEM) + key_pem(Ed25519PrivateKey.from_private_bytes(invitation.secret))
        )
        tls = TLSConfig(str(pair), str(pair))
        reached, authority = await _pinned_authority(endpoints, invitation.pins, tls, reactor)
        # Try the reachable endpoint first, because each one before it would take another timeout.
        endpoints.sort(key=lambda endpoint: endpoint != reached)
        trusted.write_bytes(authority.public_bytes(PEM))
        async with Channel(
            endpoints, reactor, replace(tls, trusted_ca_file=str(trusted)), timeout_s=_TIMEOUT_S
        ) as channel:
            return await channel.unary(REDEEM, request)


async def _pinned_authority(
    endpoints: Sequence[Endpoint], pins: Sequence[bytes], tls: TLSConfig, reactor: Reactor
) -> tuple[Endpoint, x509.Certificate]:
    """The first server that sends a CA with one of the pinned keys, and that CA."""
    errors, context = [], ClientContext(tls, reactor, verify=False)
    for endpoint in endpoints:
        chain: list[x509.Certificate] = []
        try:
            client = await connect(reactor, endpoint, context, timeout_s=CONNECT_TIMEOUT_S)
        except CancelledError:
            raise
        except ssl.SSLError:
            pass  # With TLS 1.2, the handshake fails if the server does not know the invitation's CA.
        except Exception as error:  # Any kind of network error can occur here.
            errors.append(ConnectError.of(endpoint, error))
            continue
        else:
            chain = client.transport.peer_chain()
            client.abort()
            await client.when_lost()
        for certificate in chain:
            if bytes.fromhex(key_id(certificate.public_key())) in pins:
                return endpoint, certificate
        errors.append(ConnectError(endpoint, "this invitation is for another cluster, with another CA", permanent=True))
    raise ConnectError.joined(errors)
