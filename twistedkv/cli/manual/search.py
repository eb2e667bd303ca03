"""Finds the sections of the manual that explain an error message, or that contain some other text."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

import click

from twistedkv.cli.manual.pages import ManualSection, find_sections, has_title, pages, print_section, sections, words_of

_TROUBLESHOOTING: Final = "troubleshooting"  # Its blocks of text have one message on each line.
_MESSAGES: Final = re.compile(r"^```text\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_HIDDEN: Final = re.compile(r"<!--.*?-->|\]\([^)\s]*\)", re.DOTALL)  # comments, and the targets of links
_MAX_NAMED: Final = 5  # The number of sections that are named but not shown.


def show_in_page(page: str, words: Sequence[str]) -> None:
    """Print the section of a page that has the words in its title, or else in its text."""
    try:
        found = find_sections(page, words)
    except click.UsageError:
        if not (found := search(" ".join(words), page)):
            raise
    print_section(found[0])
    if found[1:]:
        click.echo(f"Other sections with these words: {'; '.join(part.title for part in found[1:])}", err=True)


def show_instead_of_command(words: Sequence[str], known: int, error: click.UsageError) -> None:
    """Print the section that has the words, of which only the first ``known`` name a command.

    A single unknown word may be a mistyped command, so it remains an error, which names the sections.
    """
    found = search(" ".join(words))
    if len(" ".join(words[known:]).split()) < 2:
        advice = f"\nThese sections of the manual have these words:{_commands(found)}" if found else ""
        raise click.UsageError(error.message + advice, error.ctx)
    if not found:
        raise click.UsageError(f"{error.message} The manual does not have this text; try a part of it.", error.ctx)
    print_section(found[0])
    if found[1:]:
        click.echo(f"\nOther sections with these words:{_commands(found[1:])}", err=True)


def search(text: str, page: str | None = None) -> list[ManualSection]:
    """The sections of a page, or of all pages, that have ``text``. Case and punctuation do not matter.

    Those that list it as a message come first, then those with its words in their title, then those that mention it.
    """
    phrase = _phrase(text)
    if not phrase.strip():
        return []
    names = [page] if page else sorted(pages(), key=lambda name: (name != _TROUBLESHOOTING, "/" in name))
    own_texts = dict(pair for name in names for pair in _own_texts(name))
    lengths = {part: _message_length(own, phrase) for part, own in own_texts.items() if part.page == _TROUBLESHOOTING}
    found = sorted(filter(lengths.__getitem__, lengths), key=lengths.__getitem__, reverse=True)
    found += [part for part in own_texts if has_title(part, text)]
    found += [part for part, own in own_texts.items() if phrase in _phrase(_HIDDEN.sub("", own))]
    return list(dict.fromkeys(found))


def _commands(found: Sequence[ManualSection]) -> str:
    return "".join(f"\n  {part.command}" for part in found[:_MAX_NAMED])


def _own_texts(page: str) -> Iterable[tuple[ManualSection, str]]:
    """Each section, and its text without the subsections."""
    parts = sections(page)
    for part, following in zip(parts, [*parts[1:], None], strict=True):
        yield part, part.text.partition(following.text)[0] if following else part.text


def _message_length(section_text: str, phrase: str) -> int:
    """How many characters ``phrase`` has in common with a message that it is a part of, or that it contains; or 0.

    An ellipsis in a message stands for any text, so ``member … is slow`` is found in ``Error: member 8e9e is slow``.
    """
    lengths = [0]
    for message in "".join(_MESSAGES.findall(section_text)).splitlines():
        fixed = [_phrase(part) for part in message.split("…") if words_of(part)]
        if phrase in _phrase(message):
            lengths.append(len(phrase))
        elif all(part in phrase for part in fixed):
            lengths.append(sum(map(len, fixed)))
    return max(lengths)


def _phrase(text: str) -> str:
    """The words of a text, each between spaces, so that only whole words match."""
    return f" {' '.join(words_of(text))} "
