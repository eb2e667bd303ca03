"""The steps that write files."""

import tomllib
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.load import load_config
from twistedkv.setup import templates
from twistedkv.setup.options import variables_in
from twistedkv.setup.steps import InstallError, Step, is_edited, writing

AWKWARD = '$HOME `id` $(id) \\n "%d" # é'


class WritingTests(SynchronousTestCase):
    def setUp(self):
        self.path = Path(self.mktemp()).absolute() / f"new {AWKWARD}" / "file"

    def test_text_is_not_interpreted(self):
        step = writing(self.path, templates.variables("comment", {"A": AWKWARD}), 0o640)
        self.assertFalse(step.is_done())
        step.run()
        self.assertTrue(step.is_done())
        self.assertEqual(variables_in(self.path), {"A": AWKWARD})
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o640)

    def test_only_an_unedited_file_is_replaced(self):
        writing(self.path, "old\n", 0o600).run()
        written, newer = self.path.read_text(), writing(self.path, "new\n", 0o600)
        self.assertFalse(newer.is_done())
        for edited in (written.replace("old", "mine"), f"{written}mine\n", "old\n", ""):
            self.path.write_text(edited)
            self.assertTrue(is_edited(self.path) and newer.is_done(), edited)

    def test_step_ends_at_its_first_failure(self):
        """A program that reads its input does not consume the rest of the script."""
        step = Step("", "cat\necho reason >&2\nfalse\necho later", lambda: False)
        message = str(self.assertRaises(InstallError, step.run))
        self.assertIn("reason", message)
        self.assertNotIn("later", message)


class ConfigurationTests(SynchronousTestCase):
    def test_options_are_those_of_production(self):
        """The options in comments are valid, too."""
        path = Path(self.mktemp())
        text = templates.cluster_options(f"/mnt/{AWKWARD}")
        path.write_text("\n".join(line.removeprefix("# ") if " = " in line else line for line in text.splitlines()))
        self.assertGreater(len(tomllib.loads(path.read_text())), len(tomllib.loads(text)))
        config = load_config({"config-file": str(path)}, {})
        self.assertEqual((config.backup_dir, config.enable_v2), (f"/mnt/{AWKWARD}", False))
        self.assertTrue(config.encryption_key_file and config.auto_compaction_retention and config.client_cert_auth)

    def test_only_a_new_cluster_cuts_its_history_short(self):
        for is_new, percent in ((True, 80), (False, 0)):
            options = tomllib.loads(templates.cluster_options("/mnt", is_new_cluster=is_new))
            self.assertEqual(options["auto-compaction-threshold"], percent)
