"""Finds and signals the processes that belong to a program.

After tkv was killed, the guard in ``sentinels.py`` runs this file as a script. So it imports only the standard
library.

On macOS, a process that has lost its parent before the stop is found only if it is in the program's process group.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

# The name does not contain "tkv", so that `pkill -f tkv` does not signal the witness.
WITNESS_NAME: Final = "signal-witness"

_POLL_S: Final = 0.05
# The positions in /proc/PID/stat after the command's name. Source: proc_pid_stat(5).
_STATE, _PARENT, _GROUP, _THREADS, _STARTED, _IGNORED = 0, 1, 2, 17, 19, 30


@dataclass(frozen=True, slots=True)
class Process:
    """A running process. Its start time, which is 0 without /proc, tells it from a later one with the same ID."""

    pid: int
    started_ticks: int = 0
    parent: int = field(default=0, compare=False)
    group: int = field(default=0, compare=False)
    ignored_mask: int = field(default=0, compare=False)

    def ignores(self, number: int) -> bool:
        """Whether the process is known to ignore a signal, as a script's background commands ignore SIGINT."""
        return bool(self.ignored_mask >> (number - 1) & 1)

    def is_daemon(self) -> bool:
        """Whether the process has left our session."""
        with suppress(OSError):
            return os.getsid(self.pid) != os.getsid(0)
        return False

    def send(self, number: int) -> None:
        """Send a signal, unless the process has ended or is another user's."""
        with suppress(ProcessLookupError, PermissionError):
            os.kill(self.pid, number)


class ProcessTree:
    """A program, its process group, its descendants, and the orphans that we have adopted since its start.

    Args:
        has_group: whether the program leads a process group. Otherwise it is in ours.
        is_awaited: whether this process has started a child itself, so that the child is not an orphan.

    Attributes:
        members: the processes that were running at the last :meth:`refresh`.
    """

    def __init__(self, main: Process, has_group: bool, is_awaited: Callable[[int], bool]) -> None:
        self.main = main
        self.members = {main}
        self._has_group = has_group
        self._is_awaited = is_awaited

    def refresh(self) -> None:
        """Find out which processes of the tree are running."""
        # A single scan can miss the child of a process that forks and ends.
        self.members = self._find() or self._find()

    def roots(self) -> set[Process]:
        """The processes of the tree whose parent is not in it."""
        pids = {member.pid for member in self.members}
        return {member for member in self.members if member.parent not in pids}

    def group_of(self, root: Process) -> set[Process]:
        """A process and its descendants in the same process group, except those that another tkv supervises.

        Under a terminal, an inner tkv shares its group with its program, and has to drain before that is stopped.
        """
        found, parents = set(), [root]
        while parents:
            parent = parents.pop()
            found.add(parent)
            children = [member for member in self.members if member.parent == parent.pid and member.group == root.group]
            if not any(_is_witness(child.pid) for child in children):
                parents += children
        return found

    def signal_group(self, number: int) -> set[Process]:
        """Send a signal to the program's process group, or to its part of ours. Returns the receivers."""
        self.refresh()
        if not self._has_group:
            roots = [root for root in self.roots() if root == self.main or root.group == os.getpgrp()]
            return send({member for root in roots for member in self.group_of(root)}, number)
        if self.in_group(self.main.pid):  # The number of an empty group can be reused.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.main.pid, number)
        self.refresh()  # Refresh again, because a process that was forked meanwhile has received the signal too.
        return self.in_group(self.main.pid)

    def in_group(self, group: int) -> set[Process]:
        """The processes of the tree that are in a process group."""
        return {member for member in self.members if member.group == group}

    def _find(self) -> set[Process]:
        running = running_processes()
        if not running:
            return self._guess()
        found = {process for process in running if self._belongs(process)}
        newest = found
        while newest:
            parents = {process.pid for process in newest}
            newest = {process for process in running if process.parent in parents} - found
            found = found | newest
        return found

    def _belongs(self, process: Process) -> bool:
        if process in self.members or (self._has_group and process.group == self.main.pid):
            return True
        is_younger = process.started_ticks >= self.main.started_ticks > 0
        return is_younger and process.parent == os.getpid() and not self._is_awaited(process.pid)

    def _guess(self) -> set[Process]:
        """Probe for the program if the system does not list its processes.

        One member then stands for the whole group, with the negative ID that kill(2) takes for a group.
        """
        pid = -self.main.pid if self._has_group else self.main.pid
        try:
            os.kill(pid, 0)
        except ProcessLookupError, PermissionError:
            return set()
        return {Process(pid, group=self.main.pid)}


