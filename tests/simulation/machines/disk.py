"""The disk of the log: real files, with simulated syncs.

Its writes can be torn at any sector, fail because the disk is full, or be lost by a failing sync.
"""

import errno
import os
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from twisted.python.monkey import MonkeyPatcher

from tests.simulation.machines.clock import PowerCut, ProcessTime
from tests.simulation.machines.condition import Device
from twistedkv.storage.wal import files as wal
from twistedkv.storage.wal.disk import Disk

SECTOR_BYTES = 512
SEGMENT_BYTES = 16 * 1024  # The log's segments are small, so that they are often created and deleted.
NOTICEABLE_S = 0.01  # Syncs on the reactor's thread that take at least this long pause the process.


def without_free_space() -> MonkeyPatcher:
    """A context in which the log's errors leave out the real disk's free space, which differs from run to run."""
    return MonkeyPatcher((wal, "space_text", lambda _, needed_bytes: f"{needed_bytes} bytes are needed"))


class SimulatedDisk(Disk):
    """The disk of one process's log.

    Args:
        random: decides which sectors are written.
        cut: called when the power fails during a write.
        time: the reactor of the process, which waits for a sync on its own thread.
        device: returns the current condition of the disk.
    """

    def __init__(
        self, random: Random, cut: Callable[[], None], time: ProcessTime, device: Callable[[], Device]
    ) -> None:
        self.broken = False  # syncs fail, and an unknown part of the data is written
        self.cut_in: int | None = None  # number of writes and syncs until the power fails
        self.gone = False  # the process has ended
        self._random = random
        self._cut = cut
        self._time = time
        self._device = device

    @property
    def full(self) -> bool:
        """Whether there is no space left."""
        return self._device().refuses_writes

    @property
    def sync_s(self) -> float:
        """How long a sync takes."""
        return self._device().delay_s

    def write(self, fd: int, parts: Sequence[Any], offset: int) -> int:  # type: ignore[override]
        """Write, or fail or write only a part, depending on the disk's condition."""
        if self.gone:
            raise PowerCut
        if not (self.full or self.broken or self.cut_in):
            return os.pwritev(fd, parts, offset)
        data = b"".join(parts)
        if self.full and any(data):  # zeros only overwrite space that is already allocated
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if self._is_cut():
            self._write_some(fd, data, offset)
            self._end()
        if self.broken:
            self._write_some(fd, data, offset)
            return len(data)
        return os.pwrite(fd, data, offset)

    def sync_data(self, fd: int) -> None:  # type: ignore[override]
        """Sync, and pause the process if that is slow."""
        self.sync(fd)
        if self._time.is_on_worker:
            return
        if self._device().hangs:
            self._time.pause_while(lambda: self._device().hangs)
        elif self.sync_s >= NOTICEABLE_S:
            self._time.pause_for(self.sync_s)

    def sync(self, fd: int) -> None:  # type: ignore[override]
        """Like :meth:`sync_data`, but without a delay, because it is rarely used."""
        if self.gone:
            raise PowerCut
        if self._is_cut():
            self._end()
        if self.broken:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def allocate(self, fd: int, size: int) -> None:
        """Allocate space for a segment."""
        if self.gone:
            raise PowerCut
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if self._is_cut():
            self._end()
        os.ftruncate(fd, SEGMENT_BYTES if size == wal.SEGMENT_BYTES else size)  # a new log asks for the real size

    def _is_cut(self) -> bool:
        if self.cut_in is None:
            return False
        self.cut_in -= 1
        return self.cut_in <= 0

    def _end(self) -> None:
        self.gone = True
        self._cut()
        raise PowerCut

    def _write_some(self, fd: int, data: bytes, offset: int) -> None:
        """Write a random selection of the sectors of ``data``, usually the first ones."""
        random = self._random
        kept = random.choice([0.0, 0.3, 0.9, 1.0])
        position = 0
        while position < len(data):
            end = position + SECTOR_BYTES - (offset + position) % SECTOR_BYTES
            if random.random() >= kept:
                if random.random() < 0.8:
                    return
            else:
                os.pwrite(fd, data[position:end], offset + position)
            position = end
