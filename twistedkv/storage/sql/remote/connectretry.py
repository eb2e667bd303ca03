"""Handles failed attempts to connect to a database server: pauses, and gets a new password."""

import re
from collections.abc import Callable
from time import monotonic
from typing import Final

from sqlalchemy import Engine, event
from sqlalchemy.engine import ExceptionContext

from twistedkv.storage.sql.passwords import PasswordCommand

FREE_ATTEMPTS: Final = 5  # This many attempts in a row may fail without a pause.
PAUSE_S: Final = 0.25  # The pause is short, because a member has to get its lock back before its standby takes it.

# Drivers have no common code for a refused login. In another language, the password is replaced when it is too old.
_REJECTION: Final = re.compile("password|authenticat|access denied", re.IGNORECASE)


class ConnectRetry:
    """Pauses an engine's attempts to connect. Otherwise each request of a client could cause one during an outage.

    During the pause, an attempt fails at once with the error of the last one.

    Args:
        now_s: a monotonic clock.
    """

    def __init__(self, passwords: PasswordCommand | None, now_s: Callable[[], float] = monotonic) -> None:
        self._passwords = passwords
        self._now_s = now_s
        self._failures = 0  # The number of failures in a row.
        self._error: BaseException | None = None  # The error of the last failed attempt.
        self._failed_s = 0.0

    def watch(self, engine: Engine) -> None:
        """Follow the attempts of an engine that has no other listeners yet."""
        event.listen(engine, "do_connect", self._before)
        event.listen(engine, "connect", self._succeeded)
        event.listen(engine, "handle_error", self._failed)

    def _before(self, *_: object) -> None:
        is_pausing = self._failures >= FREE_ATTEMPTS and self._now_s() - self._failed_s < PAUSE_S
        if is_pausing and self._error is not None:
            raise self._error.with_traceback(None)

    def _succeeded(self, *_: object) -> None:
        self._failures = 0
        self._error = None

    def _failed(self, context: ExceptionContext) -> None:
        error = context.original_exception
        if context.connection is not None or error is self._error:  # A statement has failed, or there was no attempt.
            return
        self._failures += 1
        self._error = error
        self._failed_s = self._now_s()
        if self._passwords is not None and _REJECTION.search(str(error)):
            self._passwords.note_rejection()
