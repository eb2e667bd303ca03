"""Recognizes the certificates that a CA of twistedkv has issued, and creates the keys that they are issued for.

A renewal keeps the key, so the key's ID stands for all certificates of its holder, past and future.
"""

import re
from base64 import b64decode
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes

from twistedkv.protocols.tls.certificates import OUR_AUTHORITY, PEM_CERTIFICATE, common_name, key_id

# Common names
CA_NAME: Final = OUR_AUTHORITY  # The name of a CA that replaces another one begins with this.
SERVER_NAME: Final = "twistedkv-server"
PEER_NAME: Final = "twistedkv-peer"
CLIENT_NAME: Final = "twistedkv-client"
INVITATION_NAME: Final = "twistedkv-invitation"

INVITED: Final = x509.NameAttribute(x509.NameOID.ORGANIZATIONAL_UNIT_NAME, "twistedkv user")
"""This attribute in the subject marks the certificate of an invited user.

Such a certificate identifies its user even without ``--client-cert-auth``.
"""

PEM: Final = serialization.Encoding.PEM
DER: Final = serialization.Encoding.DER
PEM_KEY: Final = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----.+?-----END [A-Z ]*PRIVATE KEY-----\n?", re.DOTALL)

Key = CertificateIssuerPrivateKeyTypes


def new_key() -> Key:
    """A private key of the type that all clients support."""
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: Key) -> bytes:
    """The content of a key's file."""
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def signing_request(key: Key) -> bytes:
    """A request for a certificate, in DER. It only proves that its sender has the key; the CA chooses all names."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(key, hashes.SHA256()).public_bytes(DER)


def is_our_authority(certificate: x509.Certificate) -> bool:
    """Whether twistedkv has created this CA."""
    return (common_name(certificate) or "").startswith(CA_NAME)


def with_authorities(trusted: bytes, ours: Iterable[x509.Certificate]) -> bytes:
    """Return the CA file ``trusted`` with its twistedkv CAs replaced by ``ours``. Everything else is kept."""

    def kept(block: re.Match[bytes]) -> bytes:
        # Others are not parsed, because cryptography objects to some public CAs, whose serial number is 0.
        content = b64decode(block[1])
        is_ours = CA_NAME.encode() in content and is_our_authority(x509.load_der_x509_certificate(content))
        return b"" if is_ours else block[0]

    return b"".join(ca.public_bytes(PEM) for ca in ours) + PEM_CERTIFICATE.sub(kept, trusted)


@lru_cache(maxsize=4096)
def key_id_in(certificate: bytes) -> str:
    """The ID of the key in a DER-encoded certificate; empty if there is no readable certificate."""
    try:
        return key_id(x509.load_der_x509_certificate(certificate).public_key())
    except ValueError, UnsupportedAlgorithm:
        return ""


@lru_cache(maxsize=4096)
def names_its_user(certificate: bytes) -> bool:
    """Whether a client's certificate, in DER, is that of an invited user."""
    try:
        return INVITED in x509.load_der_x509_certificate(certificate).subject
    except ValueError:
        return False
