"""SSL contexts from etcd's certificate options.

The options work as in etcd (``client/pkg/transport/listener.go``): a certificate and key enable TLS; a trusted CA by
itself already requires client certificates. The minimum is TLS 1.2.

The command line makes single calls without Twisted, so this module does not import it. What only servers need is
imported late.
"""

import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twistedkv.protocols.tls.certificates import (
    CertificateRules,
    checked_context,
    not_revoked,
    read_crl,
    set_client_check,
    set_rules,
    trusted_authorities,
)

if TYPE_CHECKING:  # This package is slow to import, and seldom needed.
    from cryptography import x509

SERVER_ALPN: Final = ("h2", "http/1.1")
CLIENT_ALPN: Final = ("h2",)


class CertificateError(ValueError):
    """The certificate files cannot be used; the message names them and the reason, in one line."""


@dataclass(frozen=True, slots=True)
class TLSConfig:
    """etcd's certificate options for a listener or client. Empty names mean that the option was not given."""

    cert_file: str = ""
    key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    crl_file: str = ""
    # The other side must have one of these common names. If there are none, all are allowed.
    allowed_common_names: tuple[str, ...] = ()
    allowed_hosts: tuple[str, ...] = ()
    ciphers: str = ""  # The ciphers for TLS 1.2, as OpenSSL names them. Empty means OpenSSL's default.
    min_version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2
    max_version: ssl.TLSVersion = ssl.TLSVersion.MAXIMUM_SUPPORTED
    checks_origin: bool = False  # Whether peers must connect from an address that their certificate names.
    # Whether clients without a certificate are accepted. What they may do is checked later.
    admits_browsers: bool = False
    revoked_file: str = ""  # The file with the IDs of revoked keys, one on each line. It need not exist.
    workload_ca_file: str = ""  # The CAs whose clients are known only by their SPIFFE ID.
    admits_workloads: bool = False  # Whether a listener accepts those clients. Otherwise it refuses them.
    peer_ca_file: str = ""  # The CAs of the peer port, which must not include those of workloads.

    @property
    def requires_client_certificate(self) -> bool:
        """Whether clients need a certificate. A trusted CA implies it (etcd ``TLSInfo.ServerConfig``)."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


def server_context(
    config: TLSConfig,
    alpn: tuple[str, ...] = SERVER_ALPN,
    workload_cas: Sequence[x509.Certificate] = (),
    lacks_some: bool = False,
) -> ssl.SSLContext:
    """The context of a listener.

    Args:
        alpn: protocols in our order of preference.
        workload_cas: the result of :func:`read_workload_cas`.
        lacks_some: see :class:`~twistedkv.protocols.tls.issuers.IssuerCheck`.

    Raises:
        CertificateError: the files are unusable.
    """
    from twistedkv.protocols.tls.issuers import IssuerCheck

    if not config.cert_file or not config.key_file:
        raise CertificateError("a TLS server needs both a certificate file and a key file")
    context = _new_context(ssl.PROTOCOL_TLS_SERVER, config)
    # No tickets: a resumed session would keep a client's identity even if its CA is no longer trusted.
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    context.num_tickets = 0
    context.set_alpn_protocols(list(alpn))
    _load_pair(context, config)
    if config.requires_client_certificate:
        context.verify_mode = ssl.CERT_OPTIONAL if config.admits_browsers else ssl.CERT_REQUIRED
        _load_trust(context, config, ssl.Purpose.CLIENT_AUTH)
    try:
        check = IssuerCheck(workload_cas, lacks_some)
        if workload_cas and config.admits_workloads:
            check.trust_workloads(context, not_revoked(workload_cas, config.crl_file))
    except (OSError, ValueError) as error:
        raise CertificateError(f"workload CA {config.workload_ca_file}: {error}") from error
    set_client_check(context, check)
    return context


def read_workload_cas(config: TLSConfig) -> list[x509.Certificate]:
    """The CAs in ``config.workload_ca_file``; none if that is not set.

    Raises:
        CertificateError: the file is unusable.
    """
    from twistedkv.protocols.tls.issuers import workload_authorities

    name = config.workload_ca_file
    try:
        return workload_authorities(name, filter(None, (config.trusted_ca_file, config.peer_ca_file))) if name else []
    except (OSError, ValueError) as error:
        raise CertificateError(f"workload CA {name}: {error}") from error


def client_context(config: TLSConfig, alpn: tuple[str, ...] = CLIENT_ALPN, verify: bool = True) -> ssl.SSLContext:
    """The context of outgoing connections. Without a trusted CA file, the system's CAs are used.

    Args:
        verify: whether to check the server's certificate and its name.

    Raises:
        CertificateError: the files are unusable.
    """
    if bool(config.cert_file) != bool(config.key_file):
        raise CertificateError("a client certificate needs both a certificate file and a key file")
    context = _new_context(ssl.PROTOCOL_TLS_CLIENT, config)
    context.set_alpn_protocols(list(alpn))
    if config.cert_file:
        _load_pair(context, config)
    if verify:
        _load_trust(context, config, ssl.Purpose.SERVER_AUTH)
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _new_context(protocol: int, config: TLSConfig) -> ssl.SSLContext:
    context = checked_context(protocol)
    context.minimum_version, context.maximum_version = config.min_version, config.max_version
    context.options |= ssl.OP_NO_COMPRESSION
    context.hostname_checks_common_name = False  # RFC 9525 §2; Go ignores it, too
    # As in Go, every certificate in the CA file is trusted, including intermediate ones.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if config.ciphers:
        context.set_ciphers(config.ciphers)
    keys = _revoked_keys(config.revoked_file)
    if config.crl_file or config.allowed_common_names or config.allowed_hosts or keys:
        try:
            revoked = read_crl(config.crl_file) if config.crl_file else frozenset()
        except (OSError, ValueError) as error:
            raise CertificateError(f"revocation list {config.crl_file}: {error}") from error
        set_rules(context, CertificateRules(config.allowed_common_names, config.allowed_hosts, revoked, keys))
    return context


def _revoked_keys(name: str) -> frozenset[str]:
    try:
        return frozenset(Path(name).read_text("latin-1").split() if name else ())
    except FileNotFoundError:
        return frozenset()
    except OSError as error:
        raise CertificateError(f"revoked keys {name}: {error}") from error


def _load_pair(context: ssl.SSLContext, config: TLSConfig) -> None:
    try:
        for file in (config.cert_file, config.key_file):
            Path(file).open("rb").close()  # Open each file first, because OpenSSL does not say which one is missing.
        context.load_cert_chain(config.cert_file, config.key_file, password=_no_password)
    except (OSError, ValueError) as error:
        raise CertificateError(f"certificate {config.cert_file} with key {config.key_file}: {error}") from error


def _load_trust(context: ssl.SSLContext, config: TLSConfig, purpose: ssl.Purpose) -> None:
    if not config.trusted_ca_file:
        context.load_default_certs(purpose)
        return
    try:
        if not config.crl_file:
            context.load_verify_locations(config.trusted_ca_file)
        elif authorities := trusted_authorities(config.trusted_ca_file, config.crl_file):
            context.load_verify_locations(cadata=authorities)
    except (OSError, ValueError) as error:
        raise CertificateError(f"trusted CA {config.trusted_ca_file}: {error}") from error


def _no_password() -> str:
    """Called for an encrypted key. Without it, OpenSSL would ask on the terminal and block the server."""
    raise ValueError("the key is encrypted")
