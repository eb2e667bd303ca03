"""A location in memory, and the backup tasks of a member in memory."""

from collections.abc import Iterable, Iterator

from tests.support.members.station import HeldWorker, Station
from twistedkv.server.backup.archive import open_store
from twistedkv.server.backup.store import BackupStore, DamagedBackupError, StoreAccessError
from twistedkv.server.tasks.background import DataTasks, data_tasks


class MemoryBackupStore:
    """A :class:`BackupStore` that fails while ``is_down`` is true."""

    def __init__(self, wants_compression: bool = True) -> None:
        self.wants_compression = wants_compression
        self.objects: dict[str, bytes] = {}
        self.is_down = False

    def __str__(self) -> str:
        return "memory"

    def names(self, folder: str = "", after: str = "") -> list[str]:
        below = [name.removeprefix(folder) for name in self._reach() if name.startswith(folder)]
        return sorted(name for name in below if "/" not in name and name > after)

    def size(self, name: str) -> int | None:
        return len(self.objects[name]) if name in self._reach() else None

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        self._reach()[name] = b"".join(parts)

    def read(self, name: str) -> Iterator[bytes]:
        if name not in self._reach():
            raise DamagedBackupError(f"{self}/{name} does not exist")
        yield self.objects[name]

    def delete(self, name: str) -> None:
        self._reach().pop(name, None)

    def _reach(self) -> dict[str, bytes]:
        if self.is_down:
            raise StoreAccessError(f"{self} is down")
        return self.objects


def tasks_of(station: Station, store: BackupStore | None = None) -> DataTasks:
    """The unstarted tasks of a running member, each with a HeldWorker. The default location is ``--backup-dir``."""
    return data_tasks(
        station.member,
        new_worker=lambda _: HeldWorker(),
        new_store=lambda config: store or open_store(config.backup_dir),
    )
