"""The names that programs import from the client library."""

import ast
import builtins
import inspect
import re
import typing
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from twistedkv import client

_DOCS = ROOT / "docs"


class NameTests(SynchronousTestCase):
    def test_public_names(self) -> None:
        """``dir()`` shows the public names only, and each of them can be imported."""
        import_module("twistedkv.client.transport.channel")
        self.assertEqual(dir(client), sorted(client.__all__))
        for name in client.__all__:
            self.assertEqual(getattr(client, name).__name__, name)
        self.assertRaises(AttributeError, getattr, client, "Channel")

    def test_editors(self) -> None:
        """Editors, which read the module without running it, see the same names."""
        tree = ast.parse(Path(str(client.__file__)).read_text())
        imported = [
            alias.asname or alias.name
            for node in ast.walk(tree)
            if isinstance(node, ast.Import | ast.ImportFrom) and node.col_offset <= 4
            for alias in node.names
        ]
        seen = {name for name in imported if not name.startswith("_")}
        self.assertEqual(seen, set(client.__all__))

    def test_documented_errors(self) -> None:
        """Every exception that the documentation of the library names can be imported from it."""
        text = (_DOCS / "client.md").read_text() + (_DOCS / "recipes.md").read_text()
        named = {name for name in re.findall(r"\b[A-Z]\w+Error\b", text) if not hasattr(builtins, name)}
        self.assertGreater(len(named), 3)
        self.assertEqual(named - set(client.__all__), set())

    def test_returned_classes(self) -> None:
        """A program can annotate whatever a public method or property returns, without an internal import."""
        returned = set()
        for kind in filter(inspect.isclass, (getattr(client, name) for name in client.__all__)):
            for name, member in inspect.getmembers(kind):
                function = getattr(member, "fget", member)
                is_public = not name.startswith("_") or name in ("__enter__", "__aenter__", "__aiter__", "__next__")
                if is_public and inspect.isfunction(function) and not issubclass(kind, Exception):
                    result = get_annotations(function, format=Format.STRING).get("return", "")
                    returned.update(re.findall(r"\b[A-Z]\w+", result))
        returned.update(type(each).__name__ for each in vars(client.Key("k")).values() if not isinstance(each, bytes))
        self.assertIn("Lease", returned)
        self.assertEqual(returned - {*client.__all__, *dir(typing), "None", "Deferred", "Future"}, set())

    def test_lower_packages(self) -> None:
        """The transport does not import the other packages of the client, and kv does not import concurrency."""
        for package, higher in (("transport", "kv|concurrency|blocking"), ("kv", "concurrency|blocking")):
            text = "".join(each.read_text() for each in (ROOT / "twistedkv" / "client" / package).glob("*.py"))
            self.assertIn("from twistedkv.client.", text)
            self.assertNotRegex(text, rf"from twistedkv\.client\.({higher})")


class SameNamesTests(SynchronousTestCase):
    """Each blocking class has the methods of the asynchronous one, with the same arguments in the same order."""

    def public(self, kind: type) -> Iterator[tuple[str, list[str]]]:
        for name, member in inspect.getmembers(kind):
            if not name.startswith("_") or name == "__init__":
                yield name, list(inspect.signature(member).parameters) if callable(member) else []

    def test_methods(self) -> None:
        """Only what is meant for other modules of the library is missing."""
        internal = {"over", "begin", "inherit", "has_begun", "last_error", "key", "header", "keys", "get"}
        internal.add("check_permission")
        for each in (
            "Client",
            "Election",
            "Leading",
            "Lease",
            "Lock",
            "Mirror",
            "DecodedMirror",
            "SettingsMirror",
            "Registration",
            "Changes",
        ):
            kind, ours = getattr(client, each), dict(self.public(getattr(client, f"Blocking{each}")))
            for name, parameters in self.public(kind):
                if name in internal or (name == "__init__" and kind is not client.Client):
                    continue
                wanted = [parameter for parameter in parameters if parameter != "reactor"]
                self.assertEqual(ours.get(name, "missing")[: len(wanted)], wanted, f"{kind.__name__}.{name}")
