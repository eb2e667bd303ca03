"""The rules that depend on which CA has issued a client's certificate: one for workloads, ours, or another.

Clients import this module, too, so ``cryptography``, which is slow to import, is imported late.
"""

import json
import ssl
from base64 import b64decode
from codecs import BOM_UTF8
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twistedkv.protocols.tls.certificates import OUR_AUTHORITY, PEM_CERTIFICATE
from twistedkv.protocols.tls.spiffe import bundle_authorities, domain_of, has_spiffe_id, spiffe_id, trust_domains

if TYPE_CHECKING:
    from cryptography import x509

_DIRECT_PATH: Final = 2  # The number of certificates without an intermediate CA: the client's and its CA's.
_MAX_SESSIONS: Final = 20 * 1024  # OpenSSL's SSL_SESSION_CACHE_MAX_SIZE_DEFAULT
_PEM_BEGIN: Final = b"-----BEGIN CERTIFICATE-----"
_PEM_END: Final = b"-----END CERTIFICATE-----"


class UnwrittenFileError(ValueError):
    """The file with the workloads' CAs is missing, empty or incomplete, as it is until its platform has written it.

    Attributes:
        complete: the CAs before the point at which a PEM file ends.
    """

    def __init__(self, text: str, complete: Sequence[x509.Certificate] = ()) -> None:
        super().__init__(text)
        self.complete = complete


class IssuerCheck:
    """Checks the verified path of each client of one TLS context, and finds the SPIFFE IDs of workloads.

    A resumed session of TLS 1.2 has no such path. Python cannot turn off the context's cache of sessions, which also
    has those that were refused after their handshake. So this object remembers the certificates that it has accepted.

    Args:
        workload_cas: a client below one of their keys is a workload or is refused, even if another CA is above them.
        lacks_some: their file is incomplete or has no CA, so there may be others.
    """

    def __init__(self, workload_cas: Sequence[x509.Certificate], lacks_some: bool = False) -> None:
        self._workload_keys = [_encoded_key(authority) for authority in workload_cas]
        # The trusted ones in DER, each with the trust domains of every trusted certificate for its key.
        self._workload_cas: dict[bytes, list[frozenset[str]]] = {}
        named = set(map(domains_of, workload_cas))
        self._has_one_domain = not lacks_some and len(named) == 1 and len(named.pop()) == 1
        self._knows_none = lacks_some and not workload_cas
        self._accepted: dict[bytes, str] = {}  # Results by the certificate's hash, the least recently used first.

    def trust_workloads(self, context: ssl.SSLContext, authorities: Sequence[x509.Certificate]) -> None:
        """Let the context accept the clients of these CAs as workloads."""
        from cryptography.hazmat.primitives.serialization import Encoding

        # If a key has several certificates, OpenSSL puts any one of them into the path.
        by_key: dict[bytes, list[frozenset[str]]] = {}
        for authority in authorities:
            domains = by_key.setdefault(_encoded_key(authority), [])
            domains.append(domains_of(authority))
            self._workload_cas[authority.public_bytes(Encoding.DER)] = domains
        if authorities:
            context.load_verify_locations(cadata=b"".join(self._workload_cas))

    def __call__(self, connection: ssl.SSLObject | ssl.SSLSocket) -> None:
        """Check a client at the end of its handshake. Raises ssl.SSLCertVerificationError to refuse it."""
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None:
            return
        accepted, digest = self._accepted, sha256(certificate).digest()
        if not connection.session_reused:
            workload = self._check_path(connection.get_verified_chain())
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
                return self._workload_id(path)
            except ValueError as error:
                raise ssl.SSLCertVerificationError(1, f"the certificate of a workload is invalid: {error}") from error
        if self._knows_none and len(path) > _DIRECT_PATH and has_spiffe_id(path[0]):
            raise ssl.SSLCertVerificationError(1, "the certificate may be from a CA for workloads, and none is loaded")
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

    def _workload_id(self, path: Sequence[bytes]) -> str:
        """The SPIFFE ID, if each CA of the path counts for its trust domain (SPIFFE Federation §7.3)."""
        workload = spiffe_id(path[0])
        for der in () if self._has_one_domain else path[1:]:
            named = self._workload_cas.get(der) or [trust_domains(der)]
            if all(domains and domain_of(workload) not in domains for domains in named):
                raise ValueError(f"{workload} is from a CA of the trust domain {min(named[0])!r}")
        return workload


def domains_of(authority: x509.Certificate) -> frozenset[str]:
    """See :func:`trust_domains`."""
    from cryptography.hazmat.primitives.serialization import Encoding

    return trust_domains(authority.public_bytes(Encoding.DER))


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


def workload_authorities(name: str, others: Iterable[str]) -> list[x509.Certificate]:
    """The CAs in the file ``name``, which is in PEM format or a SPIFFE bundle.

    Args:
        others: the files with the CAs of other clients and of peers. Workloads must not get the rights of those.

    Raises:
        UnwrittenFileError: the file may still become usable.
        OSError, ValueError: a file cannot be read, or has a CA that ``others`` trust, too.
    """
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    try:
        content = Path(name).read_bytes().removeprefix(BOM_UTF8).lstrip()
        is_bundle = content.startswith(b"{") and (b'"keys"' in content or _PEM_BEGIN not in content)
        blocks = bundle_authorities(json.loads(content)) if is_bundle else PEM_CERTIFICATE.findall(content)
        authorities = [x509.load_der_x509_certificate(b64decode(block)) for block in blocks]
        for authority in authorities:  # These calls must not fail later, which would hold back the other files.
            authority.public_key()
            domains_of(authority)
    except (FileNotFoundError, json.JSONDecodeError) as error:
        raise UnwrittenFileError(str(error)) from error
    except (UnsupportedAlgorithm, x509.InvalidVersion, RecursionError) as error:
        raise ValueError(str(error)) from error
    for file in others:
        for other, authority in product(map(b64decode, PEM_CERTIFICATE.findall(Path(file).read_bytes())), authorities):
            if _is_or_has_issued(other, authority):
                subject = authority.subject.rfc4514_string()
                raise ValueError(f"{file} already trusts the CA {subject!r}; workloads need a separate CA")
    last_line = content.rpartition(b"\n")[2]
    ends_in_marker = last_line != b"" and _PEM_BEGIN.startswith(last_line)
    if not content or ends_in_marker or content.rfind(_PEM_BEGIN) > content.rfind(_PEM_END):
        raise UnwrittenFileError("it is empty or incomplete", authorities)
    if not authorities and not is_bundle:
        raise ValueError("it is neither a SPIFFE bundle, nor is there a certificate in PEM format in it")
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
