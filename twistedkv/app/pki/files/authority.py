"""The files of a CA: finds, creates, checks and copies them.

While a CA is being replaced, ``ca.crt`` lists both CAs, the old one first, and ``ca.key`` has one or both keys.
"""

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from cryptography import x509

from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import CertificateFileError, CertificateFiles, KeyPairFiles, read_keys
from twistedkv.app.pki.files.signing import Issuer
from twistedkv.files.private import replace_file
from twistedkv.protocols.tls.issued import CA_NAME, PEM, Key, key_pem


def has_authority(directory: str | Path) -> bool:
    """Whether ``directory`` has a CA certificate."""
    return CertificateFiles.at(Path(directory)).ca.certificate.exists()


def keeps_key_elsewhere(directory: str | Path) -> bool:
    """Whether ``directory`` has a CA certificate without its key, as after ``tkv certs create --ca``."""
    ca = CertificateFiles.at(Path(directory)).ca
    return ca.certificate.exists() and not ca.key.exists()


def find_authority(home: Path) -> KeyPairFiles:
    """The files of the CA in its own directory: with our file names, which kubeadm also uses, or with cfssl's.

    They do not exist yet if the directory has no certificates.

    Raises:
        CertificateFileError: there are only other certificates, so this is not the place for a new CA.
    """
    ours = CertificateFiles.at(home).ca
    of_cfssl = KeyPairFiles(certificate=home / "ca.pem", key=home / "ca-key.pem")
    for pair in (ours, of_cfssl):
        if pair.certificate.exists():
            return pair
    others = sorted(path.name for pattern in ("*.crt", "*.pem") for path in home.glob(pattern))
    if others:
        raise CertificateFileError(
            f"{home} has {', '.join(others)}, but no CA: expected ca.crt and ca.key, or ca.pem and ca-key.pem"
        )
    return ours


def trusted_authorities(ca: KeyPairFiles) -> list[x509.Certificate]:
    """All CAs in ``ca.crt``.

    Raises:
        CertificateFileError: the file is missing or corrupt.
    """
    try:
        return x509.load_pem_x509_certificates(ca.certificate.read_bytes())
    except (OSError, ValueError) as error:
        raise CertificateFileError(f"the CA's certificate {ca.certificate} cannot be used: {error}") from error


def issuers_among(authorities: Sequence[x509.Certificate], keys: Sequence[Key]) -> list[Issuer]:
    """The CAs that one of the keys belongs to, in their order."""
    issuers = []
    for authority in authorities:
        for key in keys:
            if key.public_key() == authority.public_key():
                issuers.append(Issuer(authority, key))
                break
    return issuers


def ensure_issuers(ca: KeyPairFiles, now: datetime | ClockRange) -> list[Issuer]:
    """The CAs that can sign: they have not expired, and their key is there. Creates a CA if there is no certificate.

    Returns:
        At least one CA.

    Raises:
        CertificateFileError: the files are corrupt or do not match, or the CA has expired. It is never replaced here,
            because others may have certificates from it.
        OSError: a new CA cannot be written.
    """
    if not ca.certificate.exists():  # A key without a certificate has not signed anything yet.
        created = Issuer.create(CA_NAME, now)
        replace_file(ca.key, key_pem(created.key))
        replace_file(ca.certificate, created.certificate.public_bytes(PEM))
    try:
        issuers = _read_issuers(ca)
    except (OSError, ValueError, TypeError) as error:
        raise CertificateFileError(f"the CA in {ca.certificate.parent} cannot be used: {error}") from error
    valid = [issuer for issuer in issuers if issuer.certificate.not_valid_after_utc > ClockRange.of(now).now]
    if not valid:
        raise CertificateFileError(f"the CA in {ca.certificate} has expired")
    return valid


def existing_issuer(ca: KeyPairFiles, now: datetime) -> Issuer:
    """The first of :func:`ensure_issuers`, for commands that must not create a CA in an empty directory."""
    if not ca.key.exists():
        raise CertificateFileError(f"the CA's key {ca.key} is missing; specify its directory with --ca")
    return ensure_issuers(ca, now)[0]


def copy_authority(source: KeyPairFiles, issuer: Issuer, copy: KeyPairFiles) -> None:
    """Copy the certificate of a CA, but not its key, unless the copy already lists ``issuer``.

    Raises:
        CertificateFileError: there is already another CA.
    """
    if not copy.certificate.exists() and not copy.key.exists():
        replace_file(copy.certificate, source.certificate.read_bytes())
    elif copy.key.exists() or issuer.certificate not in trusted_authorities(copy):
        raise CertificateFileError(
            f"{copy.certificate.parent} has a CA of its own and cannot take the one in {source.certificate.parent}"
        )


def _read_issuers(ca: KeyPairFiles) -> list[Issuer]:
    listed = x509.load_pem_x509_certificates(ca.certificate.read_bytes())
    issuers = issuers_among(listed, read_keys(ca))
    if not issuers:
        raise ValueError(f"{ca.key.name} is not the key of {ca.certificate.name}")
    if not _may_sign(issuers[0].certificate):
        raise ValueError(f"{ca.certificate.name} is not the certificate of a CA")
    return issuers


def _may_sign(certificate: x509.Certificate) -> bool:
    """Whether clients accept this certificate as a CA (RFC 5280 §4.2.1.9). Version 1 has no field that says so."""
    if certificate.version is x509.Version.v1:
        return True
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False
