"""The generated reference of the Python API is complete, and its links work."""

import dataclasses
import inspect
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tools.reference.python import INTERNAL, page
from twistedkv import client, embed, testing
from twistedkv.app.service import MemberService
from twistedkv.storage.sql.log.dialect import LogDialect

_page = cache(page)  # raises an error if something that it shows has no docstring


def _public() -> dict[str, Any]:
    """What the three modules offer, by name."""
    found = {name: getattr(module, name) for module in (client, embed) for name in module.__all__}
    defined = {
        name: each for name, each in vars(testing).items() if getattr(each, "__module__", "") == testing.__name__
    }
    return found | {name: each for name, each in defined.items() if not name.startswith("_")}


def _members(kind: type) -> Iterator[str]:
    """The fields of a class, and the methods and properties that twistedkv gives it."""
    if dataclasses.is_dataclass(kind) and kind is not client.Check:  # the fields of a check are its arguments
        yield from (field.name for field in dataclasses.fields(kind))
    if hasattr(kind, "DESCRIPTOR"):
        yield from kind.DESCRIPTOR.fields_by_name if kind is client.KeyValue else ()
    for name, member in inspect.getmembers(kind):
        function = getattr(member, "fget", member)
        if inspect.isroutine(function) and str(getattr(function, "__module__", "")).startswith("twistedkv."):
            yield name


def _sections() -> dict[str, str]:
    """The text about each class and function, by name."""
    return dict(re.findall(r"^### (?:[a-z.]+\.)?(\w+)(.*?)(?=^#{2,3} |\Z)", _page(), re.DOTALL | re.MULTILINE))


class PythonReferenceTests(SynchronousTestCase):
    def test_names(self) -> None:
        """Each public class and function has a section."""
        self.assertEqual(_public().keys() - _sections().keys(), set())

    def test_members(self) -> None:
        """Each public member is in the section of its class or of a base class, unless it is declared as internal."""
        sections = _sections()
        found: list[str] = []
        missing: list[str] = []
        for name, kind in _public().items():
            if inspect.isclass(kind):
                text = "".join(sections.get(each.__name__, "") for each in kind.__mro__)
                for member in set(_members(kind)) - set(INTERNAL.get(name, "").split()):
                    pattern = rf"^#### \w+\.{member}$|^- (`\w+`, )*`{member}`|\[`{member}`]"
                    if not member.startswith("_"):
                        (found if re.search(pattern, text, re.MULTILINE) else missing).append(f"{name}.{member}")
        self.assertEqual(missing, [])
        self.assertLessEqual({"Client.lock", "BlockingLock.held", "KeyValue.lease", "Change.key"}, set(found))

    def test_anchors(self) -> None:
        """No two headings have the same anchor, which each renderer would number differently, and each link has one."""
        headings = re.findall(r"^#+ (.+)$", _page(), re.MULTILINE)
        anchors = [re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings]
        self.assertEqual([each for each in anchors if anchors.count(each) > 1 or "--" in each], [])
        self.assertEqual(set(re.findall(r"]\(#([^)]*)\)", _page())) - set(anchors), set())

    def test_markup(self) -> None:
        """No reStructuredText is left."""
        self.assertEqual(re.findall(r":[a-z]+:`.*|(?<!`)``(?!`).*", _page()), [])

    def test_signatures_can_be_inspected(self) -> None:
        """``inspect.signature`` evaluates annotations, so none may need an import below ``TYPE_CHECKING``."""
        public = [*_public().values(), MemberService, LogDialect]
        members = [member for kind in filter(inspect.isclass, public) for _, member in inspect.getmembers(kind)]
        functions = [getattr(each, "fget", each) for each in public + members]
        self.assertGreater(len(list(map(inspect.signature, filter(inspect.isfunction, functions)))), 300)
