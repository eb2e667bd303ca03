"""Identifies the thread, greenlet, asyncio task or Twisted coroutine that makes a call."""

from contextvars import ContextVar, Token
from itertools import count
from typing import Final
from weakref import ref


class _ContextIdentity:
    token: Token[_ContextIdentity] | None = None


_CURRENT: Final = ContextVar[_ContextIdentity]("caller")
_BLOCKS: Final = ContextVar["tuple[ref[LockCaller], ...]"]("blocks", default=())
SEQUENCE: Final = count()  # Orders calls and their failures.


class LockCaller:
    """The origin of one call. With ``is_block``, the call enters a ``with`` block.

    Attributes:
        context: identifies the :mod:`contextvars` context. Each thread, greenlet, task and Twisted coroutine has one.
    """

    def __init__(self, is_block: bool = False) -> None:
        if is_block:
            _BLOCKS.set((*[block for block in _BLOCKS.get() if block()], ref(self)))
        self.is_block, self._blocks = is_block, _BLOCKS.get()
        self.context, self.sequence = _current_context(), next(SEQUENCE)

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
