"""The copy of the Secret's CA on a pod's volume."""

import shutil
from pathlib import Path
from tempfile import mkdtemp

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates
from twistedkv.config.load import load_config
from twistedkv.pod.authority import FirstAuthority


class FirstAuthorityTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(mkdtemp())
        self.addCleanup(shutil.rmtree, self.directory)
        self.config = load_config({"data-dir": str(self.directory / "data")}, {})
        self.key = self.config.own_certificates_directory / "ca.key"

    def from_secret(self, name: str) -> FirstAuthority:
        """What a pod with this Secret starts with."""
        ensure_certificates(self.directory / name)
        return FirstAuthority(self.config, self.directory / name)

    def test_corrected_secret(self) -> None:
        """A pod that has only waited with one CA takes the next Secret's, and gives that up for an invitation."""
        self.from_secret("wrong").peer_files()
        authority = self.from_secret("right")
        authority.peer_files()
        self.assertEqual(self.key.read_bytes(), (self.directory / "right" / "ca.key").read_bytes())
        authority.uninstall()
        self.assertEqual(list(self.key.parent.glob("*.key")), [])

    def test_used_ca_stays(self) -> None:
        """A CA that a member has used is never deleted or overwritten for that of a Secret."""
        first = self.from_secret("first")
        first.peer_files()
        first.install()
        later = self.from_secret("later")
        later.peer_files()
        later.uninstall()
        later.install()
        self.assertEqual(self.key.read_bytes(), (self.directory / "first" / "ca.key").read_bytes())
