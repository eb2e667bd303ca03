"""Which paths the unit's sandbox hides."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.setup import checks
from twistedkv.setup.checks import hidden_part


class HiddenPartTests(SynchronousTestCase):
    def setUp(self) -> None:
        top = Path(self.mktemp()).resolve()
        self.home, self.opt = top / "root", top / "opt"
        self.patch(checks, "_HIDDEN", (str(self.home),))
        for directory in (self.home, self.opt):
            (directory / "base").mkdir(parents=True)
            (directory / "base" / "python").touch()
        self.python = self.opt / "python"

    def test_links_outside_of_hidden_directories(self) -> None:
        (self.opt / "current").symlink_to("../opt/base")
        self.python.symlink_to("current/python")
        self.assertIsNone(hidden_part(self.python))

    def test_name_that_only_begins_like_a_hidden_directory(self) -> None:
        self.assertIsNone(hidden_part(Path(f"{self.home}s/python")))

    def test_target_in_a_hidden_directory(self) -> None:
        (self.opt / "current").symlink_to("../root/base")
        self.python.symlink_to("current/python")
        self.assertEqual(hidden_part(self.python), self.home / "base" / "python")

    def test_link_to_a_file_in_between(self) -> None:
        (self.home / "python").symlink_to(self.opt / "base" / "python")
        self.python.symlink_to(self.home / "python")
        self.assertEqual(hidden_part(self.python), self.home / "python")

    def test_link_to_a_directory_in_between(self) -> None:
        (self.home / "version").symlink_to(self.opt / "base")
        self.python.symlink_to(self.home / "version" / "python")
        self.assertEqual(hidden_part(self.python), self.home / "version" / "python")

    def test_parent_of_a_link_is_that_of_its_target(self) -> None:
        """``up/../root`` looks as if it led to the hidden directory, but does not."""
        (self.opt / "root").mkdir()
        (self.opt.parent / "up").symlink_to(self.opt / "base")
        self.assertIsNone(hidden_part(self.opt.parent / "up" / ".." / "root"))

    def test_loop_of_links(self) -> None:
        self.python.symlink_to("python")
        self.assertIsNone(hidden_part(self.python))
