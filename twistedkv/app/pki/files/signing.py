"""Signs certificates, and says when they are due for renewal."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final
from zlib import crc32

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.protocols.tls.issued import INVITATION_NAME, PEER_NAME, SERVER_NAME, Key, new_key

CA_DAYS: Final = 3650
LEAF_DAYS: Final = 365
# A certificate is valid from this long before it is issued, for machines whose clock is slow.
BACKDATE: Final = timedelta(days=7)
MAX_SERVER_LIFE: Final = timedelta(days=824)  # macOS refuses a server certificate that is valid for more than 825 days.

# This attribute in the subject marks a certificate that keeps its expiry date when it is renewed.
TEMPORARY: Final = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, "twistedkv temporary")

SERVER_AUTH: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT_AUTH: Final = ExtendedKeyUsageOID.CLIENT_AUTH

_RENEWED_AFTER: Final = 2 / 3  # The share of a certificate's lifetime after which it is due, at the earliest.
_SPREAD: Final = 0.05  # The share of a certificate's lifetime over which the renewals of a cluster are spread.


@dataclass(frozen=True, slots=True)
class Issuer:
    """A CA with its key."""

    certificate: x509.Certificate
    key: Key

    @classmethod
    def create(cls, name: str, now: datetime | ClockRange) -> Issuer:
        """A new CA. Its path length has no limit, so that it can cross-sign its successor, and that one the next."""
        key = new_key()
        subject = subject_of(name)
        builder = _builder(subject, key.public_key(), now, timedelta(days=CA_DAYS))
        builder = _constrained(builder, key.public_key(), is_ca=True)
        return cls(_signed(builder, subject, key), key)

    def issue(
        self,
        subject: x509.Name,
        public_key: CertificatePublicKeyTypes,
        now: datetime | ClockRange,
        days: int = LEAF_DAYS,
        hosts: Sequence[x509.GeneralName] = (),
        end: datetime | None = None,  # When it expires, instead of after `days`.
    ) -> x509.Certificate:
        """A certificate for a server, a peer or a client, according to the common name in ``subject``."""
        life = timedelta(days=days) if end is None else end - ClockRange.of(now).latest
        builder = _builder(subject, public_key, now, life)
        builder = _constrained(builder, public_key, is_ca=False)
        builder = builder.add_extension(x509.ExtendedKeyUsage(_usages(subject)), critical=False)
        builder = builder.add_extension(self._key_identifier(), critical=False)
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        return _signed(builder, self.certificate.subject, self.key)

    def invite(self, public_key: CertificatePublicKeyTypes, now: datetime, life: timedelta) -> x509.Certificate:
        """The certificate of an invitation. It has a single extension, because people copy it as part of a token."""
        builder = _builder(subject_of(INVITATION_NAME), public_key, now, life)
        builder = builder.add_extension(x509.ExtendedKeyUsage([CLIENT_AUTH]), critical=False)
        return _signed(builder, self.certificate.subject, self.key)

    def cross_sign(self, successor: x509.Certificate) -> x509.Certificate:
        """A certificate for the name and the key of another CA, which is valid for as long as both CAs are."""
        builder = (
            x509.CertificateBuilder()
            .subject_name(successor.subject)
            .public_key(successor.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(min(successor.not_valid_before_utc, self.certificate.not_valid_after_utc))
            .not_valid_after(min(successor.not_valid_after_utc, self.certificate.not_valid_after_utc))
        )
        for extension in successor.extensions:
            if isinstance(extension.value, x509.SubjectKeyIdentifier | x509.BasicConstraints | x509.KeyUsage):
                builder = builder.add_extension(extension.value, critical=extension.critical)
        # Without this, a server that still trusts this CA would also accept the successor's clients.
        builder = builder.add_extension(x509.ExtendedKeyUsage([SERVER_AUTH]), critical=False)
        builder = builder.add_extension(self._key_identifier(), critical=False)
        return _signed(builder, self.certificate.subject, self.key)

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """How certificates name this CA's key. It can be computed in several ways, so the CA's own result is used."""
        try:
            identifier = self.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)


def date_of(wall_s: float) -> datetime:
    """A time in seconds since 1970 as a date that can be compared with those in certificates."""
    return datetime.fromtimestamp(wall_s, UTC)


def subject_of(common_name: str, *more: x509.NameAttribute[str]) -> x509.Name:
    """A subject with this common name."""
    return x509.Name([*more, x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def subject_names(hosts: Sequence[str]) -> list[x509.GeneralName]:
    """Host names and IP addresses in the form that a certificate has them."""
    names: list[x509.GeneralName] = []
    for host in dict.fromkeys(hosts):
        try:
            names.append(x509.IPAddress(ip_address(host.strip("[]"))))
        except ValueError:
            names.append(x509.DNSName(host.lower() if host.isascii() else host.encode("idna").decode()))
    return names


def hosts_of(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """The subject alternative names."""
    try:
        return list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return []


def host_names(certificate: x509.Certificate) -> list[str]:
    """The host names and IP addresses among the subject alternative names, as text."""
    return [str(host.value) for host in hosts_of(certificate) if isinstance(host, x509.DNSName | x509.IPAddress)]


def is_signed_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether ``authority`` has issued ``certificate``. Dates are not checked."""
    try:
        certificate.verify_directly_issued_by(authority)
    # The key, the name of the issuer, or the type of the key is wrong.
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def is_due(certificate: x509.Certificate, now: datetime, days: int = LEAF_DAYS) -> bool:
    """Whether a certificate is due for renewal.

    It is due after two thirds of its lifetime and a little more, so that not all certificates are renewed at once.
    """
    end = certificate.not_valid_after_utc
    life = max(end - certificate.not_valid_before_utc - BACKDATE, timedelta())
    # A certificate that begins early, to allow for a wrong clock, would be due at once.
    life = min(life, timedelta(days=CA_DAYS if certificate.issuer == certificate.subject else days))
    share_left = 1 - _RENEWED_AFTER - _SPREAD * _position_in_spread(certificate)
    return now >= end - life * share_left


