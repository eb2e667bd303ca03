"""The limit on the file descriptors of the process. Shells and systemd allow only 1,024 unless a program asks."""

from __future__ import annotations

import resource
from contextlib import suppress


def usable_descriptors(needed: int) -> int:
    """How many of the needed descriptors the soft limit allows."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return needed if soft == resource.RLIM_INFINITY else min(soft, needed)


def raise_descriptor_limit(needed: int) -> int:
    """Raise the soft limit as far as it is needed and allowed; returns :func:`usable_descriptors`."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = needed if hard == resource.RLIM_INFINITY else min(hard, needed)
    if usable_descriptors(needed) < allowed:
        with suppress(OSError, ValueError):  # This can fail on macOS, which has a further limit.
            resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
            return allowed
    return usable_descriptors(needed)
