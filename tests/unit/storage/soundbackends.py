"""Variants of the memory backend: one that keeps its data, and some that lack optional methods."""

from typing import Any

from twistedkv.storage.backend import BackendError
from twistedkv.storage.memory import MemoryBackend


class LastingBackend(MemoryBackend):
    """Leaves its data in ``disk`` when it is closed, and refuses a second owner, so no test of the contract skips."""

    def __init__(self, disk: dict[str, Any]) -> None:
        super().__init__()
        self.disk = disk

    def open(self) -> None:
        if self.disk.setdefault("owner", self) is not self:
            raise BackendError("memory: another backend has this data")
        vars(self).update(self.disk.get("data", {}))

    def close(self) -> None:
        if self.disk.get("owner") is self:
            self.disk["data"] = vars(self.disk.pop("owner"))


class UntimedBackend(MemoryBackend):
    """Does not store times, like the backends that were written before there were any."""

    last_time = times = first_after = scan_times = None  # type: ignore[assignment]


class BasicBackend(UntimedBackend):
    """Has no optional methods, like the backends that were written for the first release."""

    keys_at = count_at = None  # type: ignore[assignment]
