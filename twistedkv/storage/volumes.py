"""How a member's files share their volume, and the text of errors about space. All calls that take a path block.

A volume holds three times the quota: the database, and two more copies during a backup, a snapshot from the leader, a
repair or a change of the encryption key. The WAL and SQLite's -wal file take at most 1 GiB. Their limits shrink with a
volume of less than 2 GiB, so that they take at most half of it. For example, 512 MiB hold a quota of 85 MiB, and the
WAL is truncated after 64 MiB instead of 256 MiB.
"""

import errno
import shutil
from pathlib import Path
from typing import Final

COPIES: Final = 3
LOGS_BYTES: Final = 1 << 30
MUST_BE_FREE: Final = "must be free"  # tkv doctor recognizes an error about space by these words.


def volume_bytes(path: Path | str) -> int:
    """The size of the volume that has ``path``; 0 if its file system does not say."""
    try:
        return shutil.disk_usage(path).total
    except OSError:
        return 0


def log_scale(size_bytes: int) -> float:
    """The factor for the limits of the logs on a volume of this size."""
    return min(size_bytes / (2 * LOGS_BYTES), 1.0) or 1.0


def volume_warning(size_bytes: int, quota_bytes: int) -> tuple[str, str] | None:
    """The problem and the advice if a volume of this size is too small for the quota."""
    needed_bytes = COPIES * quota_bytes + min(COPIES * quota_bytes, LOGS_BYTES)
    if not 0 < size_bytes < needed_bytes:
        return None
    fitting_bytes = max(size_bytes - LOGS_BYTES, size_bytes // 2) // COPIES
    return (
        f"has {size_bytes >> 20} MiB, but a quota of {_mib(quota_bytes)} MiB needs {_mib(needed_bytes)} MiB, so the "
        "disk may fill before the quota does",
        f"Enlarge the volume, or set --quota-backend-bytes={fitting_bytes >> 20}MiB if the database is smaller than "
        "that; see tkv help maintenance",
    )


def space_text(path: Path | str, needed_bytes: int) -> str:
    """How much has to be free at ``path``, and how much is. Whole MiB keep the text of a repeated error the same."""
    needed = f"at least {_mib(needed_bytes)} MiB {MUST_BE_FREE}"
    try:
        return f"{needed}, and {shutil.disk_usage(path).free >> 20} MiB are"
    except OSError:
        return needed


def require_space(path: Path, needed_bytes: int, purpose: str) -> None:
    """Raise OSError unless this much is free at ``path``."""
    if shutil.disk_usage(path).free < needed_bytes:
        raise OSError(errno.ENOSPC, f"not enough space for {purpose}: {space_text(path, needed_bytes)}")


def _mib(size_bytes: int) -> int:
    return -(-size_bytes >> 20)
