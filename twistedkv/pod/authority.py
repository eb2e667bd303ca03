"""The first CA of the pods, which they get from a Secret."""

from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.app.pki.files.options import own_files, tls_for_peers, validity_days
from twistedkv.app.pki.files.signing import BACKDATE
from twistedkv.config.options import Config
from twistedkv.files.private import make_directory, replace_file, sync_directory
from twistedkv.protocols.tls.contexts import TLSConfig


class FirstAuthority:
    """Copies the CA from a Secret to a pod's volume.

    Args:
        directory: has the files of the Secret; None if the pod has none.
    """

    def __init__(self, config: Config, directory: Path | None) -> None:
        self.directory = directory
        self._config = config
        self._own = own_files(config)
        # This file exists until a member uses the copy.
        self._provisional = config.own_certificates_directory / "provisional"

    def install(self) -> None:
        """Copy the CA to a volume that has none, and keep it. Nothing is overwritten, because members replace it."""
        self._copy()
        if self._provisional.exists():
            self._provisional.unlink()
            sync_directory(self._provisional.parent)

    def uninstall(self) -> None:
        """Make room for another CA on a volume without data. A CA that is not from the Secret may be the last copy."""
        if not (self._provisional.exists() or self._has_given_key()):
            return
        # Delete the CA's key last, so that this can be repeated.
        for pair in (*self._own.leaves.values(), self._own.ca):
            pair.certificate.unlink(missing_ok=True)
            pair.key.unlink(missing_ok=True)
        self._provisional.unlink(missing_ok=True)

    def valid_from(self) -> datetime | None:
        """When the CA of the Secret becomes valid; None without a Secret."""
        if self.directory is None:
            return None
        try:
            return read_certificate(CertificateFiles.at(self.directory).ca).not_valid_before_utc
        except ValueError:  # The error is reported when the certificate is used.
            return None

    def peer_files(self) -> TLSConfig:
        """The files with which a pod without data connects to members. They are created, unless options name them."""
        config, own = self._config, self._own
        if not config.makes_peer_certificates:
            return tls_for_peers(config)
        if not self._has_given_key():
            self.uninstall()  # The Secret may have been corrected while the pod has waited.
        if not (own.ca.certificate.exists() or own.ca.key.exists()):
            make_directory(self._provisional.parent)
            replace_file(self._provisional, b"")
            self._copy()
        if own.ca.certificate.exists() and own.ca.key.exists():
            hosts = [*config.extra_cert_hosts, *(url.host for url in config.initial_advertise_peer_urls)]
            directory = config.own_certificates_directory
            ensure_certificates(directory, hosts, now=datetime.now(UTC), days=validity_days(config))
        return TLSConfig(str(own.peer.certificate), str(own.peer.key), str(own.ca.certificate))

    def _copy(self) -> None:
        if self.directory is None:
            return
        given, own = CertificateFiles.at(self.directory).ca, self._own.ca
        if not own.certificate.exists():
            make_directory(own.certificate.parent)
            replace_file(own.certificate, given.certificate.read_bytes())
        if not own.key.exists() and _are_equal(own.certificate, given.certificate):
            replace_file(own.key, given.key.read_bytes())

    def _has_given_key(self) -> bool:
        return self.directory is not None and _are_equal(self._own.ca.key, CertificateFiles.at(self.directory).ca.key)


def created_s(directory: Path) -> float:
    """When the CA in a directory was created, in seconds since 1970."""
    certificate = read_certificate(CertificateFiles.at(directory).ca)
    is_from_helm = isinstance(certificate.public_key(), RSAPublicKey)  # Unlike tkv, Helm does not backdate a CA.
    begins = certificate.not_valid_before_utc
    return (begins if is_from_helm else begins + BACKDATE).timestamp()


def _are_equal(own: Path, given: Path) -> bool:
    return own.exists() and own.read_bytes() == given.read_bytes()
