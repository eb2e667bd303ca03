"""The pages for developers and the docstrings of packages name files and functions that exist."""

import ast
import re

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT

_PAGES = ("ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md", "DESIGN.md")
_STEP = re.compile(r"^\| `([\w/]+\.py)` \| (`[\w.`, ]+`) \|", re.MULTILINE)
_PATH = re.compile(r"`(\w[\w/]+(?:/|\.(?:py|md|proto)))`")
_DOCSTRING_STEP = re.compile(r"``([\w.]+)`` \(``([\w/]+\.py)``\)")
_PACKAGE = ROOT / "twistedkv"


def definitions(path):
    """The names of a module's classes and functions, and of the methods as ``Class.method``."""
    nodes = [node for node in ast.parse(path.read_text()).body if hasattr(node, "name") and hasattr(node, "body")]
    methods = {f"{node.name}.{inner.name}" for node in nodes for inner in node.body if hasattr(inner, "name")}
    return methods | {node.name for node in nodes}


def locate(path, folder=_PACKAGE):
    """The file that a path means: in ``folder``, in the package or in the checkout. None if there is none."""
    return next((base / path for base in (folder, _PACKAGE, ROOT) if (base / path).exists()), None)


def package_docstrings():
    return {path.parent: ast.get_docstring(ast.parse(path.read_text())) for path in _PACKAGE.rglob("__init__.py")}


class ArchitectureTests(SynchronousTestCase):
    def test_paths_exist(self) -> None:
        """Every path in the pages exists, relative to the package or to the checkout."""
        paths = {path for page in _PAGES for path in _PATH.findall((ROOT / page).read_text())}
        self.assertEqual([path for path in paths if not locate(path)], [])
        self.assertGreater(len(paths), 50)

    def test_paths_in_packages_exist(self) -> None:
        """Every package has a docstring, and every path in it exists."""
        paths = [(path, folder) for folder, text in package_docstrings().items() for path in _PATH.findall(text)]
        self.assertEqual([(path, folder) for path, folder in paths if not locate(path, folder)], [])
        self.assertGreater(len(paths), 50)

    def test_functions_exist(self) -> None:
        """Each function in the path of a request is defined in the file beside it."""
        rows = _STEP.findall((ROOT / "ARCHITECTURE.md").read_text())
        steps = [(name, locate(path)) for path, names in rows for name in names.strip("`").split("`, `")]
        for folder, text in package_docstrings().items():
            steps += [(name, locate(path, folder)) for name, path in _DOCSTRING_STEP.findall(text)]
        self.assertGreater(len(steps), 20)
        self.assertEqual([(name, path) for name, path in steps if name not in definitions(path)], [])
