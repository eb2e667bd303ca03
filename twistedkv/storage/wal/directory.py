"""A directory as the location of a member's WAL."""

import shutil
from pathlib import Path
from typing import Final

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.files.private import sync_directory
from twistedkv.raft.messages import HardState
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import SEGMENT_BYTES, WAL, RecoveredLog

_UNFINISHED: Final = ".new"


class WALDirectory(WALLocation):
    """A WAL on the local disk. For ``skip_corrupt_end``, see :meth:`WAL.open`."""

    def __init__(
        self,
        path: Path,
        disk: Disk,
        keyring: Keyring | None,
        *,
        skip_corrupt_end: bool = False,
        memory: MemoryLimit = UNLIMITED,
    ) -> None:
        self.keyring = keyring
        self.path = path
        self._disk = disk
        self._skip_corrupt_end = skip_corrupt_end
        self._memory = memory
        self._segment_bytes = memory.scaled(SEGMENT_BYTES)  # A start reads a whole segment at a time.

    def __str__(self) -> str:
        return str(self.path)

    def with_keyring(self, keyring: Keyring | None) -> WALDirectory:
        return WALDirectory(
            self.path, self._disk, keyring, skip_corrupt_end=self._skip_corrupt_end, memory=self._memory
        )

    def exists(self) -> bool:
        return WAL.exists(self.path)

    def create(self, contents: RecoveredLog) -> None:
        if self.exists():
            raise FileExistsError(f"{self.path} already contains a write-ahead log")
        unfinished = self.path.with_name(self.path.name + _UNFINISHED)
        if unfinished.exists():  # A crash has left this directory, and it was never used.
            shutil.rmtree(unfinished)
        try:
            wal = WAL.create(
                unfinished, contents.metadata, segment_bytes=self._segment_bytes, disk=self._disk, keyring=self.keyring
            )
            try:
                if contents.snapshot.index:
                    wal.save_snapshot(contents.snapshot)
                if contents.hard_state != HardState():
                    wal.append(contents.hard_state, contents.entries)
            finally:
                wal.close()
        except BaseException:
            shutil.rmtree(unfinished, ignore_errors=True)
            raise
        unfinished.rename(self.path)  # This replaces an empty directory.
        sync_directory(self.path.parent, self._disk.sync)

    def open(self) -> tuple[WAL, RecoveredLog]:
        return self.open_after(0)

    def exceeds_memory(self) -> bool:
        """Whether the entries may be too large for the memory limit, because they were written under a higher one."""
        # The first and the last segment are partly unused, and another may fill while the WAL is being truncated.
        usual_bytes = self._memory.max_log_bytes + 3 * self._segment_bytes
        return sum(path.stat().st_size for path in self.path.glob("*.wal")) > usual_bytes

    def open_after(self, index: int) -> tuple[WAL, RecoveredLog]:
        """Like :meth:`open`, but normal entries up to ``index`` get empty data. They must not be applied or sent."""
        return WAL.open(
            self.path,
            segment_bytes=self._segment_bytes,
            data_after=index,
            disk=self._disk,
            skip_corrupt_end=self._skip_corrupt_end,
            keyring=self.keyring,
        )

    def delete(self) -> None:
        """Delete the WAL. After a crash it is either complete or no longer there."""
        path = self.path.resolve()  # The command `snapshot restore --wal-dir` may have created a link to it.
        unfinished = path.with_name(path.name + _UNFINISHED)
        if self.exists():
            path.rename(unfinished)
            sync_directory(path.parent, self._disk.sync)
        shutil.rmtree(unfinished, ignore_errors=True)
