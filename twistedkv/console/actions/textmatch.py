"""Finds words in names and values, in upper or lower case of any alphabet."""

import re
from collections.abc import Sequence
from typing import Final

_BEFORE: Final = 24  # An excerpt has this many characters before its first matching word.
_AFTER: Final = 80
_BLOCK: Final = 1024  # _unfolded() skips this many characters at once.
_UNPRINTABLE: Final = re.compile("[\0-\x08\x0e-\x1f\x7f\ud800-\udfff]")


def words_of(text: bytes) -> list[str]:
    """The words that somebody has typed, in the form that :func:`matches` needs."""
    return list(dict.fromkeys(_decoded(text).casefold().split()))


def matches(words: Sequence[str], *texts: bytes) -> bool:
    """Whether each word occurs in one of the texts, which need not be UTF-8."""
    folded = _decoded(b"\n".join(texts)).casefold()
    return all(word in folded for word in words)


def excerpt_of(words: Sequence[str], value: bytes) -> list[str]:
    """The part of a value around the first of the words, as one line; empty if the value has none of them.

    It is split into texts, of which every second one is a word that was found.
    """
    text = _decoded(value)
    folded = text.casefold()
    found = [(at, at + len(word)) for word in words if (at := folded.find(word)) >= 0]
    if not found:
        return []
    first, last = (_unfolded(text, offset) for offset in min(found))
    start, end = max(first - _BEFORE, 0), last + _AFTER
    shown = text[start:end]
    pattern = "|".join(map(re.escape, sorted(words, key=len, reverse=True)))
    edges = [_unfolded(shown, at) for match in re.finditer(pattern, shown.casefold()) for at in match.span()]
    parts = [shown[left:right] for left, right in zip([0, *edges], [*edges, len(shown)], strict=True)]
    parts[0] = "…" * (start > 0) + parts[0]
    parts[-1] += "…" * (end < len(text))
    return [re.sub(r"\s+", " ", _UNPRINTABLE.sub("·", part)) for part in parts]


def _decoded(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _unfolded(text: str, folded_at: int) -> int:
    """Convert a position in the case-folded text to one in ``text``. Folding can add characters: "ß" becomes "ss"."""
    at = 0
    for step in (_BLOCK, 1):
        while 0 < (length := len(text[at : at + step].casefold())) <= folded_at:
            at, folded_at = min(at + step, len(text)), folded_at - length
    return at
