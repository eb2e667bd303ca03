"""Reads the CPU time and the memory of other processes."""

import os
import time
from contextlib import suppress
from pathlib import Path

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


def cpu_s(pid: int) -> float:
    """The CPU time of all threads of a process. For a running thread, it is up to one tick of the kernel behind."""
    return time.clock_gettime(~pid << 3 | 2)  # the result of clock_getcpuclockid(3), which Python does not have


def family_cpu_s(pid: int) -> float:
    """The CPU time of a process and its children, including those that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    total_s = cpu_s(pid) + (int(fields[13]) + int(fields[14])) / _CLOCK_TICKS
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(OSError):  # it has just ended
            total_s += cpu_s(int(child))
    return total_s


def memory_bytes(pid: int) -> int:
    """Resident memory without mapped files. etcd maps its database, which for twistedkv is in the kernel's cache."""
    _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
    return (int(resident) - int(shared)) * _PAGE_BYTES
