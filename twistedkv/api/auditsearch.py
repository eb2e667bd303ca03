"""Finds out who made a revision, in the files of the audit log. Everything here blocks.

The lines of a file are in the order of time, so a bisection finds a line with a few dozen reads. A line must have both
the revision and its time: after a backup was restored, the same revisions are made again by other changes.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import orjson

MAX_FILES: Final = 32  # The search covers the audit log and its rotated files, named .1, .2 and so on.
MAX_BYTES: Final = 8 << 20  # One search reads at most this much of each file.
# The audit line of a change is written within this interval. It is relative to the start of the second that the member
# has recorded for the revision.
_EARLIEST_S, _LATEST_S = -0.5, 2.0


class _Line(NamedTuple):
    time_s: float
    revision: int
    author: str  # This is empty unless the call created the revision.


def find_authors(path: Path, seconds: Mapping[int, int], created_s: float = 0.0) -> dict[int, str]:
    """Return the author of each revision in ``seconds`` for which the audit log names one.

    Args:
        seconds: for each revision, the second in which this member reached it.
        created_s: when the member's data was created or restored.
    """
    found: dict[int, str] = {}
    wanted = dict(seconds)
    for number in range(MAX_FILES):
        name = Path(f"{path}.{number}") if number else path
        with suppress(OSError):  # For example, the file is being rotated.
            if not wanted or not name.is_file():  # Opening a pipe would block.
                continue
            with name.open("rb") as file:
                lines = _Lines(file, name.stat().st_size)
                if (first := next(lines.after(0), None)) is None:
                    continue
                for revision, second in list(wanted.items()):
                    start_s, end_s = second + _EARLIEST_S, second + _LATEST_S
                    if second + 1 > created_s:  # A restore may take less than a second.
                        start_s = max(start_s, created_s)
                    if first.time_s < end_s and (author := lines.author(revision, start_s, end_s)):
                        found[revision] = author
                    if revision in found or first.time_s < start_s:
                        del wanted[revision]
    return found


class _Lines:
    """Reads the lines of one audit log file. After :data:`MAX_BYTES`, it behaves as if the file had ended."""

    def __init__(self, file: BinaryIO, size: int) -> None:
        self._file = file
        self._size = size
        self._left_bytes = MAX_BYTES

    def author(self, revision: int, start_s: float, end_s: float) -> str:
        """Who made a revision between these times; empty if no line says so."""

        def is_reached(offset: int) -> bool:
            line = next(self.after(offset), None)
            return line is None or line.time_s >= end_s or (line.time_s >= start_s and line.revision >= revision)

        for line in self.after(bisect_left(range(self._size), True, key=is_reached)):
            if line.revision != revision or not start_s <= line.time_s < end_s:
                break
            if line.author:
                return line.author
        return ""

    def after(self, offset: int) -> Iterator[_Line]:
        """The lines that begin at or after an offset, without corrupt ones."""
        self._file.seek(max(offset - 1, 0))
        if offset:
            self._read()
        while text := self._read():
            try:
                line = orjson.loads(text)
                if line["method"].startswith("v2/"):
                    continue  # The "revision" of this line is an index of the v2 API.
                # Earlier releases did not write "changed", but a put always makes a revision.
                has_changed = line.get("changed") or (line["method"], line["result"]) == ("KV/Put", "OK")
                author = (line["user"] or line["certificate"]) if has_changed else ""
                parsed = _Line(datetime.fromisoformat(line["time"]).timestamp(), int(line["revision"]), str(author))
            except ValueError, LookupError, TypeError, AttributeError:
                continue
            yield parsed

    def _read(self) -> bytes:
        text = self._file.readline(self._left_bytes)
        self._left_bytes -= len(text)
        return text
