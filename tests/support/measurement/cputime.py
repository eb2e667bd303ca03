"""Measures the CPU time of code under test, without what earlier tests have left in the process."""

import gc
import time
from collections.abc import Callable


def cpu_seconds(work: Callable[..., object], *arguments: object) -> float:
    """Call ``work``, and return the CPU time of this thread.

    No garbage is collected meanwhile: after some thousand tests, a full collection alone can take a second.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    began_s = time.thread_time()
    try:
        work(*arguments)
        return time.thread_time() - began_s
    finally:
        if was_enabled:
            gc.enable()
