"""Programs for the tests of supervision, and a way to talk to the processes that run them."""

import contextlib
import os
import re
import select
import signal
import sys
import time
from pathlib import Path

from tests.support.servers.launchers.processes import HANG_S
from twistedkv.agent.supervisor.processtree import running_processes

# Prints its ID, each signal that an argument names, and each line of the FIFO "orders". A number is its exit status.
_SERVER = """
import os, select, signal, sys
signals, wakeup = os.pipe()
os.set_blocking(wakeup, False)
signal.set_wakeup_fd(wakeup)
for name in sys.argv[1:]:
    signal.signal(signal.Signals["SIG" + name], lambda *_: None)
orders = os.open("orders", os.O_RDWR)
os.write(1, b"server %d.\\n" % os.getpid())
while True:
    if signals in select.select([signals, orders], [], [])[0]:
        os.write(1, f"got {signal.Signals(os.read(signals, 1)[0]).name}.\\n".encode())
        continue
    order = os.read(orders, 100).strip()
    if order.isdigit():
        sys.exit(int(order))
    os.write(1, order + b".\\n")
"""
# What ``tkv run`` does after it has read the keys. The first argument is the time limit of a stop.
_SUPERVISOR = """
import sys
from twistedkv.agent import supervisor
from twistedkv.cli import main, session
supervisor.program.KILL_AFTER_S = 0
reactor = session.process_reactor()
work = lambda: supervisor.run_program(reactor, sys.argv[2:], {}, float(sys.argv[1]))
main._invoke = lambda *_: session.run_reactor(work, reactor)
main.run()
"""


def install_programs(directory: Path) -> None:
    """Create the programs ``server`` and ``supervise``, and the FIFO ``orders``."""
    for name, options, code in (("server", " -S", _SERVER), ("supervise", "", _SUPERVISOR)):
        (directory / f"{name}.py").write_text(code)
        (directory / name).write_text(f'#!/bin/sh\nexec "{sys.executable}"{options} {name}.py "$@"\n')
        (directory / name).chmod(0o755)
    os.mkfifo(directory / "orders")


def is_running(pid: int) -> bool:
    """Whether a process exists and is not a zombie."""
    return any(each.pid == pid for each in running_processes())


def kill_all_in(directory: Path) -> None:
    """Kill the processes that a test has started in a directory of its own, whichever group they are in."""
    for process in running_processes():
        with contextlib.suppress(OSError):
            if process.pid != os.getpid() and Path(f"/proc/{process.pid}/cwd").samefile(directory):
                process.send(signal.SIGKILL)


class Output:
    """The output of a pipe or a terminal.

    Attributes:
        text: all that has been read.
    """

    def __init__(self, descriptor: int) -> None:
        self.text = ""
        self._descriptor = descriptor
        self._position = 0

    def expect(self, pattern: str) -> re.Match[str]:
        """Read until the pattern appears after the previous match."""
        end_s = time.monotonic() + HANG_S
        while True:
            found = re.compile(pattern).search(self.text, self._position)
            if found:
                self._position = found.end()
                return found
            if not self._read(end_s):
                raise AssertionError(f"no {pattern!r} in {self.text!r}")

    def until_closed(self) -> str:
        """Read until all writers have ended, and return what came after the previous match."""
        end_s = time.monotonic() + HANG_S
        while self._read(end_s):
            pass
        return self.text[self._position :]

    def _read(self, end_s: float) -> bool:
        readable = select.poll()
        readable.register(self._descriptor, select.POLLIN)
        if not readable.poll(max(0, end_s - time.monotonic()) * 1000):
            raise AssertionError(f"nothing more after {self.text!r}")
        data = os.read(self._descriptor, 4096)
        self.text += data.decode(errors="replace")
        return bool(data)
