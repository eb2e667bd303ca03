"""Refuses a database that also stores the WAL and has lost writes, through a restore or a failover.

The database itself cannot show that, so each process records the highest applied index that it has seen in its data
directory. The record has the WAL's ID, ``history``, because a restored backup or a replaced member has a new WAL.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twistedkv.app.data.checks import MismatchError
from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.files.private import replace_file
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.server.builder import MemberStorage
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import Applier

INTERVAL_S: Final = 1.0
# The timeout of the last write. If that write fails, the file has the index of up to one interval ago.
STOP_S: Final = 2.0
_NAME: Final = f"{DATABASE_NAME}.index"


def save_index(data_dir: Path, history: bytes, index: int) -> None:
    """Record the index if it is higher. Blocks. Errors are ignored, because the next call tries again."""
    if index > _recorded(data_dir, history):
        with suppress(OSError):
            replace_file(data_dir / _NAME, f"{history.hex()} {index}\n".encode())


def check_index(data_dir: Path, history: bytes, last_index: int, *, is_forced: bool) -> None:
    """Raise :class:`MismatchError` if the WAL ends before the recorded index, unless the start is forced."""
    if is_forced:
        (data_dir / _NAME).unlink(missing_ok=True)
    if last_index < (before := _recorded(data_dir, history)):
        raise MismatchError(
            f"the database has lost writes: its log ends at index {last_index}, and this member had reached {before}. "
            "If --storage leads to an outdated server, correct that. In a cluster, run `tkv member replace`. To accept "
            f"the loss on a single member, delete {data_dir / _NAME}, also on its standby"
        )


def _recorded(data_dir: Path, history: bytes) -> int:
    try:
        recorded, index = (data_dir / _NAME).read_text().split(" ")
        return int(index) if recorded == history.hex() else 0
    except OSError, ValueError:  # There is no record, or one of 1.5.0, which does not name its WAL.
        return 0


class LastIndex(PeriodicCall):
    """Keeps the applied index of the running member in the record."""

    def __init__(
        self, data_dir: Path, storage: MemberStorage, applier: Applier, worker: StorageWorker, clock: IReactorTime
    ) -> None:
        def save() -> Deferred[None]:  # Other members may have committed entries that this one has not written yet.
            return worker.run(save_index, data_dir, storage.history, min(applier.applied_index, storage.wal.last_index))

        super().__init__(clock, INTERVAL_S, save)

    def stopService(self) -> Deferred[None]:
        """Stop, and save the index a last time, unless the thread hangs."""
        return self.stop_with_last_check(STOP_S)
