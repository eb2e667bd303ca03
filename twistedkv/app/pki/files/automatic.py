"""The certificates that a member creates itself, if its options name none."""

import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from twisted.logger import Logger

from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.app.hints import connection_lines
from twistedkv.app.pki.files.authority import has_authority, keeps_key_elsewhere, trusted_authorities
from twistedkv.app.pki.files.clock import clock_range_at, remember_reading
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import CertificateFileError, CertificateFiles, KeyPairFiles, make_home
from twistedkv.app.pki.files.issuing import ensure_certificates, given_certificates
from twistedkv.app.pki.files.options import own_files, validity_days, why_not_managed
from twistedkv.app.platform import Platform
from twistedkv.config.addresses import is_wildcard
from twistedkv.config.options import Config
from twistedkv.config.urls import MemberURL
from twistedkv.files.private import make_directory, replace_file
from twistedkv.protocols.tls.issued import PEER_NAME

_RECORD_NAME = f"{DATABASE_NAME}.has-ca"  # With this name, it is copied and deleted together with the database.

_log = Logger()


def with_own_certificates(config: Config, platform: Platform) -> Config:
    """Add automatically created certificates to ``config``, for clients, peers or both, where it does not name any.

    Those that are missing or due are created. If the directory has a CA certificate without its key, the certificates
    in it are only checked. What has expired only by a clock that may be wrong does not keep the member from starting.

    Raises:
        CertificateFileError: the files are unusable, or others could not verify new certificates.
        OSError: the files cannot be written.
    """
    if not makes_certificates(config):
        return config
    directory = config.own_certificates_directory.absolute()
    if not has_authority(directory):
        _check_new_authority_will_do(config, directory)
    if keeps_key_elsewhere(directory):
        reached = clock_range_at(config, platform.wall_s()).reached
        files = given_certificates(directory, sorted(_advertised_hosts(config)), now=reached)
    else:
        files = _ensure_certificates(config, _all_hosts(config, platform), platform.wall_s())
    if config.makes_client_certificates:
        config = _with_client_files(config, files)
    if config.makes_peer_certificates:
        config = _with_peer_files(config, files)
    return config


def renew_own_certificates(config: Config, platform: Platform) -> None:
    """Replace the certificates that the member has created itself, if they are due, missing or faulty.

    Args:
        config: the options as they were given, and not the result of :func:`with_own_certificates`.

    Raises:
        CertificateFileError, OSError: see :func:`with_own_certificates`.
    """
    if makes_certificates(config):
        with_own_certificates(config, platform)
    elif not why_not_managed(config) and own_files(config).ca.key.exists():  # The options name the member's own files.
        _ensure_certificates(config, [platform.host_name()], platform.wall_s())


def makes_certificates(config: Config) -> bool:
    """Whether a member with these options creates certificates, for clients or for peers."""
    return config.makes_client_certificates or config.makes_peer_certificates


def explain_certificates(config: Config) -> None:
    """Log how clients can connect, if the operator has set no certificates."""
    directory = config.own_certificates_directory.absolute()
    # Another tool has made the certificates, and has those of the clients.
    if not own_files(config).client.certificate.exists():
        _log.info("clients need a certificate from the CA in {directory}", directory=str(directory))
        return
    _log.info(
        "connect with the certificates in {directory}:\n{lines}",
        directory=str(directory),
        lines=connection_lines(config),
    )


def _ensure_certificates(config: Config, hosts: Sequence[str], wall_s: float) -> CertificateFiles:
    """Create what is missing or due, with dates that allow for a wrong clock."""
    directory = config.own_certificates_directory.absolute()
    if not has_authority(directory):
        check_authority_is_not_lost(config)
        make_home(directory)
    # Record the reading first. Otherwise the dates of new certificates would be taken for earlier readings.
    remember_reading(config, wall_s)
    clock_range = clock_range_at(config, wall_s)
    if has_authority(directory):
        last_end = max(ca.not_valid_after_utc for ca in trusted_authorities(own_files(config).ca))
        # No certificate could be valid by this clock, so use only `reached`.
        if last_end <= clock_range.now:
            clock_range = ClockRange.of(clock_range.reached)
    return ensure_certificates(directory, hosts, now=clock_range, days=validity_days(config))


