"""What the kernel reports about the last boot of this machine."""

import time
from pathlib import Path
from typing import Final

_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")
_UNKNOWN: Final = "unknown"


def boot_id() -> str:
    """A text that changes with each boot of Linux. It is constant on other systems, and never empty."""
    try:
        return _ID_FILE.read_text().strip() or _UNKNOWN
    except OSError:
        return _UNKNOWN


def are_different_boots(first: str, second: str) -> bool:
    """Whether two boot IDs are both known, and differ."""
    return len({first, second} - {"", _UNKNOWN}) == 2


def uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_MONOTONIC)
