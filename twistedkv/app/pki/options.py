"""The certificate options of a member as TLS settings."""

from __future__ import annotations

from pathlib import Path

from twistedkv.app.pki.authority import Certificates
from twistedkv.config.options import Config
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import PEER_NAME


def tls_for_clients(config: Config) -> TLSConfig:
    """The settings of the client URLs."""
    return TLSConfig(
        config.cert_file,
        config.key_file,
        config.trusted_ca_file,
        config.client_cert_auth,
        config.client_crl_file,
        config.client_cert_allowed_cn,
        config.client_cert_allowed_hostname,
        config.cipher_suites,
        config.tls_min_version,
        config.tls_max_version,
        admits_browsers=config.enable_ui,
        revoked_file=_revoked_file(config, config.trusted_ca_file),
    )


def tls_for_other_members(config: Config) -> TLSConfig:
    """The certificates with which this member connects to the client URLs of the others.

    Like etcd, it uses its server certificate. Those that we create are for servers only, so there is another one.
    """
    own = config.own_certificates_directory.absolute()
    if Path(config.cert_file) == own / "server.crt":
        return TLSConfig(str(own / "client.crt"), str(own / "client.key"), config.trusted_ca_file)
    return TLSConfig(config.cert_file, config.key_file, config.trusted_ca_file)


def tls_for_peers(config: Config) -> TLSConfig:
    """The settings of connections between members, in both directions."""
    return TLSConfig(
        config.peer_cert_file,
        config.peer_key_file,
        config.peer_trusted_ca_file,
        config.peer_client_cert_auth,
        config.peer_crl_file,
        config.peer_cert_allowed_cn,
        config.peer_cert_allowed_hostname,
        config.cipher_suites,
        config.tls_min_version,
        config.tls_max_version,
        checks_origin=not config.peer_skip_client_san_verification,
        revoked_file=_revoked_file(config, config.peer_trusted_ca_file),
    )


def revoked_file(config: Config) -> Path:
    """The member's copy of the revoked keys in the register."""
    return config.own_certificates_directory.absolute() / "revoked"


def why_not_managed(config: Config) -> str:
    """Why a member with these options cannot follow the register of certificates; empty if it can."""
    own = Certificates.at(config.own_certificates_directory.absolute())
    if not all(url.secure for url in config.listen_peer_urls) or not any(url.secure for url in config.all_client_urls):
        return "it does not use TLS for clients and on all peer URLs"
    used = (config.cert_file, config.trusted_ca_file, config.peer_cert_file, config.peer_trusted_ca_file)
    if tuple(map(Path, used)) != (own.server.certificate, own.ca.certificate, own.peer.certificate, own.ca.certificate):
        return "its options name its certificates, such as --cert-file or --auto-tls"
    # The CA's key goes to whoever is accepted on the peer port, and an invitation needs the client port.
    if config.peer_cert_allowed_cn != (PEER_NAME,) or config.peer_client_cert_file:
        return "its options change which peers it accepts, such as --peer-cert-allowed-cn"
    if config.client_cert_allowed_cn or config.client_cert_allowed_hostname:
        return "its options limit the names of clients, such as --client-cert-allowed-cn"
    return ""


def _revoked_file(config: Config, trusted: str) -> str:
    file = revoked_file(config)
    return str(file) if Path(trusted).parent == file.parent else ""
