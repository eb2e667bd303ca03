"""The alert rules in ``contrib/alerts.yml``."""

import re
import subprocess
from pathlib import Path

import yaml
from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.programs import require
from twistedkv.cli.main import main

ALERTS = ROOT / "contrib" / "alerts.yml"
_UNIT_TESTS = Path(__file__).with_name("alerts_test.yml")


class AlertRuleTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.rules = [rule for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"] if "alert" in rule]

    def promtool(self, *arguments: str) -> None:
        """Run a check that must succeed."""
        done = subprocess.run(
            [require("promtool", package="prometheus"), *arguments], capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_unit_tests(self) -> None:
        """Each alert fires for the series that mean its problem, and for no others."""
        self.promtool("check", "rules", str(ALERTS))
        self.promtool("test", "rules", str(_UNIT_TESTS))
        tested = set(re.findall(r'alertname="(\w+)"', _UNIT_TESTS.read_text()))
        self.assertEqual({rule["alert"] for rule in self.rules}, tested)

    def test_commands(self) -> None:
        """The commands in the descriptions exist, with their options."""
        descriptions = "\n".join(rule["annotations"]["description"] for rule in self.rules)
        commands = set(re.findall(r"`(?:tkv|twistedkvctl) ([^`]+)`", descriptions))
        self.assertTrue(commands)
        for command in commands:
            result = CliRunner().invoke(main, [*command.split(), "--help"])
            self.assertEqual(result.exit_code, 0, f"{command}: {result.output}")

    def test_table_in_the_docs(self) -> None:
        """The docs list all alerts with their severity."""
        page = (ROOT / "docs" / "reference" / "monitoring.md").read_text()
        listed = dict(re.findall(r"^\| `(KV\w+)` \| (\w+) \|", page, re.MULTILINE))
        self.assertEqual(listed, {rule["alert"]: rule["labels"]["severity"] for rule in self.rules})
