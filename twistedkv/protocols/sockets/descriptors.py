"""The limit on the file descriptors of the process. Windows has none."""

import sys
from contextlib import suppress

if sys.platform != "win32":
    import resource


def usable_descriptors(needed: int) -> int:
    """How many of the needed descriptors the soft limit allows."""
    if sys.platform == "win32":
        return needed
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return needed if soft == resource.RLIM_INFINITY else min(soft, needed)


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
