"""The interface of the write-ahead log (WAL), wherever it is stored.

A WAL is a sequence of records: entries with the hard state, or a snapshot that replaces everything up to its index.
:mod:`twistedkv.storage.wal.files` stores them in files, :mod:`twistedkv.storage.sql.log.table` in a table of a database
server.
"""

import sys
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass

from twistedkv.raft.messages import Entry, HardState, SnapshotMeta
from twistedkv.storage.backend import BackendError
from twistedkv.storage.keyring import Keyring, key_id
from twistedkv.storage.wal.format import (
    RecordType,
    RecoveredLog,
    WALError,
    encode_append,
    encode_snapshot,
    sealed_append,
)

NO_ANSWER_S = 5.0  # After this time, a server that has the WAL counts as unavailable.
NO_ANSWER = (
    f"no answer for {NO_ANSWER_S:g} s; if the server is running, check whether commits wait for a replica "
    "(PostgreSQL: SyncRep in pg_stat_activity; MySQL and MariaDB: SHOW PROCESSLIST)"
)


class WALUnavailableError(WALError):
    """The WAL cannot be written at the moment. Nothing changed, and the same call may be tried again."""


class DiskFullError(WALUnavailableError):
    """The disk is full."""


class WALMissingError(WALError):
    """Another program has deleted or replaced a part of the WAL of a running member."""

    def __init__(self, what: object) -> None:
        super().__init__(
            f"the write-ahead log {what} was deleted, replaced or truncated while the member was using it. If it was "
            "moved, move it back; if the data directory has reappeared, move that one away first. "
            "Otherwise replace this member or, if no other member has the data, move the rest of the log away and "
            "start once with --force-new-cluster to continue from the database, or restore a backup"
        )


class WALFailedError(WALError):
    """A write failed and the stored state is unknown. The WAL must be reopened."""


@dataclass(slots=True, kw_only=True)
class WALSegment:
    """A part of a WAL that is deleted as a whole."""

    # The highest index of the segment's entries, except those replaced before the last segment began. It is 0 if the
    # segment has no entries.
    highest_index: int = 0


def add_segment[SegmentT: WALSegment](segments: list[SegmentT], segment: SegmentT, last_index: int) -> None:
    """Append a segment that began when the WAL ended at ``last_index``.

    Entries above that index were replaced, so they are no reason to keep an earlier segment.
    """
    for earlier in segments:
        earlier.highest_index = min(earlier.highest_index, last_index)
    segments.append(segment)


class WALStorage(ABC):
    """A location that can store a WAL. ``str()`` names it for messages. All calls block.

    A backend offers one without knowing the member's keys. To read or write the WAL, call :meth:`with_keyring`.
    """

    @abstractmethod
    def exists(self) -> bool:
        """Whether there is a completely created WAL.

        Raises:
            BackendError, OSError: the location cannot be read.
        """

    @abstractmethod
    def with_keyring(self, keyring: Keyring | None) -> WALLocation:
        """This location for a member that encrypts with ``keyring``, or that does not encrypt.

        Raises:
            BackendError: there is a keyring, but this location cannot encrypt.
        """


class WALLocation(WALStorage):
    """Where a member stores its WAL, with the keys that it encrypts the WAL with."""

    def with_keyring(self, keyring: Keyring | None) -> WALLocation:
        """Return this location, and refuse a keyring. By default, a location cannot encrypt."""
        if keyring is not None:
            raise BackendError(f"the write-ahead log in {self} cannot be encrypted; leave out --log-in-storage")
        return self

    @abstractmethod
    def create(self, contents: RecoveredLog) -> None:
        """Create a WAL with these contents, atomically: after a crash it is either complete or missing.

        Raises:
            FileExistsError: there is a WAL already.
            BackendError, OSError, WALError: it cannot be written.
        """

    @abstractmethod
    def open(self) -> tuple[DurableWAL, RecoveredLog]:
        """Open the WAL and return it with its contents.

        Raises:
            FileNotFoundError: there is no WAL.
            WALCorruptError: the WAL is corrupt.
            BackendError, WALError: it cannot be read, or another process uses it.
        """


