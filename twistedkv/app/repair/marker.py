"""A marker file in the data directory that makes the next start check the whole database. All functions block.

An ordinary start reads only a part of the database, so without the marker a restarted member could serve until it finds
the same corruption again. The marker says nothing about the outcome, and a repair works without it if the disk is full.
"""

from pathlib import Path
from typing import Final

from twisted.logger import Logger

from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.files.private import replace_file

MARKER_NAME: Final = f"{DATABASE_NAME}.healing"

_log = Logger()


def write_marker(data_dir: Path, stamp: str, reason: str) -> None:
    """Record when and why the database was suspected."""
    try:
        replace_file(data_dir / MARKER_NAME, f"{stamp} {reason}".encode())
    except OSError as error:
        _log.warn("cannot write {path}: {error}", path=str(data_dir / MARKER_NAME), error=error.strerror)


def read_marker(data_dir: Path) -> str | None:
    """Why the database was suspected; None if there is no marker."""
    try:
        text = (data_dir / MARKER_NAME).read_text(errors="replace")
    except FileNotFoundError:
        return None
    _, _, reason = text.partition(" ")
    return reason or "an earlier healing was not finished"  # Earlier releases empty the file halfway through a repair.


def delete_marker(data_dir: Path) -> None:
    """Delete the marker. If it stays or comes back after a power cut, that only costs another integrity check."""
    try:
        (data_dir / MARKER_NAME).unlink(missing_ok=True)
    except OSError as error:
        _log.warn("cannot delete {path}: {error}", path=str(data_dir / MARKER_NAME), error=error.strerror)
