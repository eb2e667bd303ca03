"""The manual's links lead somewhere, and the messages that it quotes exist."""

import ast
import re
from pathlib import Path
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tools.site import pages

_LINK: Final = re.compile(r"\[[^]]+\]\((?!https?:)([^)#\s]*)(?:#([^)]*))?\)")
_HEADING: Final = re.compile(r"^#+ (.+)$", re.MULTILINE)
_MESSAGES: Final = re.compile(r"^```text\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def _anchors(page: Path) -> set[str]:
    """The names that GitHub gives to the headings of a page."""
    return {
        re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in _HEADING.findall(page.read_text())
    }


def _strings_in_source() -> str:
    """All string constants of the package, one on each line. The parser joins those that span several lines."""
    return "\n".join(
        node.value
        for path in (ROOT / "twistedkv").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )


class ManualTests(SynchronousTestCase):
    def test_links(self) -> None:
        """Each link and image leads to a file in this repository and, if it names a heading, to that heading."""
        broken = []
        for page in pages():
            for path, anchor in _LINK.findall(page.read_text()):
                target = page.parent / path if path else page
                if not target.exists() or (anchor and anchor not in _anchors(target)):
                    broken.append(f"{page.name}: {path}#{anchor}")
        self.assertEqual(broken, [])

    def test_navigation(self) -> None:
        """The site's navigation and the table of contents lead to each page."""
        listed = re.findall(r": (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
        names = [page.relative_to(ROOT).as_posix() for page in pages()]
        self.assertEqual(sorted(listed), sorted(names))
        contents = ROOT / "docs" / "contents.md"
        linked = {(contents.parent / path).resolve() for path, _ in _LINK.findall(contents.read_text())}
        self.assertEqual(set(pages()) - linked, {ROOT / "README.md", contents})

    def test_no_old_messages(self) -> None:
        """Each message in troubleshooting.md is still in the source. An ellipsis stands for any text."""
        messages = "".join(_MESSAGES.findall((ROOT / "docs" / "troubleshooting.md").read_text()))
        parts = {part.strip(" :;'") for part in re.split("[…\n]", messages)}
        self.assertGreater(len(parts), 30)
        source = _strings_in_source()
        self.assertEqual(sorted(part for part in parts if part not in source), [])
