"""Computes a line-by-line diff of two values, for the command line and the console.

Different values never look the same, and a diff that leaves out a difference says so. The text has only printable
characters. Its size is limited by a :class:`DiffLimits`, and the time is linear in the size of the values.
"""

import re
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from typing import Final

from twistedkv.gocompat.sizes import size_text
from twistedkv.keyspace.seqdiff import DiffHunk, common_length, diff_hunks, narrowed
from twistedkv.text.plurals import counted

MAX_PREVIEW_LINES: Final = 40  # A preview shows at most this many differing lines of one value.
_MAX_PARTS: Final = 5  # At most this many differing parts are marked in a line.
_CONTEXT_CHARACTERS: Final = 30  # This many characters are shown beside a marked part of a long line.
_HEX_BYTES: Final = 16
_ENDING_NAMES: Final = {"\n": "LF", "\r\n": "CRLF"}

# Python calls these printable, but they take no room or look like a space.
_INVISIBLE: Final = re.compile(
    "[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]"
)
# Cyrillic and Greek letters, dashes and quotes, and the ASCII that they resemble.
_LOOKALIKES: Final = str.maketrans(
    "\u0430\u0441\u0435\u0456\u0458\u043e\u0440\u0455\u0445\u0443\u03bf\u03bd"
    "\u0410\u0412\u0421\u0415\u041d\u0406\u041a\u041c\u041e\u0420\u0422\u0425"
    "\u0391\u0392\u0395\u0397\u0399\u039a\u039c\u039d\u039f\u03a1\u03a4\u03a7\u03a5\u0396"
    "\u2010\u2012\u2013\u2212\u2018\u2019\u201c\u201d",
    "aceijopsxyovABCEHIKMOPTXABEHIKMNOPTXYZ----''\"\"",
)


class DiffMark(StrEnum):
    """The kind of a line in a diff."""

    SAME = "same"
    REMOVED = "removed"
    ADDED = "added"
    NOTE = "note"  # A note is not a line of a value, but a remark, for example that lines are left out.


@dataclass(frozen=True, slots=True)
class DiffLine:
    """A line of a diff, without its line ending.

    Attributes:
        pieces: its text in parts, of which every second one is marked as the part that differs.
    """

    mark: DiffMark
    pieces: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DiffLimits:
    """Limits how many lines and characters a diff shows."""

    context_lines: int  # The number of unchanged lines before and after changed lines.
    changed_lines: int
    line_characters: int  # Of a longer line, only the parts that differ are shown.
    counts_unchanged: bool  # Whether a note stands for the unchanged lines that are left out.


PREVIEW: Final = DiffLimits(
    context_lines=2, changed_lines=MAX_PREVIEW_LINES, line_characters=200, counts_unchanged=True
)


def line_diff(before: bytes | None, after: bytes | None, limits: DiffLimits = PREVIEW) -> list[DiffLine]:
    """The lines that differ, with a little context; none for equal values. None is a key that does not exist."""
    if before == after:
        return []
    try:
        old, new = (before or b"").decode(), (after or b"").decode()
    except UnicodeDecodeError:
        lines = list(_binary_diff(before, after))
    else:
        lines = _text_diff(old, new, limits)
    if before == b"":
        lines.insert(0, _note("the old value is empty"))
    if after == b"":
        lines.append(_note("the new value is empty"))
    return lines


def _note(text: str) -> DiffLine:
    return DiffLine(DiffMark.NOTE, (text,))


def _binary_diff(before: bytes | None, after: bytes | None) -> Iterator[DiffLine]:
    """The sizes, and a row of bytes where the first difference is."""
    sizes = [size_text(len(value)) for value in (before, after) if value is not None]
    yield _note(f"binary {'values' if len(sizes) > 1 else 'value'} of {' and '.join(sizes)}")
    old, new = before or b"", after or b""
    first = common_length(old, new)
    start = first - first % _HEX_BYTES
    end = start + _HEX_BYTES
    for mark, value in ((DiffMark.REMOVED, old), (DiffMark.ADDED, new)):
        if value:
            same = "".join(f"{byte:02x} " for byte in value[start:first])
            yield DiffLine(mark, (f"{start:08x}: {same}", value[first:end].hex(" "), ""))
    if old[end:] != new[end:]:
        yield _note("more bytes differ")


