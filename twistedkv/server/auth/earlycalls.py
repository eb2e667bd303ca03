"""Calls that arrive before this member has applied the login that made their token.

A simple token names the index of its login. Nobody has checked that index yet, so the log may never reach it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from twistedkv.errors import InvalidAuthTokenError
from twistedkv.protocols.rpc import Call
from twistedkv.state.apply import Applier

MAX_EARLY_BYTES: Final = 16 << 20

_CALL_BYTES: Final = 4096  # approximate memory of a call, without its request and token


class _Early(NamedTuple):
    call: Call
    login_index: int
    retry: Callable[[], None]
    size_bytes: int


class EarlyCalls:
    """Keeps such calls. Beyond :data:`MAX_EARLY_BYTES`, the oldest one is refused, and its client logs in again.

    Args:
        when_applied: calls a function when the log is applied up to an index.

    Attributes:
        size_bytes: of the calls that wait.
    """

    def __init__(self, applier: Applier, when_applied: Callable[[int, Callable[[], None]], None]) -> None:
        self.size_bytes = 0
        self._applier = applier
        self._when_applied = when_applied
        self._waiting: deque[_Early] = deque()  # oldest first
        self._is_watching = False

    def add(self, call: Call, login_index: int, retry: Callable[[], None]) -> None:
        """Call ``retry`` when the log is applied up to ``login_index``, which it is not yet."""
        size_bytes = _CALL_BYTES + len(call.message) + len(call.head.credentials)
        self._keep(_Early(call, login_index, retry, size_bytes))
        while self.size_bytes > MAX_EARLY_BYTES and len(self._waiting) > 1:
            oldest = self._waiting.popleft()
            self.size_bytes -= oldest.size_bytes
            oldest.call.fail(InvalidAuthTokenError())

    def _keep(self, early: _Early) -> None:
        self._waiting.append(early)
        self.size_bytes += early.size_bytes
        if not self._is_watching:
            # For the next entry and not for the login, because a callback stays until its index is reached.
            self._is_watching = True
            self._when_applied(self._applier.applied_index + 1, self._applied)

    def _applied(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        self.size_bytes = 0
        self._is_watching = False
        for early in waiting:
            if early.call.done:
                continue
            if early.login_index <= self._applier.applied_index:
                early.retry()
            else:
                self._keep(early)
