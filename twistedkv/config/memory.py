"""The memory limit of this process, the sizes that follow from it, and how much memory is left.

Under a limit of 256 MiB, the buffers that docs/limits.md does not list have these sizes in MiB. They grow in proportion
up to a limit of 2 GiB.

- 8 each: entries that are not applied, appends in flight to two followers, changes that watches lack, and batches that
  a database's standby may lack.
- 16: small reads. 32 each: large reads other than the largest, and views of streamed ranges.
- 64 each: unread events, and the entries for a member that gets a snapshot.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

BASE_BYTES: Final = 128 << 20  # The memory of a member without keys: code, SQLite's pages, and recent Raft entries.
REQUEST_BYTES: Final = 64 << 20  # The value cache leaves at least this much to requests.
RESERVE_BYTES: Final = 32 << 20  # Keys and large requests leave this much of a cgroup to the kernel and a health check.
FULL_BUFFERS_BYTES: Final = 2 << 30  # Under a lower limit, buffers shrink in proportion.

_MIN_CACHE_BYTES: Final = 1 << 20
_NO_LIMIT: Final = 1 << 62  # Without a limit, cgroup v1 and macOS report a number near 2**63.
_STATUS_LINES: Final = {"ulimit -v": b"VmSize:", "ulimit -d": b"VmData:"}  # What each limits, in /proc/self/status.


class _Controller(NamedTuple):
    """The files of the memory controller in one version of cgroups."""

    name: str  # The controller's name in /proc/self/cgroup.
    mount: str
    limit: str
    used: tuple[str, ...]  # The lines of memory.stat that count memory which the kernel cannot reclaim.


class _Cgroup(NamedTuple):
    path: Path
    controller: _Controller
    limit_bytes: int

    def used_bytes(self) -> int:
        used = _numbers_in(self.path / "memory.stat")
        return sum(used.get(name, 0) for name in self.controller.used)


_CONTROLLERS: Final = (
    _Controller("", "sys/fs/cgroup", "memory.max", ("anon", "shmem", "sock")),
    _Controller("memory", "sys/fs/cgroup/memory", "memory.limit_in_bytes", ("total_rss", "total_shmem")),
)


@dataclass(frozen=True, slots=True)
class MemoryLimit:
    """The most memory that this process may use, and how a member divides it. It is false if there is no limit.

    The shares assume that all buffers are full, so a request beyond its share may still fit; see :meth:`has_room`.

    A *soft* limit only sizes the value cache. Whatever can refuse a request follows :attr:`hard`.
    """

    size_bytes: int = _NO_LIMIT
    source: str = ""  # What sets the limit.
    cgroup: _Cgroup | None = field(default=None, compare=False)
    above: MemoryLimit | None = None  # Only a soft limit has this: the hard limit, which may be UNLIMITED.

    def __bool__(self) -> bool:
        return self.is_limited

    def __str__(self) -> str:
        text = f"memory limit of {mib_text(self.size_bytes)} ({self.source})"
        if self.above is None:
            return f"the {text}"
        return f"{self.above} and the soft {text}" if self.above.is_limited else f"the soft {text}"

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit, soft or hard."""
        return self.size_bytes < _NO_LIMIT

    @property
    def hard(self) -> MemoryLimit:
        """The lowest limit that is not soft."""
        return self if self.above is None else self.above

    @property
    def room_bytes(self) -> int:
        """The memory for all that clients can make grow; see :mod:`twistedkv.config.memoryaccount`."""
        reserve_bytes = 0 if self.hard.cgroup is None else RESERVE_BYTES
        return max(self.hard.size_bytes - BASE_BYTES - reserve_bytes, self.hard.size_bytes // 4)

    @property
    def max_log_bytes(self) -> int:
        """The memory for Raft entries at the start, or while another member gets a snapshot."""
        return self.hard.size_bytes // 4

    @property
    def max_write_bytes(self) -> int:
        """The size of the pending writes that are always admitted. Each of them is in memory two to four times."""
        return self.hard.size_bytes // 16

    @property
    def max_read_bytes(self) -> int:
        """The memory for one read: its response, and the keys and cached values of its range."""
        return max((self.hard.size_bytes - BASE_BYTES) * 3 // 4, self.hard.size_bytes // 8)

    @property
    def margin_bytes(self) -> int:
        """The memory that a large read must leave free. A read up to this size is never refused."""
        return self.hard.size_bytes // 16

    def reserve_bytes(self, read_bytes: int) -> int:
        """The memory that a read must leave free. One whose estimate is within its share may use nearly all."""
        return self.margin_bytes if read_bytes > self.max_read_bytes else self.margin_bytes // 4

    def free_bytes(self) -> int:
        """Measure how much of the hard limit is unused now. Where that is impossible, only the member's base counts."""
        if self.above is not None:
            return self.above.free_bytes()
        used_bytes = BASE_BYTES
        with suppress(OSError, ValueError, KeyError):
            if self.cgroup is not None:
                used_bytes = self.cgroup.used_bytes()
            else:
                words = Path("/proc/self/status").read_bytes().split()
                used_bytes = int(words[words.index(_STATUS_LINES[self.source]) + 1]) << 10
        return max(self.size_bytes - used_bytes, 0)

    def has_room(self, size_bytes: int) -> bool:
        """Whether this much can be allocated now. A quarter of the limit, or half of what is free, stays for writes."""
        free_bytes = self.free_bytes()
        return size_bytes <= free_bytes - min(self.hard.size_bytes // 4, free_bytes // 2)

    def cache_bytes(self, used_bytes: int) -> int:
        """The room for cached values while keys, watches and everything else take ``used_bytes``.

        It is only a quarter of the free memory, because a small value takes twice its size, and a member has two
        caches while it installs a snapshot.
        """
        return max((self.size_bytes - BASE_BYTES - REQUEST_BYTES - used_bytes) // 4, _MIN_CACHE_BYTES)

    def scaled(self, buffer_bytes: int) -> int:
        """The size of a buffer under this limit. All buffers shrink by one factor, so their ratios stay the same."""
        if self.size_bytes >= FULL_BUFFERS_BYTES:
            return buffer_bytes
        return buffer_bytes * min(max(self.hard.size_bytes, BASE_BYTES), FULL_BUFFERS_BYTES) // FULL_BUFFERS_BYTES


UNLIMITED: Final = MemoryLimit()


def read_memory_limit(root: Path = Path("/")) -> MemoryLimit:
    """The lowest limit of this process, its cgroup, and the parents of that cgroup."""
    import resource  # Windows lacks it, but must get as far as the message that a member cannot run there.

    limits = [UNLIMITED, *(MemoryLimit(cgroup.limit_bytes, "cgroup", cgroup) for cgroup in _limited_cgroups(root))]
    for kind, source in ((resource.RLIMIT_AS, "ulimit -v"), (resource.RLIMIT_DATA, "ulimit -d")):
        soft_bytes, _ = resource.getrlimit(kind)
        if soft_bytes > 0:  # On Linux, RLIM_INFINITY is -1.
            limits.append(MemoryLimit(soft_bytes, source))
    hard = min(limits, key=lambda limit: limit.size_bytes)
    for path, _ in _cgroup_paths(root):
        with suppress(OSError, ValueError):  # Beyond this limit, the kernel only slows the process down.
            limits.append(MemoryLimit(int((path / "memory.high").read_text()), "memory.high", above=hard))
        with suppress(OSError, ValueError, KeyError):  # Cgroup v1 shows a hidden parent's limit, but not its usage.
            parent_bytes = _numbers_in(path / "memory.stat")["hierarchical_memory_limit"]
            limits.append(MemoryLimit(parent_bytes, "parent cgroup", above=hard))
    return min(limits, key=lambda limit: limit.size_bytes)  # Of equal limits, the hard one comes first.


def free_memory_bytes(root: Path = Path("/")) -> int | None:
    """The free memory of the machine or of a cgroup of this process, whichever is least; None if it is unknown."""
    found = []
    with suppress(OSError, ValueError, KeyError):
        found.append(_numbers_in(root / "proc/meminfo")["MemAvailable:"] * 1024)
    for cgroup in _limited_cgroups(root):
        with suppress(OSError, ValueError):
            found.append(cgroup.limit_bytes - cgroup.used_bytes())
    return min(found, default=None)


def unused_heap_bytes() -> int:
    """The freed memory that glibc keeps for reuse; 0 with another C library."""
    with suppress(ImportError, OSError, AttributeError):
        return int(_mallinfo2()().fordblks)
    return 0


@cache  # ctypes never frees the types.
def _mallinfo2() -> Callable[[], Any]:
    import ctypes  # noqa: TID251 - a documented function of glibc without arguments

    class Statistics(ctypes.Structure):
        _fields_ = (("earlier", ctypes.c_size_t * 8), ("fordblks", ctypes.c_size_t), ("keepcost", ctypes.c_size_t))

    return ctypes.CFUNCTYPE(Statistics)(("mallinfo2", ctypes.CDLL(None)))


def mib_text(size_bytes: int) -> str:
    """A size in MiB, the unit in which memory limits are usually set."""
    return f"{round(size_bytes / (1 << 20), 1):g} MiB"


def _limited_cgroups(root: Path) -> list[_Cgroup]:
    """The cgroups of this process and their parents, if they have a limit and are visible from this container."""
    found = []
    for path, controller in _cgroup_paths(root):
        with suppress(OSError, ValueError):  # Without a limit, the file contains "max".
            found.append(_Cgroup(path, controller, int((path / controller.limit).read_text())))
    return found


def _cgroup_paths(root: Path) -> Iterator[tuple[Path, _Controller]]:
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, names, own_path = line.split(":", 2)
            own = Path(own_path.lstrip("/"))
            controllers = [controller for controller in _CONTROLLERS if controller.name in names.split(",")]
            for controller, group in product(controllers, (own, *own.parents)):
                yield root / controller.mount / group, controller


def _numbers_in(path: Path) -> dict[str, int]:
    """The numbers in a file whose lines begin with a name and a number."""
    return {name: int(number) for name, number, *_ in map(str.split, path.read_text().splitlines())}