def _text_diff(old: str, new: str, limits: DiffLimits) -> list[DiffLine]:
    """The diff of two texts.

    Line endings are described in notes, unless a value mixes them. Then each CR is shown in its line.
    """
    old_ending, new_ending = _ending_of(old), _ending_of(new)
    remarks = []
    if old_ending is None or new_ending is None:
        old_ending = new_ending = "\n"
    elif old_ending and new_ending and old_ending != new_ending:
        remarks.append(f"{_ENDING_NAMES[old_ending]} becomes {_ENDING_NAMES[new_ending]} in all lines")
    elif old and new_ending == "\r\n" and not old_ending:
        remarks.append("the new lines end with CRLF")
    if old and new and old.endswith("\n") != new.endswith("\n"):
        change = "added" if new.endswith("\n") else "removed"
        remarks.append(f"the line break at the end is {change}")
    lines = list(_changed_lines(_lines_of(old, old_ending), _lines_of(new, new_ending), limits))
    if remarks and not lines:
        remarks.insert(0, "only the line endings differ")
    return [*lines, *map(_note, remarks)]


def _ending_of(text: str) -> str | None:
    """The ending of all lines; empty if there is no line break, and None if the endings are mixed."""
    if "\r\n" not in text:
        return "\n" if "\n" in text else ""
    return "\r\n" if text.count("\r\n") == text.count("\n") else None


def _lines_of(text: str, ending: str) -> list[str]:
    return text.removesuffix(ending).split(ending or "\n") if text else []


def _changed_lines(old: list[str], new: list[str], limits: DiffLimits) -> Iterator[DiffLine]:
    room = limits.changed_lines
    passed = 0  # The number of lines of the old value that were handled.
    head = 0  # The number of context lines that the previous hunk still needs.
    for hunk in diff_hunks(old, new):
        if room < 2:
            yield _note(f"more lines differ, from line {hunk.new_start + 1:,} on")
            return
        yield from _context(old[passed : hunk.old_start], head, limits.context_lines, limits)
        removed, added = hunk.old_of(old), hunk.new_of(new)
        yield from _replacement(removed, added, room, limits)
        room -= len(removed) + len(added)
        passed, head = hunk.old_end, limits.context_lines
    if head:
        yield from _context(old[passed:], head, 0, limits)


def _context(lines: list[str], head: int, tail: int, limits: DiffLimits) -> Iterator[DiffLine]:
    """The context between hunks: the first ``head`` and the last ``tail`` of the unchanged ``lines``."""
    hidden = max(0, len(lines) - head - tail)
    yield from (_plain(DiffMark.SAME, line, limits) for line in lines[:head])
    if hidden and limits.counts_unchanged:
        yield _note(counted(hidden, "unchanged line"))
    yield from (_plain(DiffMark.SAME, line, limits) for line in lines[head + hidden :])


