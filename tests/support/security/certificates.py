"""Certificates for any names."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import NameOID

from twistedkv.app.pki.files.directory import KeyPairFiles


def certificate(*names: str, common_name: str = "peer") -> x509.Certificate:
    """A certificate for these names and addresses, signed with its own key."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _builder(key, names, common_name).issuer_name(_named(common_name)).sign(key, hashes.SHA256())


def signed_pair(
    authority: KeyPairFiles,
    directory: Path,
    *names: str,
    common_name: str = "peer",
    lifetime: timedelta = timedelta(days=1),
) -> KeyPairFiles:
    """Files with a certificate for these names and addresses, from the authority, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _write(_signed(_builder(key, names, common_name, lifetime), authority), key, directory, "peer")


def authority(
    directory: Path, issuer: KeyPairFiles | None = None, key: CertificateIssuerPrivateKeyTypes | None = None
) -> KeyPairFiles:
    """Files ``ca.crt`` and ``ca.key`` of an authority: an intermediate one of ``issuer``, or a root."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    name = "Root CA" if issuer is None else "Intermediate CA"
    builder = _builder(key, (), name).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier(b"not a SHA-1 digest"), critical=False)  # as Go makes it
    if issuer is not None:
        return _write(_signed(builder, issuer), key, directory, "ca")
    digest = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return _write(builder.issuer_name(_named(name)).sign(key, digest), key, directory, "ca")


def _signed(builder: x509.CertificateBuilder, authority: KeyPairFiles) -> x509.Certificate:
    issuer = x509.load_pem_x509_certificate(authority.certificate.read_bytes()).subject
    signing = load_pem_private_key(authority.key.read_bytes(), None)
    assert isinstance(signing, ec.EllipticCurvePrivateKey)
    return builder.issuer_name(issuer).sign(signing, hashes.SHA256())


def _write(made: x509.Certificate, key: CertificateIssuerPrivateKeyTypes, directory: Path, name: str) -> KeyPairFiles:
    directory.mkdir(parents=True)
    pair = KeyPairFiles(directory / f"{name}.crt", directory / f"{name}.key")
    pair.certificate.write_bytes(made.public_bytes(Encoding.PEM))
    pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return pair


def _named(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _builder(
    key: CertificateIssuerPrivateKeyTypes,
    names: tuple[str, ...],
    common_name: str,
    lifetime: timedelta = timedelta(days=1),
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(_named(common_name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + lifetime)
    )
    alternatives = [
        x509.IPAddress(ip_address(name)) if name[0].isdigit() or ":" in name else x509.DNSName(name) for name in names
    ]
    if alternatives:
        builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    return builder
