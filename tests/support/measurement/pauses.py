"""Measures the pauses of this machine, so that a test with a time limit does not blame them on the product."""

import threading
import time
from typing import Final, Self

_TICK_S: Final = 0.05
_MIN_PAUSE_S: Final = 0.25  # A shorter delay is the usual wait for a core.


class Pauses:
    """A thread adds up how long it could not run during the ``with`` block."""

    def __init__(self) -> None:
        self._total_s = 0.0
        self._seen_s = time.monotonic()
        self._lock = threading.Lock()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._ended.set()
        self._thread.join()

    def total_s(self) -> float:
        """The time lost so far, including a pause that has just ended."""
        with self._lock:
            now_s = time.monotonic()
            if now_s - self._seen_s > _MIN_PAUSE_S:
                self._total_s += now_s - self._seen_s
            self._seen_s = now_s
            return self._total_s

    def _run(self) -> None:
        while not self._ended.wait(_TICK_S):
            self.total_s()
