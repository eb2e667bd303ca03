"""The alert rules in ``contrib/alerts.yml``, over more than a day."""

import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.programs import require


class AlertRuleTests(SynchronousTestCase):
    def test_long_outage(self) -> None:
        """The alerts for a cluster that is down do not end after a day."""
        cases = Path(__file__).with_name("alert_rules_test.yml")
        command = [require("promtool", package="prometheus"), "test", "rules", cases]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
