"""Identifies the thread, greenlet, asyncio task or Twisted coroutine that is running."""

from __future__ import annotations

from contextvars import ContextVar, Token
from typing import Final


class Caller:
    """The identity of a :mod:`contextvars` context. Each thread, greenlet, task and Twisted coroutine has its own."""

    token: Token[Caller] | None = None


_CURRENT: Final = ContextVar[Caller]("caller")


def current_caller() -> Caller:
    """Return the same object for all calls in one context."""
    caller = _CURRENT.get(Caller())
    try:
        # A task inherits the variables of its parent, but a token is only valid in the context that has created it.
        if caller.token is not None:
            _CURRENT.reset(caller.token)
    except (ValueError, RuntimeError):
        caller = Caller()
    caller.token = _CURRENT.set(caller)
    return caller
