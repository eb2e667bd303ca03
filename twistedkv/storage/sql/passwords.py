"""Gets the password for a new connection from a program, for logins whose passwords expire after minutes."""

from __future__ import annotations

import shlex
import subprocess
from threading import Event
from typing import Final

from twistedkv.waiting.commands import run_command

TIMEOUT_S: Final = 10.0


def run_password_command(command: str, interrupted: Event, is_one_line: bool = True) -> str:
    """Run a command without a shell, and return the one line that it prints.

    Blocks until the command has ended, the time is over, or ``interrupted`` is set.

    Raises:
        ValueError: there is no password. The message has neither the output nor the arguments, which may be secret.
    """
    try:
        done = run_command(
            shlex.split(command) or [""], timeout_s=TIMEOUT_S, interrupted=interrupted, keeps_output=True
        )
    except subprocess.TimeoutExpired:
        reason = "was interrupted" if interrupted.is_set() else f"has not ended within {TIMEOUT_S:g} s"
        raise ValueError(reason) from None
    except OSError as error:
        raise ValueError(f"cannot be started: {error.strerror}") from None
    except ValueError:
        raise ValueError("has a quotation mark or a backslash that is not closed") from None
    if done.returncode:
        raise ValueError(f"has ended with status {done.returncode}")
    password = done.stdout.decode(errors="surrogateescape").rstrip("\r\n")
    if is_one_line and not (password and password.isprintable()):
        raise ValueError("must print one line of text")
    return password
