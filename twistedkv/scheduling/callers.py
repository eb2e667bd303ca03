"""Identifies the thread, greenlet, asyncio task or Twisted coroutine that is running."""

from __future__ import annotations

from contextvars import ContextVar, Token
from inspect import currentframe
from typing import Final, NamedTuple
from weakref import ref


class _ContextIdentity:
    token: Token[_ContextIdentity] | None = None


_CURRENT: Final = ContextVar[_ContextIdentity]("caller")


class CallerIdentity(NamedTuple):
    """It is equal for all calls of one thread or task. The jobs of a thread pool are different callers.

    Attributes:
        context: identifies the :mod:`contextvars` context. Each thread, greenlet, task and Twisted coroutine has one.
        job: identifies the job of a ``ThreadPoolExecutor``, or is None.
    """

    context: object
    job: object


def current_caller() -> CallerIdentity:
    return CallerIdentity(_current_context(), _current_job())


def _current_context() -> object:
    identity = _CURRENT.get(_ContextIdentity())
    try:
        # A task inherits the variables of its parent, but a token is only valid in the context that has created it.
        if identity.token is not None:
            _CURRENT.reset(identity.token)
    except (ValueError, RuntimeError):
        identity = _ContextIdentity()
    identity.token = _CURRENT.set(identity)
    return identity


def _current_job() -> object:
    """An executor runs all jobs of a thread in one context, so only the stack shows which one is running."""
    frame = currentframe()
    while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
        frame = frame.f_back
    return frame and ref(frame.f_locals["self"])
