"""``python -m tools.site`` copies the manual to ``build/pages``, from which ``make docs`` builds the site.

The generator takes one folder, but the pages also link to files outside of ``docs``. The copy has the layout of the
checkout, so the same links work in both.
"""

import re
import shutil
from pathlib import Path
from typing import Final

from twistedkv import __version__

ROOT: Final = Path(__file__).resolve().parents[1]
_LINK: Final = re.compile(r"\]\((?!\w+:)([^)#\s]+)")


def pages() -> list[Path]:
    """All Markdown files of the manual and about the project."""
    indexes = [ROOT / "bench" / "README.md", ROOT / "examples" / "README.md"]
    return sorted([*ROOT.glob("*.md"), *indexes, *(ROOT / "docs").rglob("*.md")])


def copy_pages(target: Path) -> None:
    """Replace ``target`` by the pages, and the files that they link to."""
    files = {*pages(), *(ROOT / "docs" / "images").glob("site.*")}
    for page in pages():
        linked = ((page.parent / path).resolve() for path in _LINK.findall(page.read_text(encoding="utf-8")))
        files.update(each for each in linked if each.is_file())  # the generator reports the others
    shutil.rmtree(target, ignore_errors=True)
    for file in files:
        copy = target / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
    with (target / "docs" / "images" / "site.css").open("a", encoding="utf-8") as styles:
        styles.write(f':root {{ --version: "{__version__}"; }}\n')


if __name__ == "__main__":
    copy_pages(ROOT / "build" / "pages")
