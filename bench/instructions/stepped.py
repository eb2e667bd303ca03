"""The process that is counted: ``python -m bench.instructions.stepped SETUP EPOLL``.

``SETUP`` is a :class:`Setup` as JSON. ``EPOLL`` is the descriptor of an inherited epoll instance, which is readable
while the member has input.

The process writes a line when it is first idle. Then it reads one command from each line of its standard input, and
answers each with a line. Until the member serves clients, each line is ``starting``, and the only command is ``step``.

- ``step SECONDS`` advances all clocks, and runs the member until it has nothing left to do.
- ``mark`` writes what was counted so far to a file, and answers with the file's name.
"""

import json
import operator
import os
import select
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

MARK_PREFIX = "mark."  # The name of each file is this prefix and a number.
STARTING = "starting"
_DAY_S = 24 * 3600


@dataclass(frozen=True, slots=True)
class Setup:
    """How the member differs from one with the default options, and what is counted."""

    options: dict[str, str] = field(default_factory=dict)
    doubles_checksums: bool = False
    counts_bytecodes: bool = False  # otherwise valgrind counts instructions


class StoppedClock:
    """Replaces the clocks of the module ``time``. Create it before any module imports them by name."""

    def __init__(self) -> None:
        # Yesterday, so that OpenSSL accepts the new certificates, and between the hours at which backups are due.
        start_s = (time.time() // _DAY_S - 1) * _DAY_S + 600  # noqa: TID251
        self._now_s = {"monotonic": 1000.0, "perf_counter": 1000.0, "thread_time": 0.0, "time": start_s}
        for name in self._now_s:
            setattr(time, name, partial(operator.getitem, self._now_s, name))  # nearly as cheap as the real one

    def advance(self, seconds: float) -> None:
        """Let time pass."""
        for name in self._now_s:
            self._now_s[name] += seconds


def mark_instructions() -> str:
    """Make valgrind write its counters. It does so when a process ends, and a child inherits them."""
    child = os.fork()
    if not child:
        os._exit(0)
    os.waitpid(child, 0)
    return f"{MARK_PREFIX}{child}"


class Bytecodes:
    """Counts the bytecodes that each Python function executes, from the first mark on."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._marks = 0

    def mark(self) -> str:
        """Write the counters in cachegrind's format."""
        sys.settrace(None)
        self._marks += 1
        name = f"{MARK_PREFIX}{self._marks}"
        Path(name).write_text("".join(f"fn={function}\n0 {count}\n" for function, count in self._counts.items()))
        sys.settrace(self._on_call)
        return name

    def _on_call(self, frame: FrameType, _: str, __: object) -> Callable[..., Any]:
        module = frame.f_globals.get("__name__")
        function = f"{module}: {frame.f_code.co_qualname}"
        counts = self._counts

        def on_event(_: FrameType, event: str, __: object) -> None:  # stays in use without returning itself
            if event == "opcode":
                counts[function] += 1

        frame.f_trace_lines = False
        frame.f_trace_opcodes = True
        return on_event


def main() -> None:
    """Start the member, and obey the commands until the input ends."""
    setup = Setup(**json.loads(sys.argv[1]))
    clock = StoppedClock()
    from bench.instructions.member import SteppedMember  # only now, so that it gets the stopped clocks

    member = SteppedMember(setup.options, setup.doubles_checksums)
    inputs = select.epoll.fromfd(int(sys.argv[2]))
    inputs.register(member, select.EPOLLIN)

    def wait_for_step() -> None:
        print(STARTING, flush=True)
        clock.advance(float(input().removeprefix("step ")))

    member.start(wait_for_step)
    mark = Bytecodes().mark if setup.counts_bytecodes else mark_instructions
    print("ready", flush=True)
    for line in sys.stdin:
        match line.split():
            case ["step", seconds]:
                clock.advance(float(seconds))
                member.run_until_idle()
                print("idle", flush=True)
            case ["mark"]:
                member.collect_garbage()
                print(mark(), flush=True)
    os._exit(0)  # the data is not needed again


if __name__ == "__main__":
    main()
