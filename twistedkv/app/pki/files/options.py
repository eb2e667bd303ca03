"""What the options of a member say about certificates: TLS settings, files, and whether a cluster can manage them."""

from pathlib import Path
from typing import Final

from cryptography import x509

from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.config.options import Config
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import PEER_NAME, SERVER_NAME

_DAYS_A_YEAR: Final = 365


def tls_for_clients(config: Config) -> TLSConfig:
    """The TLS settings of the client URLs."""
    return TLSConfig(
        cert_file=config.cert_file,
        key_file=config.key_file,
        trusted_ca_file=config.trusted_ca_file,
        client_cert_auth=config.client_cert_auth,
        crl_file=config.client_crl_file,
        allowed_common_names=config.client_cert_allowed_cn,
        allowed_hosts=config.client_cert_allowed_hostname,
        ciphers=config.cipher_suites,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
        admits_browsers=config.enable_ui,
        revoked_file=_revoked_file_for(config, config.trusted_ca_file),
        workload_ca_file=config.workload_ca_file,
        admits_workloads=True,
        peer_ca_file=config.peer_trusted_ca_file,
    )


def tls_for_other_members(config: Config) -> TLSConfig:
    """The certificates with which this member connects to the client URLs of the others.

    Like etcd, the member uses its server certificate. But a server certificate that twistedkv has created is for
    servers only, so the member then uses its client certificate. If it was given its files, as by ``tkv cluster``, it
    uses its peer certificate, provided that clients and peers have the same CA.
    """
    own = own_files(config)
    if Path(config.cert_file) == own.server.certificate:
        return TLSConfig(str(own.client.certificate), str(own.client.key), config.trusted_ca_file)
    has_one_ca = config.peer_cert_file and config.peer_trusted_ca_file == config.trusted_ca_file
    if has_one_ca and name_in(config.cert_file) == SERVER_NAME:
        return TLSConfig(config.peer_cert_file, config.peer_key_file, config.trusted_ca_file)
    return TLSConfig(config.cert_file, config.key_file, config.trusted_ca_file)


def name_in(cert_file: str) -> str:
    """The common name of the certificate in this file; empty if there is no file or no name."""
    if not cert_file:
        return ""
    return common_name(x509.load_pem_x509_certificate(Path(cert_file).read_bytes())) or ""


def tls_for_peers(config: Config) -> TLSConfig:
    """The TLS settings of connections between members, in both directions."""
    return TLSConfig(
        cert_file=config.peer_cert_file,
        key_file=config.peer_key_file,
        trusted_ca_file=config.peer_trusted_ca_file,
        client_cert_auth=config.peer_client_cert_auth,
        crl_file=config.peer_crl_file,
        allowed_common_names=config.peer_cert_allowed_cn,
        allowed_hosts=config.peer_cert_allowed_hostname,
        ciphers=config.cipher_suites,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
        checks_origin=not config.peer_skip_client_san_verification,
        revoked_file=_revoked_file_for(config, config.peer_trusted_ca_file),
        workload_ca_file=config.workload_ca_file,
    )


def own_files(config: Config) -> CertificateFiles:
    """The files in the member's ``pki`` directory, whether they exist or not."""
    return CertificateFiles.at(config.own_certificates_directory.absolute())


def revoked_file(config: Config) -> Path:
    """The member's copy of the revoked keys in the registry."""
    return config.own_certificates_directory.absolute() / "revoked"


def validity_days(config: Config) -> int:
    """How long the certificates that the member creates for itself are valid."""
    return _DAYS_A_YEAR * config.self_signed_cert_validity


def why_not_managed(config: Config) -> str:
    """Why a member with these options cannot follow the certificate registry; empty if it can.

    Args:
        config: the options, with all certificate files set.
    """
    if not all(url.secure for url in config.listen_peer_urls) or not any(url.secure for url in config.all_client_urls):
        return "it does not use TLS for clients and on all peer URLs"
    if not _uses_own_files(config):
        return "its options name its certificates, such as --cert-file or --auto-tls, as those of `tkv cluster` do"
    # The CA's key goes to whoever is accepted on the peer port.
    if config.peer_cert_allowed_cn != (PEER_NAME,) or config.peer_client_cert_file:
        return "its options change which peers it accepts, such as --peer-cert-allowed-cn"
    # The holder of an invitation has to be accepted on the client port.
    if config.client_cert_allowed_cn or config.client_cert_allowed_hostname:
        return "its options limit the names of clients, such as --client-cert-allowed-cn"
    return ""


def _uses_own_files(config: Config) -> bool:
    own = own_files(config)
    return (
        Path(config.cert_file) == own.server.certificate
        and Path(config.trusted_ca_file) == own.ca.certificate
        and Path(config.peer_cert_file) == own.peer.certificate
        and Path(config.peer_trusted_ca_file) == own.ca.certificate
    )


def _revoked_file_for(config: Config, trusted_ca_file: str) -> str:
    """The file of revoked keys, if a port trusts the CA that they belong to; otherwise empty."""
    file = revoked_file(config)
    return str(file) if Path(trusted_ca_file).parent == file.parent else ""
