"""The controlling terminal of this process, which it can have even if its streams are redirected."""

import os
import signal
from contextlib import suppress
from typing import Final

_TERMINAL: Final = "/dev/tty"


def foreground_group() -> int | None:
    """The process group that may read from the terminal, or None without a terminal."""
    with suppress(OSError), open(_TERMINAL, "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno())
    return None


def take_back_terminal() -> None:
    """Return to the foreground if the group that is there has ended, such as an interactive shell that was killed."""
    group = foreground_group()
    if not group or _exists(group):
        return
    # Otherwise tcsetpgrp would suspend this process.
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with suppress(OSError), open(_TERMINAL, "rb", buffering=0) as terminal:
        os.tcsetpgrp(terminal.fileno(), os.getpgrp())
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


def suspend(number: int) -> None:
    """Let a signal of job control have its default effect, and return when this process is continued."""
    handler = signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    signal.signal(number, handler)


def _exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True
