"""What ``certs`` shows."""

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.x509.oid import NameOID
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.admin.certs import subject_text


def certificate(*subject: tuple[x509.ObjectIdentifier, str]) -> x509.Certificate:
    key, now = ed25519.Ed25519PrivateKey.generate(), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(kind, value) for kind, value in subject])
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    return builder.not_valid_before(now).not_valid_after(now + timedelta(days=1)).sign(key, None)


class SubjectTextTests(SynchronousTestCase):
    def test_common_name(self) -> None:
        """If there are several common names, the last one is shown, because servers take it as the user."""
        several = certificate((NameOID.COMMON_NAME, "department"), (NameOID.COMMON_NAME, "alice"))
        self.assertEqual(subject_text(several), "alice")

    def test_no_common_name(self) -> None:
        """Without a common name, the whole subject is shown."""
        self.assertEqual(subject_text(certificate((NameOID.ORGANIZATION_NAME, "Example"))), "O=Example")
