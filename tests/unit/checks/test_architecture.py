"""The pages for developers name files and functions that exist."""

from __future__ import annotations

import ast
import re

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT

_PAGES = ("ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md", "DESIGN.md")
_STEP = re.compile(r"^\| `([\w/]+\.py)` \| (`[\w.`, ]+`) \|", re.MULTILINE)
_PATH = re.compile(r"`([\w/]+(?:/|\.(?:py|md|proto)))`")


class ArchitectureTests(SynchronousTestCase):
    def test_paths_exist(self) -> None:
        """Every path in them exists, relative to the package or to the checkout."""
        paths = {path for page in _PAGES for path in _PATH.findall((ROOT / page).read_text())}
        missing = [path for path in paths if not (ROOT / path).exists() and not (ROOT / "twistedkv" / path).exists()]
        self.assertEqual(missing, [])
        self.assertGreater(len(paths), 50)

    def test_functions_exist(self) -> None:
        """Each function in the tables of the journeys is defined in the file beside it."""
        steps = _STEP.findall((ROOT / "ARCHITECTURE.md").read_text())
        self.assertGreater(len(steps), 20)
        for path, functions in steps:
            classes = [
                each for each in ast.parse((ROOT / "twistedkv" / path).read_text()).body if hasattr(each, "body")
            ]
            defined = {f"{each.name}.{inner.name}" for each in classes for inner in each.body if hasattr(inner, "name")}
            self.assertLessEqual(
                set(functions.strip("`").split("`, `")),
                defined | {each.name for each in classes if hasattr(each, "name")},
            )
