"""The rules that depend on which CA has issued a client's certificate: one for workloads, ours, or another.

Clients import this module, too, so ``cryptography``, which is slow to import, is imported late.
"""

from __future__ import annotations

import ssl
import sys
from base64 import b64decode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twistedkv.protocols.tls.certificates import OUR_AUTHORITY, PEM_CERTIFICATE
from twistedkv.protocols.tls.spiffe import spiffe_id

if TYPE_CHECKING:
    from cryptography import x509

_DIRECT_PATH: Final = 2  # The number of certificates without an intermediate CA: the client's and its CA's.
_MAX_SESSIONS: Final = 20 * 1024  # OpenSSL's SSL_SESSION_CACHE_MAX_SIZE_DEFAULT


class IssuerCheck:
    """Checks the verified path of each client of one TLS context, and finds the SPIFFE IDs of workloads.

    A resumed session of TLS 1.2 has no such path. Python cannot turn off the context's cache of sessions, which also
    has those that were refused after their handshake. So this object remembers the certificates that it has accepted.

    Args:
        workload_cas: a client below one of their keys is a workload or is refused, even if another CA is above them.
    """

    def __init__(self, workload_cas: Sequence[x509.Certificate]) -> None:
        self._workload_keys = [_encoded_key(authority) for authority in workload_cas]
        self._workload_cas: set[bytes] = set()  # The trusted ones, in DER.
        self._accepted: dict[bytes, str] = {}  # Results by the certificate's hash, the least recently used first.

    def trust_workloads(self, context: ssl.SSLContext, authorities: Sequence[x509.Certificate]) -> None:
        """Let the context accept the clients of these CAs as workloads."""
        from cryptography.hazmat.primitives.serialization import Encoding

        self._workload_cas = {authority.public_bytes(Encoding.DER) for authority in authorities}
        if authorities:
            context.load_verify_locations(cadata=b"".join(self._workload_cas))

    def __call__(self, connection: ssl.SSLObject | ssl.SSLSocket) -> None:
        """Check a client at the end of its handshake. Raises ssl.SSLCertVerificationError to refuse it."""
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None:
            return
        accepted, digest = self._accepted, sha256(certificate).digest()
        if not connection.session_reused:
            workload = self._check_path(_verified_path(connection))
        elif digest in accepted and not (accepted[digest] and _has_expired(certificate)):
            workload = accepted[digest]
        else:
            raise ssl.SSLCertVerificationError(1, "the client has resumed a session that was refused or is too old")
        if connection.version() == "TLSv1.2":
            accepted.pop(digest, None)
            accepted[digest] = workload
            if len(accepted) > _MAX_SESSIONS:
                del accepted[next(iter(accepted))]
        vars(connection)["workload"] = workload

    def _check_path(self, path: Sequence[bytes]) -> str:
        """Check a path from a client's certificate to a trusted CA. Returns the SPIFFE ID of a workload, or ""."""
        if path[-1] in self._workload_cas:
            try:
                return spiffe_id(path[0])
            except ValueError as error:
                raise ssl.SSLCertVerificationError(1, f"the certificate of a workload is invalid: {error}") from error
        if any(key in certificate for key in self._workload_keys for certificate in path):
            raise ssl.SSLCertVerificationError(
                1, "the certificate is from a CA for workloads, not for other clients or peers"
            )
        # Our CAs allow intermediate CAs only in order to cross-sign for servers. If somebody made one with a stolen
        # key, the registry would not list its clients.
        if len(path) > _DIRECT_PATH and OUR_AUTHORITY.encode() in path[-1]:
            text = "the certificate is from an intermediate CA, and not from the cluster's"
            raise ssl.SSLCertVerificationError(1, text)
        return ""


def workload_of(connection: ssl.SSLObject) -> str:
    """The SPIFFE ID that an :class:`IssuerCheck` has found; empty unless the other side is a workload."""
    return str(vars(connection).get("workload", ""))


def _encoded_key(authority: x509.Certificate) -> bytes:
    """The public key as each certificate for it contains it."""
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return authority.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _has_expired(der: bytes) -> bool:
    """A session lasts two hours, which may be longer than the certificate of a workload."""
    from cryptography import x509

    return x509.load_der_x509_certificate(der).not_valid_after_utc < datetime.now(UTC)


def _verified_path(connection: ssl.SSLObject | ssl.SSLSocket) -> list[bytes]:
    if sys.version_info >= (3, 13):
        path = connection.get_verified_chain()
    else:  # Before Python 3.13, the same method is private.
        verified = connection._sslobj.get_verified_chain()  # type: ignore[union-attr]
        path = [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in verified]
    return path


def workload_authorities(name: str, others: Iterable[str]) -> list[x509.Certificate]:
    """The CAs in the file ``name``.

    Args:
        others: the files with the CAs of other clients and of peers. Workloads must not get the rights of those.

    Raises:
        OSError, ValueError: a file cannot be read, or has a CA that ``others`` trust, too.
    """
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    def blocks(file: str) -> list[bytes]:
        return PEM_CERTIFICATE.findall(Path(file).read_bytes())

    try:
        authorities = [x509.load_der_x509_certificate(b64decode(block)) for block in blocks(name)]
        for authority in authorities:
            authority.public_key()
    except (UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError(str(error)) from error
    if not authorities:
        raise ValueError("there is no certificate in PEM format in it")
    for file in others:
        for other, authority in product(map(b64decode, blocks(file)), authorities):
            if _is_or_has_issued(other, authority):
                subject = authority.subject.rfc4514_string()
                raise ValueError(f"{file} already trusts the CA {subject!r}; workloads need a separate CA")
    return authorities


def _is_or_has_issued(der: bytes, authority: x509.Certificate) -> bool:
    """Whether the certificate ``der`` has the key of ``authority``, or has signed it."""
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    # These errors mean another issuer, or one of the public CAs that cryptography cannot read.
    with suppress(InvalidSignature, TypeError, UnsupportedAlgorithm, ValueError):
        other = x509.load_der_x509_certificate(der)
        if other.public_key() != authority.public_key():
            authority.verify_directly_issued_by(other)
        return True
    return False
