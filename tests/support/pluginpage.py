"""The storage plugins that ``docs/plugins.md`` builds."""

from __future__ import annotations

import re
from pathlib import Path

from tests import ROOT

_PAGE = ROOT / "docs" / "plugins.md"
_FILE = re.compile(r"^`(\w+\.\w+)` [^`]*:\n\n```\w+\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_FIRST = "An example: LMDB"

MODULE = "twistedkv_lmdb"
TEST_MODULE = f"test_{MODULE}"


def files(section: str = _FIRST) -> dict[str, str]:
    """The files that a section of the page shows, by name."""
    return dict(_FILE.findall(_PAGE.read_text().partition(f"\n## {section}\n")[2].partition("\n## ")[0]))


def write_files(directory: Path, section: str = _FIRST) -> None:
    """Do what the page asks for first: save the files in a directory."""
    directory.mkdir(parents=True)
    for name, text in files(section).items():
        (directory / name).write_text(text)
