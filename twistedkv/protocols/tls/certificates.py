"""Rules for certificates whose signature is valid: names that are allowed, and certificates that were revoked.

They are useful if the authority also issues certificates to others. Sources: etcd ``client/pkg/transport/listener.go``
(AllowedCN, AllowedHostname) and ``listener_tls.go`` (checkCRL), and Go's ``crypto/x509/verify.go`` (VerifyHostname).

The command line imports this module, but seldom needs ``cryptography``, which is slow to import. So each function
imports it when it is called.
"""

import re
import ssl
import warnings
from collections.abc import Callable, Container, Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

OUR_AUTHORITY: Final = "twistedkv CA"  # The name of each CA of twistedkv contains this text.
PEM_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----\r?\n?", re.DOTALL)

_PEM_CRL: Final = re.compile(rb"-----BEGIN X509 CRL-----.+?-----END X509 CRL-----", re.DOTALL)

# cryptography warns when we read a name such as SPIRE's C=ARPA, which is longer than RFC 5280 allows. The filter
# applies only to our own modules. ``catch_warnings`` around each use would not be thread-safe.
warnings.filterwarnings("ignore", "Attribute's length must be", UserWarning, r"twistedkv\.")


class RevokedKeyError(ssl.SSLCertVerificationError):
    """The handshake is complete, but the other side has a revoked key."""


class CertificateRules:
    """The rules that the certificates of a TLS peer must comply with.

    Args:
        common_names: the peer's common name must be one of these; empty allows all.
        hosts: the peer's certificate must be valid for one of these names or IP addresses; empty allows all.
        revoked: the serial numbers of revoked certificates.
        revoked_keys: the IDs of revoked keys; see :func:`key_id`.
    """

    def __init__(
        self,
        common_names: Sequence[str],
        hosts: Sequence[str],
        revoked: Container[int],
        revoked_keys: frozenset[str] = frozenset(),
    ) -> None:
        self._revoked_keys = revoked_keys
        self._common_names = common_names
        self._hosts = hosts
        self._revoked = revoked

    def with_revoked_keys(self, keys: frozenset[str]) -> CertificateRules:
        """These rules, with more revoked keys."""
        return CertificateRules(self._common_names, self._hosts, self._revoked, self._revoked_keys | keys)

    def has_revoked_key(self, chain: Sequence[x509.Certificate]) -> bool:
        """Whether the first of these certificates is for a revoked key."""
        return bool(chain and self._revoked_keys) and key_id(chain[0].public_key()) in self._revoked_keys

    def violation(self, chain: Sequence[x509.Certificate]) -> str:
        """Why the other side is refused; empty if it is accepted.

        Args:
            chain: what the other side has sent: its own certificate, then those of its CAs. Names are only checked in
                the first certificate, but revocations in all, because nothing from a revoked CA is valid.
        """
        for certificate in chain:
            if certificate.serial_number in self._revoked:
                return f"the certificate {certificate.serial_number:x} was revoked"
        if self.has_revoked_key(chain):
            return f"the certificate of {common_name(chain[0])!r} was revoked"
        if not (self._common_names or self._hosts):
            return ""
        if not chain:
            return "there is no certificate"
        name = common_name(chain[0])
        if self._common_names and name not in self._common_names:
            return f"the certificate has the common name {name!r}, not {' or '.join(self._common_names)}"
        if self._hosts and not any(is_good_for(chain[0], host) for host in self._hosts):
            return f"the certificate is not valid for {' or '.join(self._hosts)}"
        return ""


class _CheckedObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        _check(self)


class _CheckedSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check(self)


def checked_context(protocol: int) -> ssl.SSLContext:
    """Return a context whose handshakes fail if the other side's certificates violate the context's rules."""
    # A subclass would recurse endlessly if gevent patches `ssl` after this import, as with `gunicorn --preload`.
    context = ssl.SSLContext(protocol)
    context.sslobject_class, context.sslsocket_class = _CheckedObject, _CheckedSocket
    return context


def set_rules(context: ssl.SSLContext, rules: CertificateRules) -> None:
    """Replace the rules of a context from :func:`checked_context`."""
    vars(context)["rules"] = rules


def rules_of(context: ssl.SSLContext) -> CertificateRules | None:
    """Return the rules of a context, if it has any."""
    return vars(context).get("rules")


def set_client_check(context: ssl.SSLContext, check: Callable[[ssl.SSLObject | ssl.SSLSocket], None]) -> None:
    """Let a server's context from :func:`checked_context` call ``check`` at the end of each handshake."""
    vars(context)["client_check"] = check


def _check(connection: ssl.SSLObject | ssl.SSLSocket) -> None:
    check_handshake(connection, rules_of(connection.context))
    if check := vars(connection.context).get("client_check"):
        check(connection)


def check_handshake(connection: ssl.SSLObject | ssl.SSLSocket, rules: CertificateRules | None) -> None:
    """Check the other side of a connection whose handshake has just ended.

    Raises:
        ssl.SSLCertVerificationError: the other side's certificates violate ``rules``.
    """
    if rules is None:
        return
    has_certificate = connection.getpeercert(binary_form=True) is not None
    if not has_certificate and connection.context.verify_mode is ssl.CERT_OPTIONAL:
        return  # This may be a browser. What it may do is checked later.
    try:
        chain = peer_chain(connection) if has_certificate else []
        violation = rules.violation(chain)
        is_revoked = bool(violation) and rules.has_revoked_key(chain)
    except ValueError as error:  # OpenSSL accepts some certificates that cryptography cannot parse.
        raise ssl.SSLCertVerificationError(1, f"a certificate cannot be read: {error}") from error
    if is_revoked:
        raise RevokedKeyError(1, violation)
    if violation:
        raise ssl.SSLCertVerificationError(1, violation)


