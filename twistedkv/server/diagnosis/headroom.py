"""How much memory is left before the kernel kills a process of this machine or container."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple


class _Controller(NamedTuple):
    """The files of the memory controller in one version of cgroups."""

    name: str  # The controller's name in /proc/self/cgroup.
    mount: str
    limit: str
    used: tuple[str, ...]  # The lines of memory.stat that count memory which the kernel cannot reclaim.


_CONTROLLERS: Final = (
    _Controller("", "sys/fs/cgroup", "memory.max", ("anon", "shmem")),
    _Controller("memory", "sys/fs/cgroup/memory", "memory.limit_in_bytes", ("total_rss", "total_shmem")),
)


def free_memory_bytes(root: Path = Path("/")) -> int | None:
    """The free memory of the machine or of a cgroup of this process, whichever is least; None if it is unknown."""
    found: list[int | None] = []
    with suppress(OSError, ValueError, KeyError):
        found.append(_numbers_in(root / "proc/meminfo")["MemAvailable:"] * 1024)
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, name, path = line.split(":", 2)
            own = Path(path.lstrip("/"))
            for controller in _CONTROLLERS:
                if controller.name in name.split(","):
                    found += [_left_in(root / controller.mount / group, controller) for group in (own, *own.parents)]
    return min((left for left in found if left is not None), default=None)


def _left_in(cgroup: Path, controller: _Controller) -> int | None:
    """The bytes left in a cgroup; None if it has no limit, or is not visible from this container."""
    try:
        limit_bytes = int((cgroup / controller.limit).read_text())  # Without a limit, the file contains "max".
        used = _numbers_in(cgroup / "memory.stat")
    except (OSError, ValueError):
        return None
    return limit_bytes - sum(used.get(name, 0) for name in controller.used)


def _numbers_in(path: Path) -> dict[str, int]:
    """The numbers in a file whose lines begin with a name and a number."""
    return {name: int(number) for name, number, *_ in map(str.split, path.read_text().splitlines())}
