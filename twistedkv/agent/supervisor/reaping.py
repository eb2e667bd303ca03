"""Collects the status of orphans, as process 1 has to. Otherwise they stay in the process table as zombies."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from twisted.internet.interfaces import IDelayedCall

from twistedkv.scheduling.commands import AWAITED
from twistedkv.scheduling.reactor import Reactor

_PR_SET_CHILD_SUBREAPER: Final = 36  # linux/prctl.h
_RETRY_S: Final = 0.05


@contextmanager
def reaping_orphans(reactor: Reactor) -> Iterator[None]:
    """On Linux, adopt the descendants that lose their parent inside the block, and reap them when they end.

    Adoption lets us find a program's daemons. A child whose status is needed must be started by ``AWAITED``.
    """
    if sys.platform != "linux":
        yield
        return
    reaper = _Reaper(reactor)
    before = signal.signal(signal.SIGCHLD, lambda *_: reactor.callFromThread(reaper.reap))
    signal.siginterrupt(signal.SIGCHLD, False)
    _set_subreaper(True)
    try:
        reaper.reap()
        yield
    finally:
        _set_subreaper(False)
        signal.signal(signal.SIGCHLD, before)
        signal.siginterrupt(signal.SIGCHLD, False)
        reaper.stop()


class _Reaper:
    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._retry: IDelayedCall | None = None
        self._is_stopped = False

    def reap(self) -> None:
        self._cancel_retry()
        with suppress(ChildProcessError):  # There are no children.
            while not self._is_stopped:
                ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
                if ended is None:
                    return
                # Until its own waiter has collected this child, waitid reports no other, so try again soon.
                if not AWAITED.reap(ended.si_pid):
                    self._retry = self._reactor.callLater(_RETRY_S, self.reap)
                    return

    def stop(self) -> None:
        self._is_stopped = True
        self._cancel_retry()

    def _cancel_retry(self) -> None:
        if self._retry is not None and self._retry.active():
            self._retry.cancel()


def _set_subreaper(is_on: bool) -> None:
    """Turn the adoption of orphaned descendants on or off.

    If this fails, orphans go to process 1, and only those in the program's process group are found.
    """
    with suppress(ImportError, OSError, AttributeError):
        import ctypes  # noqa: TID251 - the call takes only integers; some builds of Python lack the module

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (is_on, 0, 0, 0)))
