"""The exit statuses of ``tkv``, and the errors that end a command with one."""

import os
from enum import IntEnum


class ExitStatus(IntEnum):
    """Exit statuses. Source: etcd ``pkg/cobrautl/error.go``."""

    OK = 0
    ERROR = 1
    BAD_CONNECTION = 2
    INVALID_INPUT = 3
    BAD_FEATURE = 4
    INTERRUPTED = 5
    IO = 6
    LOCKED = 75  # For lock --no-wait. It is EX_TEMPFAIL of sysexits.h, because few programs use that.
    LOCK_LOST = 76  # For lock: the lock was lost while the program was running.
    BAD_ARGUMENTS = 128


class CommandError(Exception):
    """Ends the command with ``Error: …`` and an exit status.

    Whatever checks options and arguments raises it, with etcdctl's text and status where etcdctl has them. ``hint``
    says what the user can do about it; if it is empty, ``tkv`` looks for one that fits the message.
    """

    def __init__(self, message: str, status: int = ExitStatus.ERROR, hint: str = "") -> None:
        super().__init__(message)
        self.status = int(status)
        self.hint = hint


class SignalError(CommandError):
    """The user has sent a signal, for example by Ctrl-C. The process ends by the same signal."""

    def __init__(self, number: int) -> None:
        super().__init__("interrupted", ExitStatus.INTERRUPTED)
        self.number = number


def file_error(error: OSError) -> str:
    """The text of an error of a file, or of a standard stream, which has no name: ``open a/b: no such file …``."""
    why = error.strerror.lower() if error.strerror else str(error)
    return why if error.filename is None else f"open {os.fsdecode(error.filename)}: {why}"
