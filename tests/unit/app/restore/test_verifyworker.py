"""What the test restore of doctor finds in real backups."""

from datetime import timedelta

from tests.support.security.encryption import NEW, OLD, keyring
from tests.support.security.pki import real_now
from tests.unit.app.restore.support import SERIES, BackedUpCase
from twistedkv.app.pki.files.signing import Issuer
from twistedkv.app.restore.verifyworker import verify_newest
from twistedkv.pb.diagnosis_pb2 import BackupVerification
from twistedkv.protocols.tls.issued import CA_NAME, PEM, key_pem
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup, LogSegment
from twistedkv.server.backup.trust import TrustCopy, TrustFile, write_trust


class VerifyNewestTests(BackedUpCase):
    def restored(self, *keys):
        return verify_newest(self.store, keyring(*keys), SERIES)

    def test_newest_moment(self):
        """The changes after the snapshot are restored, too."""
        self.assertEqual(
            self.restored(NEW, OLD), BackupVerification(outcome=BackupVerification.RESTORED, revision=self.revision)
        )

    def test_other_key(self):
        """The reason names the key that is missing."""
        result = self.restored(NEW)
        self.assertEqual(result.outcome, BackupVerification.FAILED)
        self.assertIn(keyring(OLD).current, result.reason)

    def test_damaged_trust(self):
        """A restore would refuse it."""
        file = TrustFile(50, 9, SERIES)
        self.store.write(file.name, [b"damaged"])
        result = self.restored(OLD)
        self.assertEqual(result.outcome, BackupVerification.FAILED)
        self.assertIn(file.name, result.reason)

    def test_damage(self):
        """The reason names the damaged snapshot or piece."""
        for name in (self.named(LogSegment)[-1], self.named(Backup)[-1]):
            self.store.objects[name] = self.store.objects[name][:-9]
            result = self.restored(OLD)
            self.assertEqual(result.outcome, BackupVerification.FAILED)
            self.assertIn(name, result.reason)

    def test_unusable_authority(self):
        """A restore would refuse a CA that has expired or cannot be parsed, although all files can be read."""
        expired = Issuer.create(CA_NAME, real_now() - timedelta(days=365 * 40))
        key = key_pem(expired.key).decode()
        for text, reason in ((expired.certificate.public_bytes(PEM).decode(), "has expired"), ("?", "cannot be used")):
            copy = TrustCopy({}, {"ca.crt": text, "ca.key": key})
            write_trust(BackupArchive(self.store, keyring(OLD)), TrustFile(50, 9, SERIES), copy)
            result = self.restored(OLD)
            self.assertEqual(result.outcome, BackupVerification.FAILED)
            self.assertIn(reason, result.reason)
