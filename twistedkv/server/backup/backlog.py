"""The entries that a member has applied, but has not seen in the backups yet."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from twistedkv.config.memory import UNLIMITED, MemoryLimit
from twistedkv.raft.log import payload_bytes
from twistedkv.raft.messages import Entry
from twistedkv.server.backup.segments import AppliedBatch

MAX_BYTES: Final = 64 << 20  # Beyond this size, the oldest entries are dropped, which leaves a gap in the backups.
ENTRY_BYTES: Final = 160  # The memory of an entry without its data.
BATCH_BYTES: Final = 240  # The memory of a batch without its entries.

# This share of the limit is freed in addition to the excess, so that not every new batch has to move all others.
_DROPPED_SHARE: Final = 1 / 64


@dataclass(slots=True)
class WaitingBatch(AppliedBatch):
    """A batch in the backlog. It is never changed, because a thread may be reading it."""

    size_bytes: int  # The memory that the batch uses.
    since_s: float  # When the batch began to wait.


class ShippingBacklog:
    """The log entries that wait to be shipped to the backup location, in their order and within a limit of memory.

    Their indexes need not be consecutive: a member that installs a snapshot never applies the entries that it covers.

    When the limit is reached, the oldest entries are dropped at once. Two kinds of entries are never dropped: those
    that are being written, because the thread would keep them in memory anyway, and the newest one, because the segment
    with that entry is what reveals the gap.

    Attributes:
        size_bytes: the memory of all entries, including those that are being written. It never exceeds
            :attr:`limit_bytes`. The thread that writes a segment also has one encoded copy of that segment.
    """

    def __init__(self, memory: MemoryLimit = UNLIMITED) -> None:
        self._memory = memory
        self.size_bytes = 0
        self._batches: list[WaitingBatch] = []
        self._writing = 0  # The number of oldest batches that are being written.
        self._now_s = 0.0

    def __bool__(self) -> bool:
        return bool(self._batches)

    @property
    def _max_bytes(self) -> int:
        # This shrinks less than other buffers, because an overflow leaves a gap in the backups.
        return min(MAX_BYTES, self._memory.hard.size_bytes // 8)

    @property
    def limit_bytes(self) -> int:
        """The most memory that the backlog may use now.

        This is :data:`MAX_BYTES`, plus the newest entry and the last entry being written, which may have any size.
        """
        kept = self._batches[-1:]
        if self._writing:
            kept.append(self._batches[self._writing - 1])
        return self._max_bytes + sum(_size_of(batch.entries[-1:]) for batch in kept)

    @property
    def oldest(self) -> WaitingBatch:
        """The first batch. The backlog must not be empty."""
        return self._batches[0]

    def waiting_s(self, now_s: float) -> float:
        """For how long the oldest change has waited, even if it was dropped since; 0 if there is none."""
        return now_s - self.oldest.since_s if self._batches else 0.0

    def entry_at(self, index: int) -> Entry | None:
        """The entry with this index, if the backlog has it."""
        position = self._position_of(index)
        if position == len(self._batches):
            return None
        batch = self._batches[position]
        return batch.entries[index - batch.first] if index >= batch.first else None

    # --- adding and removing -----------------------------------------------------------------------------

    def set_time(self, now_s: float) -> None:
        """Set the time at which later batches begin to wait. This saves reading the clock for each batch."""
        self._now_s = now_s

    def add(self, entries: Sequence[Entry], time_ms: int, is_exact: bool, revision: int, term: int) -> None:
        """Add the newest batch; see :class:`AppliedBatch`. Called after each applied batch, so this has to be quick."""
        size_bytes = BATCH_BYTES + ENTRY_BYTES * len(entries)
        for entry in entries:  # This inlines _size_of(), to save the cost of its calls.
            size_bytes += len(entry.data)
        self._batches.append(WaitingBatch(entries, time_ms, is_exact, revision, term, size_bytes, self._now_s))
        self.size_bytes += size_bytes
        if self.size_bytes > self._max_bytes:
            self._drop_oldest()

    def forget(self, last: int) -> None:
        """Remove the entries up to this index, because the backups have them. Not allowed within :meth:`writing`."""
        self._remove(0, self._position_of(last + 1))
        if self._batches and self.oldest.first <= last:
            self._shorten(0, last + 1 - self.oldest.first)

    @contextmanager
    def writing(self, segment_bytes: int, before: int | None) -> Iterator[Sequence[AppliedBatch]]:
        """Provide the oldest batches for writing one segment.

        They are not dropped while the ``with`` block runs, and are removed if it succeeds.

        The segment ends at a hole, or with the batch by which it exceeds ``segment_bytes``.

        Args:
            before: an index at which the backups continue. Batches that begin there or later are left out.
        """
        self._writing = self._count_for_segment(segment_bytes, before)
        try:
            yield self._batches[: self._writing]
            self._remove(0, self._writing)
        finally:
            self._writing = 0
            if self.size_bytes > self._max_bytes:
                self._drop_oldest()

    def _count_for_segment(self, segment_bytes: int, before: int | None) -> int:
        size_bytes = 0
        following = self.oldest.first
        for count, batch in enumerate(self._batches):
            is_stored = before is not None and following >= before
            if batch.first != following or is_stored or size_bytes > segment_bytes:
                return count
            size_bytes += batch.size_bytes
            following += len(batch.entries)
        return len(self._batches)

    def _drop_oldest(self) -> None:
        """Drop the oldest entries that may be dropped, until the backlog is a little below its limit."""
        start = self._writing
        newest = len(self._batches) - 1
        since_s = self._batches[start].since_s
        excess_bytes = self.size_bytes - self._max_bytes + int(self._max_bytes * _DROPPED_SHARE)

        end = start
        while end < newest and self._batches[end].size_bytes <= excess_bytes:
            excess_bytes -= self._batches[end].size_bytes
            end += 1
        self._remove(start, end)

        # One batch can have the whole log of the last process, of which only the end may be missing in the backups.
        entries = self._batches[start].entries
        count = 0
        while excess_bytes > 0 and count < len(entries):
            excess_bytes -= ENTRY_BYTES + len(entries[count].data)
            count += 1
        if count < len(entries):
            self._shorten(start, count)
        elif end == newest:
            self._shorten(start, len(entries) - 1)
        else:
            self._remove(start, start + 1)

        # Without this, the age would stay low during an outage, and the alert might never fire.
        self._batches[start] = replace(self._batches[start], since_s=since_s)

    def _remove(self, start: int, end: int) -> None:
        self.size_bytes -= sum(batch.size_bytes for batch in self._batches[start:end])
        del self._batches[start:end]

    def _shorten(self, position: int, count: int) -> None:
        """Remove the first ``count`` entries of a batch, which has more than that."""
        batch = self._batches[position]
        freed_bytes = _size_of(batch.entries[:count]) - BATCH_BYTES
        rest = batch.entries[count:]
        self._batches[position] = replace(batch, entries=rest, size_bytes=batch.size_bytes - freed_bytes)
        self.size_bytes -= freed_bytes

    def _position_of(self, index: int) -> int:
        """The position of the first batch that ends at this index or later."""
        return bisect_left(self._batches, index, key=lambda batch: batch.last)


def _size_of(entries: Sequence[Entry]) -> int:
    return BATCH_BYTES + ENTRY_BYTES * len(entries) + payload_bytes(entries)
