"""Updates the CAs of one cluster in a client's CA file, which may also have those of other clusters.

The name of a CA does not tell its cluster, because all first CAs have the same one. A CA is known to be the cluster's
if it has signed the client's certificate, or if the cluster has sent it before. While a CA is replaced, the client gets
its new certificate before the old CA is dropped, so a file beside the certificate keeps the IDs of the CAs' keys.
"""

import re
from base64 import b64decode
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from twistedkv.protocols.tls.certificates import key_id
from twistedkv.protocols.tls.issued import CA_NAME, PEM, is_our_authority

_BLOCK: Final = re.compile(rb"(-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\r?\n?)", re.DOTALL)


def known_file(certificate: str | Path) -> Path:
    """The file with the key IDs of the CAs that the cluster of this certificate has had."""
    return Path(f"{certificate}.authorities")


def ids_of(authorities: Sequence[x509.Certificate]) -> set[str]:
    """The key IDs of these CAs."""
    return {key_id(authority.public_key()) for authority in authorities}


def authorities_in(trusted: bytes) -> list[x509.Certificate]:
    """The CAs in a CA file that twistedkv has created, for whichever cluster."""
    return [certificate for certificate in map(_parsed, _BLOCK.findall(trusted)) if certificate is not None]


def issuer_ids(certificate: str | Path, trusted: bytes) -> set[str]:
    """The key IDs of those CAs of twistedkv in ``trusted`` that have signed the certificate in this file."""
    found = []
    for authority in authorities_in(trusted):
        # Besides a missing file, these errors mean a wrong key, issuer name or key type.
        with suppress(FileNotFoundError, InvalidSignature, ValueError, TypeError):
            x509.load_pem_x509_certificate(Path(certificate).read_bytes()).verify_directly_issued_by(authority)
            found.append(authority)
    return ids_of(found)


def cluster_ids(certificate: str | Path, trusted: bytes, sent: Sequence[x509.Certificate]) -> set[str]:
    """Return the key IDs of all CAs that are known to belong to the cluster, which has just sent the CAs ``sent``."""
    certain = ids_of(sent) | issuer_ids(certificate, trusted)
    try:
        remembered = set(known_file(certificate).read_text("latin-1").split())
    except FileNotFoundError:
        return certain
    # Without a CA in common, the file was left by a certificate of another cluster.
    return certain if certain.isdisjoint(remembered) else certain | remembered


def encoded_ids(ids: Collection[str]) -> bytes:
    """The content of :func:`known_file`."""
    return "".join(f"{identifier}\n" for identifier in sorted(ids)).encode("latin-1")


def updated(trusted: bytes, sent: Sequence[x509.Certificate], replaced_ids: Collection[str]) -> bytes:
    """Return the content of a CA file with ``sent`` instead of the CAs in ``replaced_ids``. The rest is unchanged."""
    kept: list[bytes] = []
    position = None
    for part in _BLOCK.split(trusted):
        authority = _parsed(part)
        if authority is None or key_id(authority.public_key()) not in replaced_ids:
            kept.append(part)
        elif position is None:
            position = len(kept)
    kept.insert(position or 0, b"".join(certificate.public_bytes(PEM) for certificate in sent))
    return b"".join(kept)


def _parsed(part: bytes) -> x509.Certificate | None:
    """The CA of twistedkv in a part of a CA file; None if the part is anything else."""
    with suppress(ValueError):
        # Others are not parsed, because cryptography objects to some public CAs, whose serial number is 0.
        if _BLOCK.fullmatch(part) and CA_NAME.encode() in b64decode(part.split(b"-----")[2]):
            certificate = x509.load_pem_x509_certificate(part)
            return certificate if is_our_authority(certificate) else None
    return None
