"""The commands for encryption in ``docs/security.md`` work. ``tests/system/cli/test_profiles.py`` runs the others."""

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase
from tests.support.programs import require


class EncryptionTests(DocumentationCase):
    def test_encrypt_and_rotate(self) -> None:
        """A server starts with a key, a snapshot is encrypted, and the server accepts the file with a new key."""
        require("openssl", package="openssl")
        _, heading, rest = (ROOT / "docs" / "security.md").read_text().partition("## Encrypt data at rest")
        self.run_page(heading + rest)
        self.assertEqual(len(set((self.directory / "keys").read_text().split())), 2)
        self.run_block(Block("", "sh", "tkv snapshot status --encryption-key-file=keys backup.db\n"))
        self.assertRaises(self.failureException, self.run_block, Block("", "sh", "tkv snapshot status backup.db\n"))
        self.stop_servers()
        self.run_block(Block("", "sh", "twistedkv --data-dir=data --encryption-key-file=keys\n"))
        self.run_block(Block("", "sh", "tkv put greeting hello\n"))
