"""Keeps threads and the heap from holding memory that they do not use, because a memory limit counts it."""

import threading
from contextlib import suppress
from typing import Final

from twistedkv.config.memory import MemoryLimit

TRIM_INTERVAL_S: Final = 1.0

_M_ARENA_MAX: Final = -8  # glibc malloc.h
_STACK_BYTES: Final = 2 << 20  # This is glibc's size if `ulimit -s` is unlimited. The usual size is 8 MiB.


def reduce_reservations() -> None:
    """Give new threads a small stack, and the heap of the main thread.

    By default, glibc reserves a heap of 64 MiB for each thread, and other threads cannot use what is free in it.
    """
    threading.stack_size(_STACK_BYTES)
    _call_glibc("mallopt", _M_ARENA_MAX, 1)


def trim_heap(limit: MemoryLimit) -> None:
    """Return the unused pages of the heap to the kernel, if less than a third of the limit is free.

    A burst of large requests can leave 100 MiB of them. They count as used, so later requests would be refused.
    """
    if limit.free_bytes() < limit.size_bytes // 3:
        _call_glibc("malloc_trim", 0)


def _call_glibc(function: str, *arguments: int) -> None:
    with suppress(ImportError, OSError, AttributeError):  # Python may lack ctypes, and the C library this function.
        import ctypes  # noqa: TID251 - documented functions of glibc, called with small integers

        getattr(ctypes.CDLL(None), function)(*arguments)
