"""Two idle shells beside a program: one detects signals to the group, the other stops the program if tkv is killed.

The *witness* is in tkv's process group. If it has received a signal, too, the signal was sent to the whole group, as by
Ctrl-C, and not to tkv alone. A signal handler in Python is not told the sender.

The *guard* has a session of its own, and stops the program after tkv was killed. If the program may outlive tkv, the
witness calls the guard off. SIGKILL for tkv's whole group also kills the witness, so it still reaches a program that
has a group of its own.

Both are shells because a second Python would need many times the memory. Without /bin/sh, tkv works without them.
Under a terminal, it then takes SIGINT and SIGQUIT for keys that the program has received, too.
"""

import os
import select
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Any, Final

from twistedkv.agent.supervisor import processtree
from twistedkv.scheduling.commands import AWAITED

# Signals that report a fault or a limit of tkv itself, or that cannot be caught.
_OURS: Final = ("KILL", "STOP", "CHLD", "SEGV", "BUS", "FPE", "ILL", "TRAP", "SYS", "ABRT", "PIPE", "XFSZ", "XCPU")
CAUGHT_SIGNALS: Final = frozenset(map(int, signal.valid_signals())) - {signal.Signals[f"SIG{name}"] for name in _OURS}

_SHELL: Final = "/bin/sh"
_ANSWER_S: Final = 5  # The witness takes longer only if it was suspended.

# The witness answers each empty line with the signals that it has received since the previous line. A trap makes read
# fail, as the end of the input does.
_WITNESS: Final = """
seen=
for number do trap "seen=\\"\\$seen $number\\" trapped=1" "$number" 2>/dev/null; done
while :; do
    trapped=
    if read -r line; then answer=$seen seen=; echo "$answer"; elif [ -z "$trapped" ]; then break; fi
done
echo >&2
"""
# The first line describes the program, and a second one calls the guard off. "systemctl kill" signals every process.
_GUARD: Final = f"""
for number in {" ".join(map(str, CAUGHT_SIGNALS))}; do trap "" "$number"; done
read -r program || exit
read -r line || exec "$@" $program
"""


class SentinelProcesses:
    """Starts the two shells, the witness and the guard. Create it before the program, and :meth:`close` it afterwards.

    Args:
        has_group: whether the program will lead a process group.
        abandoned_s: if only tkv is killed, the program gets SIGTERM and this time to end. With None, it keeps running.
    """

    def __init__(self, has_group: bool, abandoned_s: float | None) -> None:
        self._has_group = has_group
        self._witness: subprocess.Popen[bytes] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._unanswered = 0
        with suppress(OSError):
            if has_group or abandoned_s is not None:
                # After an upgrade, this runs the new file, so its path and its arguments must not change.
                stop = [sys.executable, "-I", "-S", processtree.__file__, str(abandoned_s or 0)]
                self._guard = _start_shell("program-guard", _GUARD, stop, start_new_session=True)
            calls_off = self._guard.stdin if self._guard and abandoned_s is None else subprocess.DEVNULL
            numbers = [str(number) for number in CAUGHT_SIGNALS]
            self._witness = _start_shell(processtree.WITNESS_NAME, _WITNESS, numbers, stderr=calls_off)
        self.group_signals()  # This waits until the witness has set its traps.

    def guard(self, main: processtree.Process) -> None:
        """Tell the guard which program has been started."""
        if self._guard is not None and self._guard.stdin is not None:
            with suppress(OSError):
                self._guard.stdin.write(f"{main.pid} {main.started_ticks} {self._has_group}\n".encode())

    def group_signals(self) -> set[int] | None:
        """The signals that tkv's process group has received since the last call, or None if that is not known.

        Blocks until the witness has answered.
        """
        witness = self._witness
        if witness is None or witness.stdin is None or witness.stdout is None:
            return None
        answers = b""
        with suppress(OSError):
            witness.stdin.write(b"\n")
            self._unanswered += 1
            readable = select.poll()
            readable.register(witness.stdout, select.POLLIN)
            while self._unanswered and readable.poll(_ANSWER_S * 1000):
                data = os.read(witness.stdout.fileno(), 4096)
                if not data:
                    return None
                answers += data
                self._unanswered -= data.count(b"\n")
            return None if self._unanswered else set(map(int, answers.split()))
        return None

    def close(self) -> None:
        """End both shells, without any effect on the program."""
        shells = [shell for shell in (self._guard, self._witness) if shell is not None]
        self._guard = self._witness = None
        for shell in shells:
            with shell:
                shell.kill()
            AWAITED.forget(shell)


def _start_shell(name: str, script: str, arguments: list[str], **options: Any) -> subprocess.Popen[bytes]:
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    # BusyBox is a shell only under the name sh, so the name that ps shows is at the beginning of the script.
    command = ["sh", "-c", f": {name}{script}", name, *arguments]
    # Other variables change how bash works: with TMOUT, the guard would stop waiting and end the program.
    # The guard may need this variable to start Python.
    variables = {key: value for key, value in os.environ.items() if key == "LD_LIBRARY_PATH"}
    return AWAITED.start(command, executable=_SHELL, env=variables, bufsize=0, **(streams | options))
