"""How two values differ, line by line, for the previews of the command line and the console."""

from __future__ import annotations

import difflib
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

_CONTEXT_LINES: Final = 2


class Mark(StrEnum):
    """What a line of a diff is."""

    SAME = "same"
    REMOVED = "removed"
    ADDED = "added"
    NOTE = "note"  # not a line of a value, but a remark, for example that lines are left out


@dataclass(frozen=True, slots=True)
class Line:
    """A line without its end.

    Attributes:
        pieces: its text in parts, of which every second one is marked as the part that differs.
    """

    mark: Mark
    pieces: tuple[str, ...]


def line_diff(before: bytes | None, after: bytes | None) -> list[Line]:
    """The lines that differ, with a little context. None is a key that does not exist."""
    old, new = ((each or b"").decode(errors="backslashreplace").splitlines() for each in (before, after))
    marks = {" ": Mark.SAME, "-": Mark.REMOVED, "+": Mark.ADDED}
    lines = list(difflib.unified_diff(old, new, lineterm="", n=_CONTEXT_LINES))[3:]
    return [Line(marks[each[0]], (each[1:],)) if each[0] in marks else Line(Mark.NOTE, ("…",)) for each in lines]