def _replacement(removed: list[str], added: list[str], room: int, limits: DiffLimits) -> Iterator[DiffLine]:
    """The diff of removed lines and the added lines that replace them. Each side gets at least half of ``room``."""
    shown_old = removed[: max(room // 2, room - len(added))]
    shown_new = added[: room - len(shown_old)]
    pairs = [_compared(old, new, limits) for old, new in zip(shown_old, shown_new, strict=False)]
    yield from (pair.removed for pair in pairs)
    yield from (_plain(DiffMark.REMOVED, line, limits) for line in shown_old[len(pairs) :])
    if len(removed) > len(shown_old):
        yield _note(f"{counted(len(removed) - len(shown_old), 'more line')} removed")
    yield from (pair.added for pair in pairs)
    yield from (_plain(DiffMark.ADDED, line, limits) for line in shown_new[len(pairs) :])
    if len(added) > len(shown_new):
        yield _note(f"{counted(len(added) - len(shown_new), 'more line')} added")
    if not all(pair.is_complete for pair in pairs):
        yield _note("a long line has more differences than are shown")


@dataclass(frozen=True, slots=True)
class _Kept:
    """How many characters are shown at the start and at the end of a piece of a line."""

    head: int
    tail: int


def _plain(mark: DiffMark, text: str, limits: DiffLimits) -> DiffLine:
    """A line that is not compared with another one."""
    half = limits.line_characters // 2
    return _line(mark, [text], [_Kept(half, half)], is_exact=False)


@dataclass(frozen=True, slots=True)
class _Pair:
    removed: DiffLine
    added: DiffLine
    is_complete: bool  # Whether all parts that differ are marked.


def _compared(old: str, new: str, limits: DiffLimits) -> _Pair:
    """Compare a removed line with the line that replaces it, and mark the parts that differ."""
    is_long = max(len(old), len(new)) > limits.line_characters
    parts = list(islice(_differing_parts(old, new), _MAX_PARTS + 1)) if is_long else [narrowed(old, new)]
    shown = parts[:_MAX_PARTS]
    old_pieces = _split(old, [at for part in shown for at in (part.old_start, part.old_end)])
    new_pieces = _split(new, [at for part in shown for at in (part.new_start, part.new_end)])
    if is_long:
        near = _CONTEXT_CHARACTERS
        half = max(near, limits.line_characters // len(old_pieces))
        inner = [_Kept(half, half), _Kept(near, near)] * len(shown)
        kept = [_Kept(0, near), *inner[:-1], _Kept(near, 0)]
    else:
        kept = [_Kept(limits.line_characters, 0)] * len(old_pieces)
    for is_exact in (False, True):
        removed = _line(DiffMark.REMOVED, old_pieces, kept, is_exact)
        added = _line(DiffMark.ADDED, new_pieces, kept, is_exact)
        if old == new or _appearance(removed) != _appearance(added):
            break
    return _Pair(removed, added, is_complete=len(parts) == len(shown))


def _differing_parts(old: str, new: str) -> Iterator[DiffHunk]:
    """Compare two long lines field by field, so that changes that are far apart are found one by one."""
    separator = "," if "," in old else " "
    old_fields, new_fields = (text.replace(separator, f"{separator}\n").split("\n") for text in (old, new))
    passed = old_at = new_at = 0
    for hunk in diff_hunks(old_fields, new_fields):
        same = len("".join(old_fields[passed : hunk.old_start]))
        removed, added = "".join(hunk.old_of(old_fields)), "".join(hunk.new_of(new_fields))
        if removed != added:
            yield narrowed(removed, added).moved(old_at + same, new_at + same)
        old_at += same + len(removed)
        new_at += same + len(added)
        passed = hunk.old_end


def _split(text: str, offsets: list[int]) -> list[str]:
    return [text[start:end] for start, end in zip([0, *offsets], [*offsets, len(text)], strict=True)]


def _line(mark: DiffMark, pieces: list[str], kept: list[_Kept], is_exact: bool) -> DiffLine:
    """Shorten and escape the pieces."""
    shown = []
    for piece, ends in zip(pieces, kept, strict=False):
        head, tail = ends.head, ends.tail
        hidden = len(piece) - head - tail
        if hidden > 0:
            omission = f"…({counted(hidden, 'character')})…" if head and tail else "…"
            shown.append(_escaped(piece[:head], is_exact) + omission + _escaped(piece[head + hidden :], is_exact))
        else:
            shown.append(_escaped(piece, is_exact))
    if mark is not DiffMark.SAME:
        _reveal_trailing_spaces(shown)
    return DiffLine(mark, tuple(shown))


def _reveal_trailing_spaces(pieces: list[str]) -> None:
    for at, piece in reversed(list(enumerate(pieces))):
        visible = piece.rstrip(" ")
        pieces[at] = visible + r"\x20" * (len(piece) - len(visible))
        if visible:
            return


def _escaped(text: str, is_exact: bool) -> str:
    """Escape what is not printable; with ``is_exact``, also backslashes and all that is not ASCII."""
    if is_exact:
        return text.encode("unicode_escape").decode()
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


def _appearance(line: DiffLine) -> str:
    """A text that is equal for lines that a reader could not tell apart without colours."""
    visible = _INVISIBLE.sub("", "".join(line.pieces))
    return unicodedata.normalize("NFKC", visible).translate(_LOOKALIKES)
