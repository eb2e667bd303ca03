"""Lets a command that blocks clean up before a signal ends it."""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from twistedkv.cli.failures import SignalError

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class _Interrupted(KeyboardInterrupt):
    """Unwinds the command. Libraries take a KeyboardInterrupt neither for an error nor for a reason to retry."""


@contextmanager
def unwinding_on_signals() -> Iterator[None]:
    """Let SIGINT, SIGTERM and SIGHUP raise an exception in the block, so that its temporary files are deleted.

    A further signal does not interrupt the cleaning up. Signals that the process ignores, as under ``nohup``, stay
    ignored.

    Raises:
        SignalError: a signal has ended the block.
    """
    received: list[int] = []

    def interrupt(number: int, frame: FrameType | None) -> None:
        on_term = signal.getsignal(signal.SIGTERM)
        if on_term not in (interrupt, before[signal.SIGTERM]):  # run_reactor() has taken over, and cancels its work.
            if callable(on_term):
                on_term(number, frame)
        elif not _is_unwinding():
            received.append(number)
            raise _Interrupted

    before = {number: signal.getsignal(number) for number in _SIGNALS}
    handled = [number for number in _SIGNALS if before[number] is not signal.SIG_IGN]
    try:
        for number in handled:
            signal.signal(number, interrupt)
        yield
    except BaseException:
        if received:  # This also applies if a library has turned the interruption into an error of its own.
            raise SignalError(received[0]) from None
        raise
    finally:
        for number in handled:
            signal.signal(number, before[number])


def _is_unwinding() -> bool:
    """Whether the running code is cleaning up after a signal.

    An earlier signal is no proof of that, because Python drops an exception that is raised in a destructor.
    """
    error = sys.exception()
    while error is not None and not isinstance(error, _Interrupted):
        error = error.__context__
    return error is not None
