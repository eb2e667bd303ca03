"""The files in ``examples``. ``tests/unit/checks/test_examples.py`` checks that a test runs each of them."""

from pathlib import Path
from typing import Final

from tests import ROOT

EXAMPLES: Final = ROOT / "examples"


def example(name: str) -> Path:
    """Return the path of an example that the caller runs. The check finds the call only if ``name`` is a literal."""
    return EXAMPLES / name


def is_excerpt(code: str, path: Path) -> bool:
    """Whether ``code`` consists of consecutive lines of a file, apart from their indentation."""
    excerpt, whole = ("".join(f"\n{line.strip()}" for line in text.splitlines()) for text in (code, path.read_text()))
    return f"{excerpt}\n" in f"{whole}\n"
