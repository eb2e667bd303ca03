"""The data that can replace a corrupt database, and how it is written. Everything here blocks.

Tables on a server are replaced in one transaction. Only if their corruption prevents that are they emptied or created
again first. A file is set aside under another name, and put back if the new one cannot be written or read. A crash in
between leaves an empty database and the file that was set aside; the next start checks both.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.raft.messages import Entry, Snapshot
from twistedkv.server.snapshot.load import load_state, read_snapshot
from twistedkv.server.snapshot.offline import OfflineApplier
from twistedkv.state.apply import META_INSTALLED
from twistedkv.storage.backend import Backend, Batch, Bucket, DamagedError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.copying import batches_of
from twistedkv.storage.memory import MemoryBackend

Marks = Mapping[bytes, bytes]  # The records that say whose database it is.

_log = Logger()


class ReplacementData(Protocol):
    """A state that the member's log continues. It is complete, and its checksums were verified."""

    def batches(self, config: Config, marks: Marks) -> AbstractContextManager[Iterable[Batch]]:
        """The whole content of the new database."""


class OwnLog:
    """Replacement data for a member whose log begins with the first entry, and so continues an empty database."""

    def __str__(self) -> str:
        return "this member's log"

    def batches(self, config: Config, marks: Marks) -> AbstractContextManager[Iterable[Batch]]:
        return nullcontext(())


@dataclass(frozen=True, slots=True)
class ReceivedSnapshot:
    """Another member's snapshot. The start adapts the log to it, as after any installation."""

    path: Path
    snapshot: Snapshot

    def __str__(self) -> str:
        return f"a snapshot at index {self.snapshot.meta.index}"

    def batches(self, config: Config, marks: Marks) -> AbstractContextManager[Iterable[Batch]]:
        return read_snapshot(self.path, self.snapshot, {**marks, META_INSTALLED: b"%d" % self.snapshot.meta.index})


@dataclass(frozen=True, slots=True)
class ReceivedEntries:
    """The entries before the member's log, from a leader that still had all of them in memory."""

    entries: Sequence[Entry]

    def __str__(self) -> str:
        return "the beginning of the log"

    @contextmanager
    def batches(self, config: Config, marks: Marks) -> Iterator[Iterable[Batch]]:
        # They are applied in memory, so that the database changes in one transaction.
        memory = MemoryBackend()
        memory.write(Batch(records={(Bucket.META, name): value for name, value in marks.items()}))
        applier = OfflineApplier(memory, load_state(memory, config))
        applier.applier.records_authors = config.history_authors
        for entry in self.entries:
            applier.apply(entry)
        applier.flush()
        yield batches_of(memory)


def fill(backend: Backend, plain: Backend, replacement: ReplacementData, config: Config, marks: Marks) -> None:
    """Replace the content of a closed database durably, and close it again.

    Args:
        plain: the same database without encryption. It is opened in place of ``backend``, whose check of the keys
            would read the corrupt data.
    """

    def attempt() -> None:
        try:
            plain.open()
            with replacement.batches(config, marks) as batches:
                backend.replace(batches)
            backend.sync()
        finally:
            plain.close()

    try:
        attempt()
    except DamagedError as error:
        recreate_tables = Capabilities.of(plain).recreate_tables
        if recreate_tables is None:
            raise
        _log.warn("healing: creating the tables again, because they cannot be emptied: {error}", error=error)
        recreate_tables()
        attempt()
