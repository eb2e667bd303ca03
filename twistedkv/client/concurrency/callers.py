"""Identifies the thread, greenlet, asyncio task or Twisted coroutine that makes a call."""

import asyncio
import sys
import threading
from contextvars import ContextVar, Token
from itertools import count
from typing import Final
from weakref import ref

from twistedkv.client.awaitable import running_loop


class _ContextIdentity:
    token: Token[_ContextIdentity] | None = None


_CURRENT: Final = ContextVar[_ContextIdentity]("caller")
_BLOCKS: Final = ContextVar["tuple[ref[LockCaller], ...]"]("blocks", default=())
_POOLS: Final = ("concurrent.futures.", "multiprocessing.", "twisted.")
SEQUENCE: Final = count()  # Orders calls and their failures.


class LockCaller:
    """The origin of one call. With ``is_block``, the call enters a ``with`` block.

    Attributes:
        context: identifies the :mod:`contextvars` context. Each thread, greenlet, task and Twisted coroutine has one.
        is_pooled: the thread belongs to a pool, so it runs unrelated jobs.
    """

    def __init__(self, is_block: bool = False) -> None:
        if is_block:
            _BLOCKS.set((*[block for block in _BLOCKS.get() if block()], ref(self)))
        self.is_block, self._blocks = is_block, _BLOCKS.get()
        self.context, self.sequence = _current_context(), next(SEQUENCE)
        self.handles_timeout = isinstance(sys.exception(), TimeoutError)
        self.task = asyncio.current_task() if running_loop() else None
        self._thread = thread = threading.current_thread()
        module = getattr(getattr(thread, "_target", None), "__module__", None) or ""
        self.is_pooled = self.task is None and module.startswith(_POOLS)

    @property
    def has_ended(self) -> bool:
        return self.task.done() if self.task else self._thread not in threading.enumerate()

    def is_within(self, block: LockCaller) -> bool:
        """Whether the call comes from that block, or from a task that was started in it."""
        return ref(block) in self._blocks


def _current_context() -> object:
    identity = _CURRENT.get(_ContextIdentity())
    try:
        # A task inherits the variables of its parent, but a token is only valid in the context that has created it.
        if identity.token is not None:
            _CURRENT.reset(identity.token)
    except ValueError, RuntimeError:
        identity = _ContextIdentity()
    identity.token = _CURRENT.set(identity)
    return identity
