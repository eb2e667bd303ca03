"""The certificates that a member creates itself, if its options name none."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from twisted.logger import Logger

from twistedkv.app.hints import connection_lines
from twistedkv.app.pki.authority import (
    CertificateFileError,
    Pair,
    ensure_certificates,
    given_certificates,
    has_authority,
    keeps_key_elsewhere,
)
from twistedkv.config.addresses import is_wildcard, own_addresses
from twistedkv.config.options import Config
from twistedkv.privatefiles import make_directory
from twistedkv.protocols.tls.issued import PEER_NAME

_log = Logger()


def with_own_certificates(config: Config) -> Config:
    """Add automatically created certificates to ``config``, for clients, peers or both, where it does not name any.

    If the directory has a CA certificate without its key, the certificates in it are used unchanged.

    Raises:
        CertificateFileError: the files are unusable, or other members could not verify new certificates.
        OSError: the files cannot be written.
    """
    if not config.makes_client_certificates and not config.makes_peer_certificates:
        return config
    directory = config.own_certificates_directory.absolute()
    verifies_peers = config.makes_peer_certificates and not config.peer_auto_tls
    if config.has_others and verifies_peers and not has_authority(directory):
        raise CertificateFileError(
            "other members could not verify a certificate that this member creates itself: use `tkv member invite`, "
            f"put certificates made by `tkv certs` into {directory}, or set --peer-cert-file, --peer-key-file and "
            "--peer-trusted-ca-file"
        )
    shares_port = config.replica and config.socket_reuse_port
    if shares_port and config.makes_client_certificates and not config.auto_tls and not has_authority(directory):
        raise CertificateFileError(
            "replicas that share a port need certificates from one CA, because a client may reach any of them: put "
            f"certificates made by `tkv certs` into {directory}, or set --cert-file and --key-file"
        )
    advertised, listened = (
        {url.host for url in urls if not url.is_socket}
        for urls in (
            config.advertise_client_urls + config.initial_advertise_peer_urls,
            config.all_client_urls + config.listen_peer_urls,
        )
    )
    if keeps_key_elsewhere(directory):
        files = given_certificates(directory, sorted(advertised))
    else:
        addresses = {address for host in listened if is_wildcard(host) for address in own_addresses(host)}
        hosts = sorted(advertised | listened | addresses)
        files = ensure_certificates(directory, hosts, days=365 * config.self_signed_cert_validity)
    if config.makes_client_certificates and config.auto_tls:
        _link_fixtures(config.data_dir / "fixtures" / "client", files.server)
    if config.makes_peer_certificates and config.peer_auto_tls:
        _link_fixtures(config.data_dir / "fixtures" / "peer", files.peer)
    # A trusted CA is enough to refuse clients without a certificate. client-cert-auth would also use the certificate's
    # common name as a user name, but these certificates do not name users.
    if config.makes_client_certificates:
        config = replace(
            config,
            cert_file=str(files.server.certificate),
            key_file=str(files.server.key),
            trusted_ca_file="" if config.auto_tls else str(files.ca.certificate),
        )
    if config.makes_peer_certificates:
        config = replace(config, peer_cert_file=str(files.peer.certificate), peer_key_file=str(files.peer.key))
    if verifies_peers:
        # The CA also signs client certificates. Unless the operator has set a rule, the common name tells them apart.
        names = config.peer_cert_allowed_cn or (() if config.peer_cert_allowed_hostname else (PEER_NAME,))
        config = replace(config, peer_cert_allowed_cn=names, peer_trusted_ca_file=str(files.ca.certificate))
    return config


def explain_certificates(config: Config) -> None:
    """Log how clients can connect, if the operator has set no certificates."""
    directory = config.own_certificates_directory.absolute()
    if not (directory / "client.crt").exists():  # made by another tool, which has the client certificates
        _log.info("clients need a certificate from the CA in {directory}", directory=str(directory))
        return
    _log.info(
        "connect with the certificates in {directory}:\n{lines}",
        directory=str(directory),
        lines=connection_lines(config),
    )


def _link_fixtures(directory: Path, pair: Pair) -> None:
    """Provide a certificate and its key where etcd has them (``server/embed/config.go``), because scripts use them.

    They are relative links, so they stay current after a renewal or a move. Existing files are kept.
    """
    try:
        make_directory(directory)
        for link, target in ((directory / "cert.pem", pair.certificate), (directory / "key.pem", pair.key)):
            if not os.path.lexists(link):
                link.symlink_to(os.path.relpath(target.parent.resolve() / target.name, directory.resolve()))
    except OSError as error:  # some file systems have no links, and the member itself does not need them
        _log.warn("cannot link the certificates into {directory}: {error}", directory=str(directory), error=error)
