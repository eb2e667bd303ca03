"""The functions that create certificates, with the real time and the real machine, for tests that use real TLS."""

import socket
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from twisted.internet.testing import MemoryReactorClock

from twistedkv.app.pki.files import automatic, issuing
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles, read_certificate, read_keys
from twistedkv.app.platform import Platform
from twistedkv.config.options import Config
from twistedkv.protocols.tls.issued import PEM


def real_now() -> datetime:
    """The time with which OpenSSL compares the dates of certificates."""
    return datetime.now(UTC)


def ensure_certificates(
    directory: str | Path, hosts: Sequence[str] = (), now: datetime | None = None
) -> CertificateFiles:
    """What ``tkv certs create DIRECTORY`` does."""
    return issuing.ensure_certificates(directory, (socket.gethostname(), *hosts), now=now or real_now())


def issue_certificates(directory: str | Path, authority: str | Path, hosts: Sequence[str] = ()) -> CertificateFiles:
    """What ``tkv certs create DIRECTORY --ca AUTHORITY`` does."""
    return issuing.issue_certificates(directory, authority, hosts, now=real_now())


def issue_user_certificate(directory: str | Path, user: str) -> KeyPairFiles:
    """What ``tkv certs create DIRECTORY --user USER`` does."""
    return issuing.issue_user_certificate(directory, user, None, now=real_now())


def renew_certificates(directory: str | Path) -> CertificateFiles:
    """What ``tkv certs renew DIRECTORY`` does."""
    return issuing.renew_certificates(directory, None, (), now=real_now())


def with_own_certificates(config: Config) -> Config:
    """What a member with these options does when it starts."""
    return automatic.with_own_certificates(config, Platform(MemoryReactorClock()))


def limit_path_length(ca: KeyPairFiles, path_length: int) -> None:
    """Give a CA a limit. Earlier releases have created CAs with a path length of 0."""
    old, (key,) = read_certificate(ca), read_keys(ca)
    builder = x509.CertificateBuilder(
        old.subject, old.subject, old.public_key(), old.serial_number, old.not_valid_before_utc, old.not_valid_after_utc
    )
    for extension in old.extensions:
        is_limit = isinstance(extension.value, x509.BasicConstraints)
        value = x509.BasicConstraints(ca=True, path_length=path_length) if is_limit else extension.value
        builder = builder.add_extension(value, extension.critical)
    ca.certificate.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(PEM))
