"""Settings for both ends of a TLS connection."""

from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.protocols.tls.contexts import TLSConfig


def server_config(made: CertificateFiles, mutual: bool = True) -> TLSConfig:
    ca = str(made.ca.certificate) if mutual else ""
    return TLSConfig(str(made.server.certificate), str(made.server.key), ca)


def client_config(made: CertificateFiles, with_certificate: bool = True) -> TLSConfig:
    pair = (str(made.client.certificate), str(made.client.key)) if with_certificate else ("", "")
    return TLSConfig(*pair, trusted_ca_file=str(made.ca.certificate))
