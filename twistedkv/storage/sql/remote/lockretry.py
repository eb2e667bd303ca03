"""Waits for other sessions to release a table that is to be rebuilt, without waiting in the server.

A statement that waits for a whole table holds up the member's session, and every later statement on that table.
"""

from threading import Event
from time import monotonic
from typing import Final

TIMEOUT_S: Final = 5.0  # The rebuild fails if a table is in use for this long.
PAUSE_S: Final = 1.0  # The pause between two attempts.
STEP_S: Final = 0.02  # A step without an attempt takes this long, because its caller may call again at once.


class LockRetry:
    """Decides when to try a locked table again, and when to give up. The member does other work between the steps."""

    def __init__(self, timeout_s: float | None = None) -> None:
        self._timeout_s = timeout_s
        self._first_s: float | None = None  # When the first and the last attempt found the table in use.
        self._last_s = 0.0

    def is_pausing(self) -> bool:
        """Whether this step should make no attempt."""
        if self._first_s is None or monotonic() - self._last_s >= PAUSE_S:
            return False
        Event().wait(STEP_S)
        return True

    def note_in_use(self) -> bool:
        """Note that an attempt has found the table in use. Returns whether to try again."""
        now_s = monotonic()
        # After such a long gap, the last caller has given up, so the count starts again.
        if self._first_s is None or now_s - self._last_s > PAUSE_S + TIMEOUT_S:
            self._first_s = now_s
        self._last_s = now_s
        if now_s - self._first_s < (TIMEOUT_S if self._timeout_s is None else self._timeout_s):
            return True
        self.reset()
        return False

    def reset(self) -> None:
        """Begin again with the next table."""
        self._first_s = None
