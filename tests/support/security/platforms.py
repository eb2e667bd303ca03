"""The CAs of a platform such as SPIRE, and the certificates that they give to workloads."""

import json
import warnings
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID

from twistedkv.app.pki.files.directory import KeyPairFiles, own_key, read_certificate
from twistedkv.files.private import replace_file
from twistedkv.protocols.tls.issued import DER, PEM, Key, key_pem, new_key

WEB = "spiffe://example.org/ns/shop/sa/web"
_AGE, _LEFT = timedelta(minutes=5), timedelta(hours=1)
_USAGES = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"),
    *("key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)


@dataclass
class PlatformCA:
    """A CA. ``chain`` has the intermediate CAs that its workloads send, in PEM."""

    certificate: x509.Certificate
    key: Key = field(repr=False)
    chain: bytes = b""

    @classmethod
    def create(
        cls,
        subject: str | x509.Name = "O=Platform",
        parent: PlatformCA | None = None,
        uris: Sequence[str] = ("spiffe://example.org",),
        age: timedelta = _AGE,
        left: timedelta = _LEFT,
    ) -> PlatformCA:
        """A root CA, or an intermediate CA of ``parent``."""
        key, name = new_key(), x509.Name.from_rfc4514_string(subject) if isinstance(subject, str) else subject
        builder = _builder(key, name, uris, True, ("key_cert_sign", "crl_sign"), age, left)
        if parent is None:
            return cls(builder.issuer_name(name).sign(key, hashes.SHA256()), key)
        made = parent._sign(builder)
        return cls(made, key, made.public_bytes(PEM) + parent.chain)

    @classmethod
    def of(cls, files: KeyPairFiles) -> PlatformCA:
        """An existing CA, such as the cluster's."""
        return cls(read_certificate(files), own_key(files))

    def renewed(self, uris: Sequence[str] = ()) -> PlatformCA:
        """This root CA with another certificate for the same key."""
        name = self.certificate.subject
        return PlatformCA(self._sign(_builder(self.key, name, uris, True, ("key_cert_sign", "crl_sign"))), self.key)

    @property
    def pem(self) -> bytes:
        """Its certificate."""
        return self.certificate.public_bytes(PEM)

    def jwk(self, **fields: object) -> dict[str, object]:
        """Its entry in a SPIFFE bundle, without the key's coordinates."""
        der = b64encode(self.certificate.public_bytes(DER)).decode()
        return {"use": "x509-svid", "kty": "EC", "crv": "P-256", "x5c": [der], **fields}

    def issue(
        self,
        path: Path,
        uris: Sequence[str] = (WEB,),
        subject: str | x509.Name = "",
        is_ca: bool = False,
        usages: Sequence[str] = ("digital_signature",),
    ) -> KeyPairFiles:
        """Write a new key and its certificate, which expires in an hour, to ``path`` with .key and .crt."""
        key, pair = new_key(), KeyPairFiles(path.with_suffix(".crt"), path.with_suffix(".key"))
        purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        name = x509.Name.from_rfc4514_string(subject) if isinstance(subject, str) else subject
        builder = _builder(key, name, uris, is_ca, usages)
        replace_file(pair.key, key_pem(key))
        replace_file(
            pair.certificate, self._sign(builder.add_extension(purposes, False)).public_bytes(PEM) + self.chain
        )
        return pair

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        builder = builder.add_extension(identifier, critical=False)
        with warnings.catch_warnings(action="ignore"):  # The name may be SPIRE's.
            return builder.issuer_name(self.certificate.subject).sign(self.key, hashes.SHA256())


def bundle(*keys: object) -> bytes:
    """A SPIFFE bundle with these entries."""
    return json.dumps({"keys": keys, "spiffe_sequence": 1}, indent=4).encode()


def spire_name() -> x509.Name:
    """A subject with the country that SPIRE's chart sets by default, which is longer than RFC 5280 allows."""
    with warnings.catch_warnings(action="ignore"):
        return x509.Name([x509.NameAttribute(x509.NameOID.COUNTRY_NAME, "ARPA", _validate=False)])


def _builder(
    key: Key,
    subject: x509.Name,
    uris: Sequence[str],
    is_ca: bool,
    usages: Sequence[str],
    age: timedelta = _AGE,
    left: timedelta = _LEFT,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - age)
        .not_valid_after(now + left)
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .add_extension(x509.KeyUsage(**{name: name in usages for name in _USAGES}), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if not uris:
        return builder
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri) for uri in uris])
    return builder.add_extension(names, critical=not list(subject))