def peer_chain(connection: ssl.SSLObject | ssl.SSLSocket) -> list[x509.Certificate]:
    """The certificates that the other side has sent, its own first. A server also knows them in resumed sessions.

    The other side must have sent a certificate. Otherwise Python puts None into the chain, and fails on it.
    """
    from cryptography import x509

    return [x509.load_der_x509_certificate(der) for der in connection.get_unverified_chain()]


def read_crl(name: str) -> frozenset[int]:
    """The serial numbers in a file of revocation lists. Like etcd, we check neither their signatures nor their dates.

    Raises:
        OSError, ValueError: the file cannot be read.
    """
    return frozenset(revoked.serial_number for crl in _load_crls(name) for revoked in crl)


def trusted_authorities(name: str, crl: str) -> str:
    """The certificates of a CA file in PEM, without those that their own issuer has revoked in the file ``crl``.

    Clients need not send an intermediate CA that we already have, so :class:`CertificateRules` may never see it.

    Raises:
        OSError, ValueError: a file cannot be read.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    authorities = x509.load_pem_x509_certificates(Path(name).read_bytes())
    return "".join(ca.public_bytes(Encoding.PEM).decode() for ca in not_revoked(authorities, crl))


def not_revoked(authorities: Iterable[x509.Certificate], crl: str) -> list[x509.Certificate]:
    """The CAs that their own issuer has not revoked in the file ``crl``, if there is one."""
    crls = _load_crls(crl) if crl else []

    def is_revoked(authority: x509.Certificate) -> bool:
        serial, issuer = authority.serial_number, authority.issuer
        return any(crl.issuer == issuer and crl.get_revoked_certificate_by_serial_number(serial) for crl in crls)

    return [authority for authority in authorities if not is_revoked(authority)]


def foreign_issuer(crl: str, authorities: str, others: Iterable[x509.Certificate] = ()) -> str:
    """The name of the issuer of the revocation lists in ``crl``, if it is not a trusted CA.

    Returns "" if any of the lists was issued by a CA in the PEM file ``authorities``, or by one of ``others``.

    Raises:
        OSError, ValueError: a file cannot be read.
    """
    from cryptography import x509

    known = {ca.subject for ca in (*x509.load_pem_x509_certificates(Path(authorities).read_bytes()), *others)}
    issuers = [revoked.issuer for revoked in _load_crls(crl)]
    return "" if known.intersection(issuers) else issuers[0].rfc4514_string() or "nobody"


def _load_crls(name: str) -> list[x509.CertificateRevocationList]:
    """The revocation lists in a file: one in DER, or any number in PEM, with any text around them."""
    from cryptography import x509

    data = Path(name).read_bytes()
    if found := _PEM_CRL.findall(data):
        return [x509.load_pem_x509_crl(block) for block in found]
    if not data.strip() or b"-----BEGIN" in data:
        raise ValueError("there is no revocation list in it")
    return [x509.load_der_x509_crl(data)]


def common_name(certificate: x509.Certificate) -> str | None:
    """The subject's common name; the last one if there are several, as in Go."""
    from cryptography.x509.oid import NameOID

    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else None


def key_id(key: CertificatePublicKeyTypes) -> str:
    """The first half of the SHA-256 of a public key, in hexadecimal."""
    from hashlib import sha256

    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()[:32]


def alternative_names(certificate: x509.Certificate) -> tuple[list[IPv4Address | IPv6Address], list[str]]:
    """The addresses and DNS names that a certificate is for; the common name is ignored."""
    from cryptography import x509

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, ValueError:
        return [], []
    addresses = names.get_values_for_type(x509.IPAddress)  # In an authority's constraints these may be networks.
    hosts = [ip for ip in addresses if isinstance(ip, IPv4Address | IPv6Address)]
    return hosts, names.get_values_for_type(x509.DNSName)


def is_good_for(certificate: x509.Certificate, host: str) -> bool:
    """Whether ``host``, a name or an IP address, matches one of the certificate's subject alternative names.

    Each name is compared separately. ``service_identity.cryptography`` refuses the whole certificate if one of its
    names is unusual, for example ``*.local``, which Go accepts.
    """
    from service_identity.hazmat import DNS_ID, DNSPattern, IPAddress_ID, IPAddressPattern

    addresses, names = alternative_names(certificate)
    try:
        address = IPAddress_ID(host.strip("[]"))
    except ValueError:
        pass
    else:
        return any(address.verify(IPAddressPattern(ip)) for ip in addresses)
    host, names = host.lower(), [name.lower() for name in names]
    if host in names:  # As in Go, an equal name matches even if it is not a valid host name, such as *.example.com.
        return True
    try:
        wanted = DNS_ID(host.removesuffix("."))
    except ValueError:
        return False

    def matches(name: str) -> bool:
        try:
            return wanted.verify(DNSPattern(name.encode()))
        # The name is only a star. Before service-identity 26.1, any star also fails if the host has no dot.
        except ValueError:
            return False

    return not host.startswith(".") and any(map(matches, names))  # A star does not stand for an empty label.
