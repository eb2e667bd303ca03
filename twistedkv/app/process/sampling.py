"""Lets the main thread record which of its functions is running when a turn of the reactor is getting long.

No thread may look at the stack of another one. The other thread can continue during any allocation, and then frees the
frames that are being read, which can end the process with SIGSEGV. So the work is divided:

1. The main thread sets a timer of the kernel when a turn begins, and clears it before it waits for events.
2. A helper thread sleeps until that timer expires, so it is never woken in an idle member.
3. The helper calls ``interrupt_main``, which only sets a flag in the interpreter. The kernel delivers no signal, so no
   system call is interrupted.
4. Between two instructions, the main thread sees the flag and calls our handler, which reads its own stack.
"""

import os
import signal
from _thread import interrupt_main
from collections.abc import Callable
from functools import cache
from threading import Thread, current_thread, main_thread
from types import FrameType
from typing import Final

# The handler is registered for this signal. It is ignored by default, and none of our sockets asks for it.
_SIGNAL: Final = signal.SIGURG
_MAX_NAMES: Final = 16  # The maximum number of functions in the description of a stack.
_CLOCK_MONOTONIC: Final = 1  # linux/time.h
_NS_PER_S: Final = 1_000_000_000


class KernelTimer:
    """A timer that one thread can set and clear without waking the thread that waits for it; see timerfd_create(2).

    It does not use ``os.timerfd_settime``, which releases the GIL: each turn would wait for the database's thread.

    Raises:
        OSError: this system or this Python has no such timers.
    """

    def __init__(self) -> None:
        try:
            import ctypes  # noqa: TID251 - for two system calls, which get no Python object

            library = ctypes.PyDLL(None)  # Calls through PyDLL keep the GIL.
            create, self._set_time = library.timerfd_create, library.timerfd_settime
        except (ImportError, AttributeError) as error:
            raise OSError(f"timerfd_create is not available: {error}") from error
        self._itimerspec = ctypes.c_long * 4
        self._cleared = self._itimerspec()
        self._setting = cache(self._new_setting)  # The timer is set for each turn, always to the same values.
        self._descriptor: int = create(_CLOCK_MONOTONIC, os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError("timerfd_create has failed")

    def set(self, delay_s: float, interval_s: float) -> None:
        """Expire after ``delay_s``, and then every ``interval_s``."""
        self._set_time(self._descriptor, 0, self._setting(delay_s, interval_s), None)

    def _new_setting(self, delay_s: float, interval_s: float) -> object:
        delay_ns = max(int(delay_s * _NS_PER_S), 1)  # 0 would clear the timer
        interval_ns = int(interval_s * _NS_PER_S)
        return self._itimerspec(*divmod(interval_ns, _NS_PER_S), *divmod(delay_ns, _NS_PER_S))

    def clear(self) -> None:
        """Do not expire."""
        self._set_time(self._descriptor, 0, self._cleared, None)

    def wait(self) -> None:
        """Block until the timer expires."""
        os.read(self._descriptor, 8)

    def close(self) -> None:
        """Release the timer. No thread may be waiting for it."""
        os.close(self._descriptor)


class StackSampler:
    """Reports the main thread's stack at regular intervals while it is armed. Only the main thread may use it.

    Args:
        on_sample: gets the description of a stack. It runs in the middle of other code, so it may only store that.
    """

    def __init__(self, on_sample: Callable[[str], None]) -> None:
        self._on_sample = on_sample
        self._timer: KernelTimer | None = None  # This is None unless the sampler is running.
        self._helper: Thread | None = None
        self._is_armed = False

    def start(self) -> None:
        """Start the helper thread. There are no samples if this process cannot take them safely."""
        if current_thread() is not main_thread() or signal.getsignal(_SIGNAL) is not signal.SIG_DFL:
            return  # Handlers only run on the main thread, and a handler that other code has installed must stay.
        try:
            self._timer = KernelTimer()
        except OSError:
            return
        signal.signal(_SIGNAL, self._sample)
        self._helper = Thread(target=self._request_samples, args=(self._timer,), name="twistedkv-turns", daemon=True)
        self._helper.start()

    def arm(self, delay_s: float, interval_s: float) -> None:
        """Take a sample after ``delay_s``, and then every ``interval_s``. Does nothing if it is armed already."""
        if not self._is_armed and self._timer is not None:
            self._is_armed = True
            self._timer.set(delay_s, interval_s)

    def disarm(self) -> None:
        """Take no samples until the next call of :meth:`arm`."""
        if self._is_armed and self._timer is not None:
            self._is_armed = False
            self._timer.clear()

    def stop(self) -> None:
        """End the helper thread, and remove the handler. May be called more than once."""
        timer, self._timer = self._timer, None
        if timer is None or self._helper is None:
            return
        timer.set(0, 0)
        self._helper.join()
        timer.close()
        signal.signal(_SIGNAL, signal.SIG_DFL)

    def _request_samples(self, timer: KernelTimer) -> None:
        """The main loop of the helper thread."""
        while self._timer is timer:
            timer.wait()
            interrupt_main(_SIGNAL)

    def _sample(self, number: int, frame: FrameType | None) -> None:
        try:  # noqa: SIM105 - suppress() is a call, which can raise these errors, too
            self._on_sample(_describe(frame))
        except RecursionError, MemoryError:  # These errors would be raised in the code that was interrupted.
            pass


def _describe(frame: FrameType | None) -> str:
    """The innermost functions of a stack that the reactor has called, outermost first and without Twisted's."""
    names: dict[str, None] = {}
    while frame is not None and frame.f_code.co_name != "mainLoop" and len(names) < _MAX_NAMES:
        if not names or not frame.f_globals.get("__name__", "").startswith("twisted."):
            names[frame.f_code.co_qualname] = None
        frame = frame.f_back
    return " > ".join(reversed(names))
