"""Runs a command that may hang."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from threading import Event
from time import monotonic
from typing import Final

_CHECK_S: Final = 0.1  # an interruption is noticed after this time at the latest


def run_command(
    arguments: Sequence[str],
    *,
    timeout_s: float,
    interrupted: Event | None = None,
    keeps_output: bool = False,
    output_to: int = subprocess.DEVNULL,
) -> subprocess.CompletedProcess[bytes]:
    """Run a command without input and without a terminal, and block until it has ended.

    Args:
        interrupted: another thread may set it to end the command.
        keeps_output: return its standard output. That also waits for the programs that it has passed the output to.
        output_to: a descriptor for its errors, and for its standard output unless that is kept.

    Raises:
        subprocess.TimeoutExpired: the time was over or ``interrupted`` was set. The command and the programs that it
            has started were killed.
        OSError: it cannot be started.
    """
    end_s = monotonic() + timeout_s
    with subprocess.Popen(
        arguments,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE if keeps_output else output_to,
        stderr=output_to,
        start_new_session=True,
    ) as process:
        while monotonic() < end_s and not (interrupted is not None and interrupted.is_set()):
            with suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=min(_CHECK_S, end_s - monotonic()))
                return subprocess.CompletedProcess(arguments, process.returncode, output or b"")
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    raise subprocess.TimeoutExpired("the command", timeout_s)  # the arguments may be secret
