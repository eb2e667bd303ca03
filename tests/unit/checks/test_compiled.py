"""The compiled modules avoid what mypyc accepts, but gives another meaning. These tests need no compiler."""

import ast
import re
import tomllib
from collections import defaultdict
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from twistedkv.config.version import described_version

_HATCH = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]
MODULES = _HATCH["build"]["targets"]["wheel"]["hooks"]["custom"]["modules"]


def nodes(root, *kinds):
    """The nodes of these kinds below ``root``."""
    return [node for node in ast.walk(root) if isinstance(node, kinds)]


class CompiledModulesTests(SynchronousTestCase):
    def setUp(self):
        self.trees = {path: ast.parse((ROOT / path).read_text()) for path in MODULES}

    def test_version_tells_the_build(self):
        """The version says "compiled" if all listed modules are compiled. Otherwise none of them is."""
        modules = [import_module(path.removesuffix(".py").replace("/", ".")) for path in MODULES]
        self.assertEqual({each.__file__.endswith(".so") for each in modules}, {"compiled" in described_version()})

    def test_loggers_are_named(self):
        """``Logger()`` takes its name from the caller's frame, which compiled code lacks. Pass ``__name__``."""
        unnamed = [
            f"{path}:{call.lineno}"
            for path, tree in self.trees.items()
            for call in nodes(tree, ast.Call)
            if ast.unparse(call) == "Logger()"
        ]
        self.assertEqual(unnamed, [])

    def test_a_name_catches_one_class(self):
        """A name keeps the class of its first ``except`` clause, so a second clause would raise a TypeError."""
        caught = defaultdict(set)
        for path, tree in self.trees.items():
            for function in nodes(tree, ast.FunctionDef, ast.AsyncFunctionDef):
                for clause in nodes(function, ast.ExceptHandler):
                    if clause.name is not None:
                        caught[f"{path}:{function.lineno} {clause.name}"].add(ast.unparse(clause.type))
        self.assertEqual({name: classes for name, classes in caught.items() if len(classes) > 1}, {})

    def test_patched_constants_are_not_final(self):
        """The value of a ``Final`` is copied into the code, so a test's patch would silently have no effect."""
        final = {
            (Path(path).stem, statement.target.id)
            for path, tree in self.trees.items()
            for statement in tree.body
            if isinstance(statement, ast.AnnAssign) and ast.unparse(statement.annotation).startswith("Final")
        }
        patched = {
            (module.removesuffix("_module"), name)
            for path in (ROOT / "tests").rglob("*.py")
            for module, name in re.findall(r'\((\w+), "([A-Z_]+)",', path.read_text())
        }
        self.assertEqual(final & patched, set())