def _position_in_spread(certificate: x509.Certificate) -> float:
    """A number from 0 to 1 that differs between certificates.

    It depends on names and dates, and not on the key, so that a simulation renews in the same order in each run.
    """
    facts = [certificate.subject.rfc4514_string(), *host_names(certificate), str(certificate.not_valid_after_utc)]
    return crc32(" ".join(facts).encode()) / 2**32


def _usages(subject: x509.Name) -> list[x509.ObjectIdentifier]:
    if subject == subject_of(SERVER_NAME):
        return [SERVER_AUTH]
    if subject == subject_of(PEER_NAME):
        return [SERVER_AUTH, CLIENT_AUTH]
    return [CLIENT_AUTH]


def _builder(
    subject: x509.Name, public_key: CertificatePublicKeyTypes, now: datetime | ClockRange, life: timedelta
) -> x509.CertificateBuilder:
    clock_range = ClockRange.of(now)
    if subject == subject_of(SERVER_NAME):
        clock_range = clock_range.not_before(clock_range.now - _room_before(life))
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(clock_range.earliest - BACKDATE)
        .not_valid_after(clock_range.latest + life)
    )


def _room_before(life: timedelta) -> timedelta:
    """How much earlier than usual a server's certificate may begin, to allow for a clock that is ahead."""
    year = timedelta(days=LEAF_DAYS)
    room = MAX_SERVER_LIFE - BACKDATE - life
    return year if room < timedelta() else min(room, year)  # A lifetime beyond the limit is the operator's choice.


def _constrained(
    builder: x509.CertificateBuilder, public_key: CertificatePublicKeyTypes, *, is_ca: bool
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(usage, critical=True)
    )


def _signed(builder: x509.CertificateBuilder, issuer: x509.Name, key: Key) -> x509.Certificate:
    has_builtin_hash = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return builder.issuer_name(issuer).sign(key, None if has_builtin_hash else hashes.SHA256())