class DurableWAL(ABC):
    """An open WAL. All calls block, except :attr:`is_owned`. Only one thread may use it at a time.

    ``write_s`` and ``sync_s`` are the durations of the last write and of making it durable. ``bytes_written`` counts
    the bytes since the WAL was opened.
    """

    is_remote = False  # Whether a server has the WAL, so that another process could take it over while this one runs.
    scale = 1.0  # The factor for the limits of its size, which is less on a small volume.

    def __init__(self, keyring: Keyring | None) -> None:
        self._keyring = keyring
        self._metadata = b""
        self._key_ids: set[str] = set()  # See WALContents. The key IDs of retired segments are left out.
        self._retired = 0  # The number of retired segments, counted from the first one.
        self.write_s = self.sync_s = 0.0
        self.bytes_written = 0
        # The two states differ by a commit index that was only noted.
        self._hard_state = self._durable_state = HardState()
        self._snapshot = SnapshotMeta()
        self._last_index = 0
        # The terms of the entries, as pairs of first index and term. Both ascend.
        self._runs: list[tuple[int, int]] = []
        self._failure: str | None = None

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the snapshot if that is later."""
        return self._last_index

    @property
    def room_bytes(self) -> int:
        """The largest payload that can be written without creating a file, which takes much longer than a sync."""
        return sys.maxsize

    @property
    def is_owned(self) -> bool:
        """Whether this process certainly still owns the WAL. May be called on any thread."""
        return True

    def check_files(self) -> None:  # noqa: B027 - a WAL on a server has no files
        """Raise WALMissingError if the next start would not find this WAL's files. Also works after closing."""

    def confirm_owner(self) -> None:
        """Make :attr:`is_owned` true again for a while, if no other process has taken over the WAL.

        Raises:
            WALUnavailableError: the owner cannot be determined at the moment.
            MustStopError: another process has taken over the WAL.
            WALFailedError: the WAL cannot be used any more.
        """
        self._check_usable()

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Append entries and a new hard state, atomically. They are durable on return.

        Args:
            hard_state: ``None`` keeps the last one.
            entries: consecutive. The first index may be at most one above the WAL's last index; if it is lower, the new
                entries replace the old ones from there on.

        Raises:
            WALUnavailableError: nothing changed, and the same call may be tried again.
            WALFailedError: the WAL cannot be used any more.
            ValueError: the indexes are not consecutive.
        """
        if self._failure is not None:  # This test saves a call for every batch.
            self._check_usable()
        last = self._last_index
        if entries:
            first, last = entries[0].index, entries[-1].index
            if not self._snapshot.index < first <= self._last_index + 1 or last - first + 1 != len(entries):
                raise ValueError(f"entries {first} to {last} after {self._last_index}, snapshot {self._snapshot.index}")
        state = self._hard_state if hard_state is None else hard_state
        kind, payload = sealed_append(self._keyring, self._metadata, encode_append(state, entries))
        if self._keyring is not None:
            self._key_ids.add(key_id(payload))
        self._write(kind, payload, last)
        self._hard_state = self._durable_state = state
        if entries:
            self._note_terms(entries)
            self._last_index = last

    def note(self, hard_state: HardState) -> None:
        """Keep a new commit index in memory. It is written with the next record, or when the WAL is closed.

        Raises:
            WALFailedError: the WAL cannot be used any more.
        """
        if self._failure is not None:
            self._check_usable()
        self._hard_state = hard_state

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        """Record durably that a snapshot replaces the WAL up to ``meta.index``.

        Recovery then returns only the entries after it, or none if the WAL does not contain the snapshot's last entry
        (Raft §7).

        Raises:
            WALUnavailableError: nothing changed, except that a noted commit index may have been written.
            WALFailedError: the WAL cannot be used any more.
            ValueError: the snapshot is older than the last one.
        """
        if meta.index < self._snapshot.index:
            raise ValueError(f"snapshot at {meta.index} is older than the last one, at {self._snapshot.index}")
        self.flush()
        self._write(RecordType.SNAPSHOT, encode_snapshot(meta), 0)
        if meta.index > self._snapshot.index and self._term(meta.index) != meta.term:
            self._last_index = meta.index
            self._runs.clear()
        self._snapshot = meta
        kept = bisect_right(self._runs, meta.index, key=lambda run: run[0]) - 1
        del self._runs[: max(kept, 0)]
        self._end_segment_if_replaced()

    def flush(self) -> None:
        """Write the hard state, if it was only noted.

        Raises:
            WALUnavailableError: nothing changed.
            WALFailedError: the WAL cannot be used any more.
        """
        self._check_usable()
        if self._hard_state != self._durable_state:
            self.append(None, ())

    @abstractmethod
    def release(self, index: int) -> int:
        """Delete the segments without entries above ``index``, oldest first. Returns how many.

        Segments that recovery needs are kept: the last one, and those with entries after the last snapshot.
        """

    def retire_segments(self) -> None:
        """End the segment if any record lacks the current encryption key, so that :meth:`release` can delete all."""
        if self._keyring is not None and self._key_ids - {self._keyring.current}:
            self._retire()
            self._key_ids.clear()

    @property
    def has_retired_segments(self) -> bool:
        """Whether anything is left that was written before :meth:`retire_segments`."""
        return self._retired > 0

    def close(self) -> None:
        """Flush and unlock the WAL. May be called twice.

        Raises:
            WALError: the flush failed; the WAL is closed nevertheless.
        """
        try:
            if self._failure is None:
                self.flush()
        finally:
            self._abandon()

    @abstractmethod
    def _abandon(self) -> None:
        """Unlock the WAL and refuse further use."""

    @abstractmethod
    def _write(self, kind: RecordType, payload: bytes, highest: int) -> None:
        """Write a record durably.

        Args:
            highest: the WAL's last index after this record; 0 for a snapshot.
        """

    def _retire(self) -> None:
        """End the segment, and set ``_retired``. Only needed if the location can encrypt."""
        raise NotImplementedError

    def _end_segment_if_replaced(self) -> None:  # noqa: B027 - a WAL without segments has nothing to do
        """End the segment if a snapshot has replaced entries after its index.

        The first index of the next segment tells recovery that they are gone. The snapshot alone does not, if the
        segment with the entry at its index was deleted.
        """

    def _resume(self, recovered: RecoveredLog, last_index: int) -> None:
        """Continue a WAL with these contents."""
        self._metadata, self._snapshot = recovered.metadata, recovered.snapshot
        self._hard_state = self._durable_state = recovered.hard_state
        self._last_index = last_index
        if recovered.entries:
            self._note_terms(recovered.entries)

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise WALFailedError(self._failure)

    def _note_terms(self, entries: Sequence[Entry]) -> None:
        """Record the terms of ``entries``, which replace all entries from the first one on."""
        runs, first = self._runs, entries[0]
        while runs and runs[-1][0] >= first.index:
            runs.pop()
        # Terms never decrease in a WAL, so if the first and last are equal, all are.
        for entry in (first,) if first.term == entries[-1].term else entries:
            if not runs or runs[-1][1] != entry.term:
                runs.append((entry.index, entry.term))

    def _term(self, index: int) -> int | None:
        """The term of the entry at ``index``; ``None`` if it is not in the WAL."""
        run = bisect_right(self._runs, index, key=lambda run: run[0]) - 1
        return self._runs[run][1] if run >= 0 and index <= self._last_index else None
