"""Each file in ``examples`` is run by a test, explains itself, and is listed in the index."""

import re
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.manual.documentation import blocks
from tests.support.manual.examplefiles import EXAMPLES, is_excerpt

_LINK: Final = re.compile(r"\]\(([^)#]+)")
_COMMENT: Final = re.compile(r'(#!.*\n)?("""|# |// |-- |\{# )')


def _files() -> set[str]:
    """The examples, without the index and without what running them leaves behind."""
    paths = [*EXAMPLES.glob("*/*"), *EXAMPLES.glob("*.*")]
    paths += [path for pattern in ("*.py", "*.toml") for path in EXAMPLES.glob(f"plugins/*/{pattern}")]
    kept = (path for path in paths if path.is_file() and path.suffix not in (".log", ".pid"))
    return {path.relative_to(EXAMPLES).as_posix() for path in kept} - {"README.md"}


class ExampleTests(SynchronousTestCase):
    def test_all_are_run(self) -> None:
        """A test gets each file from ``example()``, or installs the plugin that the file belongs to."""
        source = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
        used = set(re.findall(r'\bexample\("([^"]+)"\)', source))
        for name in re.findall(r'\bself\.install\("(\w+)"\)', source):
            files = ("pyproject.toml", f"twistedkv_{name}.py", f"test_twistedkv_{name}.py")
            used.update(f"plugins/{name}/{file}" for file in files)
        self.assertEqual(_files() - used, set())

    def test_comments(self) -> None:
        """Each file begins with a comment."""
        programs = [name for name in _files() if not name.endswith(".toml")]
        self.assertEqual([name for name in programs if not _COMMENT.match((EXAMPLES / name).read_text())], [])

    def test_index(self) -> None:
        """The index links to each example, and to nothing that is missing. For a plugin, it links to the module."""
        linked = set(_LINK.findall((EXAMPLES / "README.md").read_text()))
        self.assertEqual([name for name in linked if not (EXAMPLES / name).is_file()], [])
        self.assertEqual({name for name in _files() - linked if not re.match(r"plugins/\w+/(test_|pyp)", name)}, set())

    def test_excerpts(self) -> None:
        """Each recipe, and the template in the guide to services, shows lines of an example that its page links to."""
        for name, language in ("recipes.md", "python"), ("services.md", "jinja"):
            page = (ROOT / "docs" / name).read_text()
            linked = [ROOT / "docs" / path for path in _LINK.findall(page) if path.startswith("../examples/")]
            shown = [block.code for block in blocks(page) if block.language == language]
            self.assertNotEqual(shown, [])
            self.assertEqual([code for code in shown if not any(is_excerpt(code, path) for path in linked)], [])