def send(processes: Collection[Process], number: int) -> set[Process]:
    """Send a signal to processes, and return them. Parents are first, so that a script starts no further command."""
    for process in sorted(processes, key=lambda process: (process.started_ticks, process.pid)):
        process.send(number)
    return set(processes)


def child_process(pid: int) -> Process:
    """Describe a child that has not been waited for yet."""
    with suppress(OSError):
        if _has_proc():
            return Process(pid, int(_stat(pid)[_STARTED]))
    return Process(pid)


def running_processes() -> list[Process]:
    """All processes but zombies. The list is empty if the system does not show them."""
    if sys.platform != "linux":
        return list(listed_by_ps())
    return list(_listed_in_proc()) if _has_proc() else []


def listed_by_ps() -> Iterable[Process]:
    """The running processes, for systems without /proc."""
    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    for line in _output_of(command).splitlines():
        pid, parent, group, state = line.split()
        if not state.startswith(b"Z"):
            yield Process(int(pid), parent=int(parent), group=int(group))


def _listed_in_proc() -> Iterable[Process]:
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError, IndexError):  # The process has just ended.
            stat = _stat(pid)
            # A zombie with threads is still running, because the first thread can end before the others.
            if stat[_STATE] != b"Z" or int(stat[_THREADS]) > 1:
                yield Process(pid, int(stat[_STARTED]), int(stat[_PARENT]), int(stat[_GROUP]), int(stat[_IGNORED]))


def _has_proc() -> bool:
    """Whether /proc is mounted for our PID namespace. The IDs of another namespace mean other processes here."""
    with suppress(OSError):
        return os.readlink("/proc/self") == str(os.getpid())
    return False


def _stat(pid: int) -> list[bytes]:
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def _is_witness(pid: int) -> bool:
    return command_line(pid).startswith(f"sh -c : {WITNESS_NAME}".encode())


def command_line(pid: int) -> bytes:
    """The arguments of a process, separated by spaces; empty if there is no such process."""
    if sys.platform != "linux":
        return _output_of(["/bin/ps", "-ww", "-o", "command=", "-p", str(pid)])
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ")
    return b""


def _output_of(command: list[str]) -> bytes:
    with suppress(OSError):
        return subprocess.run(command, capture_output=True, check=False, start_new_session=True).stdout
    return b""


def _stop_abandoned(tree: ProcessTree, timeout_s: float) -> None:
    """Send SIGTERM to all members, and SIGKILL after ``timeout_s``."""
    kill_s = time.monotonic() + timeout_s
    tree.refresh()
    if timeout_s:
        send(tree.members, signal.SIGTERM)
        send(tree.members, signal.SIGCONT)
    while tree.members and time.monotonic() < kill_s:
        time.sleep(_POLL_S)  # noqa: TID251 - this script has no reactor
        tree.refresh()
    send(tree.members, signal.SIGKILL)
    tree.signal_group(signal.SIGKILL)  # This reaches the processes that were forked meanwhile.


if __name__ == "__main__":
    _timeout_s, _pid, _started_ticks, _has_group = sys.argv[1:]
    _main = Process(int(_pid), int(_started_ticks))
    _stop_abandoned(ProcessTree(_main, _has_group == "True", lambda _: True), float(_timeout_s))
