"""The ``with`` statement of all blocking objects, which releases them even if a signal handler raises an exception."""

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Self
from weakref import ref

from twisted.internet.defer import Deferred, succeed

from twistedkv.client.loopthread import LoopThread
from twistedkv.client.transport.retry import keeping_error_of_block

_starting = threading.local()  # Its attribute `statement` is the statement whose `__exit__` this thread looked up last.


class _WithStatement:
    """One execution of a ``with`` statement.

    A signal handler can raise an exception before the first line of ``__exit__``, where no ``try`` can catch it. The
    lock would then be held for ever. So each statement gets a method object of its own, which Python deletes when the
    statement ends in any way. If the block has not been released by then, a weak reference's callback releases it.
    """

    def __init__(self, context: BlockingContext) -> None:
        self.context = context
        self.is_entered = False
        self._is_released = False
        self._method: ref[Callable[..., None]] | None = None

    def exit_method(self) -> Callable[..., None]:
        """Return the ``__exit__`` of this statement."""
        method = partial(self.exit)  # A traceback does not refer to this object.
        self._method = ref(method, self._method_deleted)
        return method

    def exit(self, *exception: object) -> None:
        """Release the block. It is released only once, because another thread may have acquired it since."""
        if not self.context._is_inherited:
            with keeping_error_of_block(exception):
                LoopThread.current().run(self._release_once)
        self._method = None

    def _release_once(self) -> Deferred[None]:
        was_released, self._is_released = self._is_released, True
        return succeed(None) if was_released else self.context._release()

    def _method_deleted(self, _: object) -> None:
        self._method = None
        if self.is_entered and not self.context._is_inherited:
            LoopThread.current().start(self._release_once)


class _ExitDescriptor:
    """Provides ``__exit__``, which a ``with`` statement looks up just before it calls ``__enter__``."""

    def __get__(self, context: BlockingContext | None, owner: type | None = None) -> Callable[..., None]:
        if context is None:  # ExitStack takes the method from the class.
            return lambda self, *exception: _WithStatement(self).exit(*exception)
        statement = _WithStatement(context)
        _starting.statement = ref(statement)
        return statement.exit_method()


class BlockingContext(ABC):
    """An object that a ``with`` statement acquires and releases."""

    @abstractmethod
    def _acquire(self) -> None:
        """Acquire the object, in the caller's thread. If this raises an exception, nothing may remain acquired."""

    @abstractmethod
    def _release(self) -> Deferred[None]:
        """Release the object, in the client's thread."""

    @property
    def _is_inherited(self) -> bool:
        """Whether the object belongs to the parent process, which still uses it after the fork."""
        return False

    def __enter__(self) -> Self:
        looked_up = vars(_starting).pop("statement", None)
        statement = looked_up and looked_up()
        self._acquire()
        # Python runs signal handlers only at calls and loops, so there must be none from here on.
        if statement is not None and statement.context is self:
            statement.is_entered = True
        return self

    if TYPE_CHECKING:

        def __exit__(self, *exception: object) -> None: ...

    else:
        __exit__ = _ExitDescriptor()
