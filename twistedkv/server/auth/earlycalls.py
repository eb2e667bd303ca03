"""Calls that arrive before this member has applied the login that made their token.

A token names the index of its login. Nobody has checked that index yet, so the log may never reach it.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from twisted.internet.interfaces import IDelayedCall

from twistedkv.errors import InvalidAuthTokenError, KVError
from twistedkv.protocols.rpc import Call
from twistedkv.state.apply import Applier

MAX_EARLY_BYTES: Final = 16 << 20
LOGIN_WAIT_S: Final = 10.0

_CALL_BYTES: Final = 4096  # The approximate memory of a call, without its request and token.

WhenApplied = Callable[[int, Callable[[], None], Callable[[KVError], None]], None]  # See ApplyWait.when_applied.


class _Early(NamedTuple):
    login_index: int
    retry: Callable[[], None]
    size_bytes: int
    timer: IDelayedCall


class EarlyCalls:
    """Holds calls until their login is applied.

    A call is refused after :data:`LOGIN_WAIT_S`, or earlier if the waiting calls exceed :data:`MAX_EARLY_BYTES`.

    The client of a refused call logs in again.

    Attributes:
        size_bytes: the memory of the calls that wait.
    """

    def __init__(self, applier: Applier, when_applied: WhenApplied, call_later: Callable[..., IDelayedCall]) -> None:
        self.size_bytes = 0
        self._applier = applier
        self._when_applied = when_applied
        self._call_later = call_later
        self._waiting: dict[Call, _Early] = {}  # The waiting calls, oldest first.
        self._awaits_entry = False

    def add(self, call: Call, login_index: int, retry: Callable[[], None]) -> None:
        """Call ``retry`` when the log is applied up to ``login_index``, which it is not yet."""
        size_bytes = _CALL_BYTES + len(call.message) + len(call.head.credentials)
        timer = self._call_later(LOGIN_WAIT_S, self._refuse, call)
        self._waiting[call] = _Early(login_index, retry, size_bytes, timer)
        self.size_bytes += size_bytes
        while self.size_bytes > MAX_EARLY_BYTES and len(self._waiting) > 1:
            self._refuse(next(iter(self._waiting)))
        self._await_next_entry()

    def stop(self) -> None:
        """Forget all calls, and cancel their timers."""
        for call in list(self._waiting):
            self._take(call)

    def _await_next_entry(self) -> None:
        """Wait for the next entry, not for a call's own: the client chooses that index, so it may never come."""
        if self._waiting and not self._awaits_entry:
            self._awaits_entry = True
            self._when_applied(self._applier.applied_index + 1, self._retry_due, self._retry_due)

    def _retry_due(self, timeout: KVError | None = None) -> None:
        self._awaits_entry = False
        due = [call for call, early in self._waiting.items() if early.login_index <= self._applier.applied_index]
        for call in due:
            # The retry of an earlier call may have re-entered this method and taken this call.
            if call in self._waiting:
                early = self._take(call)
                early.retry()
        self._await_next_entry()

    def _refuse(self, call: Call) -> None:
        self._take(call)
        call.fail(InvalidAuthTokenError())

    def _take(self, call: Call) -> _Early:
        early = self._waiting.pop(call)
        self.size_bytes -= early.size_bytes
        if early.timer.active():
            early.timer.cancel()
        return early
