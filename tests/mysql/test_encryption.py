"""Encryption at rest with the data and the log in MariaDB or MySQL."""

from tests.mysql.logcase import ScratchDatabase
from tests.support.security.encryption import NEW
from tests.support.servers.cases.encryption import EncryptionCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class EncryptionTests(EncryptionCase):
    def test_existing_data(self) -> None:
        """After a change of the key, the new one is enough for all tables."""
        url = ScratchDatabase().storage
        (member,) = self.start(TwistedkvProcess, options=(f"--storage={url}", "--log-in-storage"), plaintext=True)
        self.switch_on_and_change(member)
        member.stop()
        self.tkv("storage", "check", url, self.keys(NEW))
        member.start()
        self.assert_has(member, "plain", "old", "new")