def remember_authority(config: Config) -> None:
    """Record beside the member's data that it has served with a CA, so that the loss of ``pki`` is noticed."""
    if makes_certificates(config) and not (config.data_dir / _RECORD_NAME).exists():
        with suppress(OSError):  # A full disk must not keep the member from starting; the next start tries again.
            replace_file(config.data_dir / _RECORD_NAME, b"")


def check_authority_is_not_lost(config: Config) -> None:
    """Refuse to go on without the CA that the member had. A new one would shut out all who trust that one."""
    files, record = own_files(config), config.data_dir / _RECORD_NAME
    directory = files.ca.certificate.parent
    had_authority = record.exists() or any(pair.certificate.exists() for pair in files.leaves.values())
    if had_authority and not has_authority(directory):
        raise CertificateFileError(
            f"{files.ca.certificate} is missing; put this member's {directory} back, or run `tkv member replace` on "
            "another member. For a new CA, which no client or member trusts, run "
            f"`{shlex.join(['rm', '-rf', str(directory), str(record.absolute())])}`"
        )


def _check_new_authority_will_do(config: Config, directory: Path) -> None:
    """Refuse to create a CA for a member that needs the same one as other members."""
    if config.has_others and config.makes_peer_certificates and not config.peer_auto_tls:
        raise CertificateFileError(
            "other members could not verify a certificate that this member creates itself: use `tkv member invite`, "
            f"put certificates made by `tkv certs` into {directory}, or set --peer-cert-file, --peer-key-file and "
            "--peer-trusted-ca-file"
        )
    shares_port = config.replica and config.socket_reuse_port
    if shares_port and config.makes_client_certificates and not config.auto_tls:
        raise CertificateFileError(
            "replicas that share a port need certificates from one CA, because a client may reach any of them: put "
            f"certificates made by `tkv certs` into {directory}, or set --cert-file and --key-file"
        )


def _advertised_hosts(config: Config) -> set[str]:
    return _hosts_in(config.advertise_client_urls + config.initial_advertise_peer_urls)


def _all_hosts(config: Config, platform: Platform) -> list[str]:
    """Every name and address by which the member may be reached."""
    listened = _hosts_in(config.all_client_urls + config.listen_peer_urls)
    hosts = _advertised_hosts(config) | listened | set(config.extra_cert_hosts)
    for wildcard in filter(is_wildcard, listened):
        hosts.update(platform.own_addresses(wildcard))
    return [platform.host_name(), *sorted(hosts)]


def _hosts_in(urls: Iterable[MemberURL]) -> set[str]:
    return {url.host for url in urls if not url.is_socket}


def _with_client_files(config: Config, files: CertificateFiles) -> Config:
    config = replace(config, cert_file=str(files.server.certificate), key_file=str(files.server.key))
    if config.auto_tls:
        _link_fixtures(config.data_dir / "fixtures" / "client", files.server)
        return config
    # A trusted CA is enough to refuse clients without a certificate. client-cert-auth would also use the certificate's
    # common name as a user name, but these certificates do not name users.
    return replace(config, trusted_ca_file=str(files.ca.certificate))


def _with_peer_files(config: Config, files: CertificateFiles) -> Config:
    config = replace(config, peer_cert_file=str(files.peer.certificate), peer_key_file=str(files.peer.key))
    if config.peer_auto_tls:
        _link_fixtures(config.data_dir / "fixtures" / "peer", files.peer)
        return config
    # The CA also signs client certificates. Unless the operator has set a rule, the common name tells them apart.
    if not config.peer_cert_allowed_cn and not config.peer_cert_allowed_hostname:
        config = replace(config, peer_cert_allowed_cn=(PEER_NAME,))
    return replace(config, peer_trusted_ca_file=str(files.ca.certificate))


def _link_fixtures(directory: Path, pair: KeyPairFiles) -> None:
    """Provide a certificate and its key where etcd has them (``server/embed/config.go``), because scripts use them.

    They are relative links, so they stay current after a renewal or a move. Existing files are kept.
    """
    try:
        make_directory(directory)
        for link, target in ((directory / "cert.pem", pair.certificate), (directory / "key.pem", pair.key)):
            if not os.path.lexists(link):
                link.symlink_to(os.path.relpath(target.parent.resolve() / target.name, directory.resolve()))
    except OSError as error:  # Some file systems have no links, and the member itself does not need them.
        _log.warn("cannot link the certificates into {directory}: {error}", directory=str(directory), error=error)
