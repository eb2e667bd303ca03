"""Each test in memory is run either by ``make test`` or by ``make test-slow``."""

import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import select

_MODULE = """
from twisted.trial.unittest import SynchronousTestCase
from tests.support.selection import slow

class Mixed(SynchronousTestCase):
    def test_plain(self): pass
    @slow
    def test_marked(self): pass

@slow
class Marked(SynchronousTestCase):
    def test_plain(self): pass
"""


class SelectionTests(SynchronousTestCase):
    def setUp(self):
        package = Path(self.mktemp()).resolve() / "selected"
        package.mkdir(parents=True)
        for name, source in (("__init__", ""), ("test_sound", _MODULE), ("test_broken", "raise ImportError")):
            (package / f"{name}.py").write_text(source)
        self.patch(sys, "path", [str(package.parent), *sys.path])
        for name in ("selected", "selected.test_sound"):
            self.addCleanup(sys.modules.pop, name, None)

    def selected(self, is_slow):
        return sorted(test.id().removeprefix("selected.") for test in select("selected", is_slow=is_slow))

    def test_marked_methods_and_classes_are_slow(self):
        self.assertEqual(self.selected(True), ["test_sound.Marked.test_plain", "test_sound.Mixed.test_marked"])

    def test_other_tests_and_failed_imports_are_quick(self):
        self.assertEqual(self.selected(False), ["test_broken", "test_sound.Mixed.test_plain"])
