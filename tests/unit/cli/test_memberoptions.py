"""The settings that commands take from an installed member."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.failures import CommandError
from twistedkv.cli.memberoptions import use_installed_member
from twistedkv.files import layout


class InstalledMemberTests(SynchronousTestCase):
    def test_a_restore_gets_the_variables_of_the_bucket(self):
        """They are read as systemd reads them, and a line that systemd ignores is an error."""
        path = Path(self.mktemp())
        self.patch(layout, "CONFIG_FILE", path)
        self.patch(layout, "S3_VARIABLES_FILE", path)
        self.patch(os, "environ", {})
        path.write_text("export AWS_REGION=eu-west-1\n")
        self.assertIn("line 1", str(self.assertRaises(CommandError, use_installed_member)))
        path.write_text("; Ireland\nAWS_REGION=eu-\\\nwest-1\n")
        use_installed_member()
        self.assertEqual(os.environ, {"AWS_REGION": "eu-west-1"})
