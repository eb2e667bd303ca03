"""The place of the backups, which all members share."""

from collections.abc import Callable, Iterable, Iterator
from random import Random

from tests.simulation.machines.condition import Device
from twistedkv.server.backup.store import DamagedBackupError, StoreAccessError


class SimulatedBucket:
    """A :class:`~twistedkv.server.backup.store.BackupStore` in memory, as one machine sees it.

    Args:
        objects: by name; the same dictionary for all machines.
        device: returns the current condition of the way to the bucket.
    """

    wants_compression = True

    def __init__(self, objects: dict[str, bytes], random: Random, device: Callable[[], Device] = Device) -> None:
        self._objects = objects
        self._random = random
        self._device = device

    def __str__(self) -> str:
        return "the bucket"

    def names(self, folder: str = "", after: str = "") -> list[str]:
        self._check(self._device().fails_reads)
        inside = (name.removeprefix(folder) for name in self._objects if name.startswith(folder))
        return sorted({name.partition("/")[0] for name in inside if name.partition("/")[0] > after})

    def size(self, name: str) -> int | None:
        self._check(self._device().fails_reads)
        return len(self._objects[name]) if name in self._objects else None

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        fails = self._device().refuses_writes
        if not fails or self._random.random() < 0.3:  # sometimes only the answer is lost
            self._objects[name] = b"".join(parts)
        self._check(fails)

    def read(self, name: str) -> Iterator[bytes]:
        self._check(self._device().fails_reads)
        if name not in self._objects:
            raise DamagedBackupError("simulated: the bucket lacks the object")
        yield self._objects[name]

    def delete(self, name: str) -> None:
        self._check(self._device().refuses_writes)
        self._objects.pop(name, None)

    def _check(self, fails: bool) -> None:
        if fails:
            raise StoreAccessError("simulated: the bucket answers with an error")
