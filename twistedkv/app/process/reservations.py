"""Keeps threads from reserving memory that they do not use, because ``ulimit -v`` and ``ulimit -d`` count it."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import Final

_M_ARENA_MAX: Final = -8  # glibc malloc.h
_STACK_BYTES: Final = 2 << 20  # This is glibc's size if `ulimit -s` is unlimited. The usual size is 8 MiB.


def reduce_reservations() -> None:
    """Give new threads a small stack, and the heap of the main thread.

    By default, glibc reserves a heap of 64 MiB for each thread, and other threads cannot use what is free in it.
    """
    threading.stack_size(_STACK_BYTES)
    with suppress(ImportError, OSError, AttributeError):  # Python may lack ctypes, and the C library mallopt.
        import ctypes  # noqa: TID251 - one documented function of glibc, called with two integers

        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)
