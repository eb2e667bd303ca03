"""Lists of revoked certificates."""

from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

_WHEN = datetime(2026, 1, 1, tzinfo=UTC)


_NOBODY = x509.Name([])


def revocation_list(*certificates: Path, encoding: Encoding = Encoding.PEM, issuer: x509.Name = _NOBODY) -> bytes:
    """A list with these certificates. Its signature is worthless."""
    builder = x509.CertificateRevocationListBuilder().issuer_name(issuer).last_update(_WHEN).next_update(_WHEN)
    for certificate in certificates:
        serial_number = x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number
        entry = x509.RevokedCertificateBuilder().serial_number(serial_number).revocation_date(_WHEN).build()
        builder = builder.add_revoked_certificate(entry)
    return builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(encoding)
