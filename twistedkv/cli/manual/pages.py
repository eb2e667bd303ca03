"""Finds and prints the pages and sections of the manual, for ``tkv help PAGE [WORD]...``."""

import re
import shutil
import sys
from collections.abc import Sequence
from functools import cache, partial
from os.path import normpath
from pathlib import Path
from typing import Final, NamedTuple

import click

from twistedkv.cli.terminal import is_rich

_INSTALLED: Final = Path(__file__).parent  # Both directories have docs and CHANGELOG.md.
_IN_CHECKOUT: Final = Path(__file__).resolve().parents[3]
_RENAMED: Final = {"cluster": "clustering", "CHANGELOG": "changelog"}  # `tkv help cluster` shows that command.

_FENCE: Final = r"^```.*?^```$"  # The patterns match a code block first, so that nothing inside it counts.
_HEADING: Final = re.compile(rf"{_FENCE}|^(#+) ([^\n]+)$", re.DOTALL | re.MULTILINE)
_MARKUP: Final = re.compile(
    rf"(?P<code>{_FENCE}|`[^`\n]+`)|<!--.*?-->|(?P<image>!)?\[(?P<text>[^][]+)\]\((?P<target>[^)\s]+)\)",
    re.DOTALL | re.MULTILINE,
)


class ManualSection(NamedTuple):
    """A heading, and its text with all subsections."""

    page: str
    title: str
    text: str

    @property
    def command(self) -> str:
        """The command that shows it."""
        return f"tkv help {self.page}" + ("" if self.text.startswith("# ") else f" {_anchor(self.title)}")


@cache
def pages() -> dict[str, Path]:
    """The file of each page by its name, such as ``backup`` or ``reference/python``."""
    root = _INSTALLED if (_INSTALLED / "docs").is_dir() else _IN_CHECKOUT
    files = [root / "CHANGELOG.md", *(root / "docs").rglob("*.md")]
    return dict(sorted((_name_of_file(path.relative_to(root).as_posix()), path) for path in files))


def page_name(typed: str) -> str | None:
    """The page that ``typed`` names, also in other case or as its file in a checkout.

    ``python`` also means ``reference/python``.
    """
    name = typed.lower().removeprefix("docs/")
    if name.endswith(".md"):
        name = _name_of_file(name)
    return next((page for page in (name, f"reference/{name}") if page in pages()), None)


def sections(name: str) -> list[ManualSection]:
    """All sections of a page. The first one is the whole page."""
    text = pages()[name].read_text(encoding="utf-8")
    headings = [heading for heading in _HEADING.finditer(text) if heading[1]]
    found = []
    for number, heading in enumerate(headings, start=1):
        ends = (later.start() for later in headings[number:] if len(later[1]) <= len(heading[1]))
        found.append(ManualSection(name, heading[2], text[heading.start() : next(ends, len(text))]))
    return found


def find_sections(name: str, words: Sequence[str]) -> list[ManualSection]:
    """The sections whose titles have all ``words`` or their beginnings, shortest title first.

    An anchor selects only its own section. Without words, this is the whole page.

    Raises:
        click.UsageError: there is none.
    """
    whole, *parts = sections(name)
    wanted = " ".join(words)
    if not words_of(wanted):
        return [whole]
    matching = [part for part in parts if _anchor(part.title) == wanted]
    matching = matching or [part for part in parts if has_title(part, wanted)]
    if not matching:
        titles = "".join(f"\n  {part.title}" for part in parts)
        raise click.UsageError(f"The page {name!r} has no section {wanted!r}. It has these:{titles}")
    return sorted(matching, key=lambda part: len(part.title))


def has_title(section: ManualSection, text: str) -> bool:
    """Whether each word of ``text`` begins a word of the section's title."""
    title = words_of(section.title)
    return all(any(title_word.startswith(word) for title_word in title) for word in words_of(text))


def words_of(text: str) -> list[str]:
    """The words in lower case, without apostrophes. A version such as 1.4 is one word."""
    return re.findall(r"\w+(?:\.\d+)*", re.sub("['\N{RIGHT SINGLE QUOTATION MARK}]", "", text.lower()))


def print_section(section: ManualSection) -> None:
    """Print a section as Markdown; on a terminal, formatted, and in a pager if it is long."""
    text = _MARKUP.sub(partial(_for_terminal, section.page), section.text).rstrip()
    encoding = sys.stdout.encoding or "utf-8"
    text = text.encode(encoding, "replace").decode(encoding)  # A terminal in Latin-1 has no ellipsis, for example.
    if not is_rich():
        click.echo(text)
        return
    from twistedkv.cli.manual.formatting import formatted

    print_or_page(formatted(text))


def print_or_page(lines: str) -> None:
    """Print these lines, or show them in a pager if they do not fit the terminal."""
    if is_rich() and sys.stdin.isatty() and lines.count("\n") >= shutil.get_terminal_size().lines:
        click.echo_via_pager(lines)
    else:
        click.echo(lines, nl=False)


def _name_of_file(path: str) -> str:
    name = path.removeprefix("docs/").removesuffix(".md")
    return _RENAMED.get(name, name)


def _anchor(title: str) -> str:
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")


def _for_terminal(page: str, found: re.Match[str]) -> str:
    """Drop comments, describe pictures, and turn a link to another page into the command that shows it."""
    text, target = found["text"], found["target"]
    if text is None:
        return found["code"] or ""
    if found["image"]:
        return f"(Picture: {text})"
    if "://" in target:
        return found[0]
    path, _, anchor = target.partition("#")
    file = Path(normpath(pages()[page].parent / path))
    name = next((name for name, each in pages().items() if each == file), None)
    return f"{text} (`{f'tkv help {name} {anchor}'.strip()}`)" if name else text
