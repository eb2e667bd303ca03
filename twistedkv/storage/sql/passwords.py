"""Gets the password for a new connection from a program, for logins whose passwords expire after minutes."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from contextlib import suppress
from threading import Event
from time import monotonic
from typing import Final

TIMEOUT_S: Final = 10.0
_CHECK_S: Final = 0.1


def run_password_command(command: str, interrupted: Event, is_one_line: bool = True) -> str:
    """Run a command without a shell, and return the one line that it prints. Blocks until ``interrupted`` at most.

    Raises:
        ValueError: there is no password. The message has neither the output nor the arguments, which may be secret.
    """
    try:
        process = subprocess.Popen(
            shlex.split(command) or [""],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
    except OSError as error:
        raise ValueError(f"cannot be started: {error.strerror}") from None
    except ValueError:
        raise ValueError("has a quotation mark or a backslash that is not closed") from None
    end_s, output = monotonic() + TIMEOUT_S, None
    with process:
        while output is None and monotonic() < end_s and not interrupted.is_set():
            with suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=_CHECK_S)
        if output is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # also the programs that it has started
            raise ValueError("was interrupted" if interrupted.is_set() else f"has not ended within {TIMEOUT_S:g} s")
    if process.returncode:
        raise ValueError(f"has ended with status {process.returncode}")
    password = output.decode(errors="surrogateescape").rstrip("\r\n")
    if is_one_line and not (password and password.isprintable()):
        raise ValueError("must print one line of text")
    return password
