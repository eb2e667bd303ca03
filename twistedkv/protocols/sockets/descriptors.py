"""The limit on the file descriptors of the process. Windows has none."""

import os
import sys
from contextlib import suppress
from errno import EMFILE
from typing import Final

if sys.platform != "win32":
    import resource

RESERVED: Final = 128  # Clients do not get this many descriptors, or an eighth of the limit if that is less.


def usable_descriptors(needed: int) -> int:
    """How many of the needed descriptors the soft limit allows."""
    if sys.platform == "win32":
        return needed
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return needed if soft == resource.RLIM_INFINITY else min(soft, needed)


def has_spare_descriptor() -> bool:
    """Whether a client may have a descriptor. The highest ones are left for the log, snapshots and other members."""
    if sys.platform == "win32":
        return True
    try:
        lowest_free = os.open(os.devnull, os.O_RDONLY)  # POSIX requires the lowest one.
    except OSError as error:
        return error.errno != EMFILE
    os.close(lowest_free)
    limit = usable_descriptors(sys.maxsize)
    return lowest_free < limit - min(RESERVED, limit // 8)


def raise_descriptor_limit(needed: int) -> int:
    """Raise the soft limit, often 1,024, as far as it is needed and allowed; returns :func:`usable_descriptors`."""
    if sys.platform == "win32":
        return needed
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = needed if hard == resource.RLIM_INFINITY else min(hard, needed)
    if usable_descriptors(needed) < allowed:
        with suppress(OSError, ValueError):  # This can fail on macOS, which has a further limit.
            resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
            return allowed
    return usable_descriptors(needed)
