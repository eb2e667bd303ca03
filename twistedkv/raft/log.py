"""A node's Raft log in memory: the entries since the last compaction, and which are durable, committed and applied.

``compacted <= applied <= committed <= last_index``, except for a new snapshot that is not applied yet. ``stable <=
last_index``: entries above ``stable`` may not be durable yet. The log never loses a committed entry (Raft §5.3, §5.4):
any attempt to replace one raises :class:`~twistedkv.errors.InvariantError`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence

from twistedkv.errors import InvariantError, LostEntriesError
from twistedkv.raft.messages import Entry, Snapshot

NO_LIMIT = (1 << 63) - 1

ENTRY_OVERHEAD_BYTES = 12  # The approximate size of an entry's term, index, type and lengths on the wire.
ENTRY_MEMORY_BYTES = 200  # The approximate size of an entry in memory, without its data.


def payload_bytes(entries: Sequence[Entry]) -> int:
    """Total size of the data in ``entries``."""
    return len(entries[0].data) if len(entries) == 1 else sum([len(entry.data) for entry in entries])


def count_within(entries: Sequence[Entry], limit_bytes: int) -> int:
    """How many of the first ``entries`` fit into a message of ``limit_bytes``; at least one."""
    size = 0
    for count, entry in enumerate(entries):
        size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        if size > limit_bytes and count:
            return count
    return len(entries)


class RaftLog:
    """The Raft log in memory. The driver loads and compacts it; the node does everything else.

    Args:
        entries: consecutive and durable, starting at ``compacted + 1``.
        compacted: index of the last entry that was removed by compaction, or 0.
        compacted_term: its term.
    """

    def __init__(self, entries: Iterable[Entry] = (), compacted: int = 0, compacted_term: int = 0) -> None:
        self._entries = list(entries)
        # A running total of the entries' sizes in memory: one number for the index ``compacted``, and one per entry.
        self._totals = [0]
        self._add_totals(self._entries)
        self.compacted = compacted
        self.compacted_term = compacted_term
        self.last_index = compacted + len(self._entries)
        self.stable = self.last_index
        self.committed = compacted
        self._committed_alone = 0  # The last entry that commit_alone() has committed.
        self.applied = compacted
        self.snapshot: Snapshot | None = None  # A snapshot that was received, but is not durable yet.
        if self._entries and (self._entries[0].index, self._entries[-1].index) != (compacted + 1, self.last_index):
            raise InvariantError(f"a log compacted at {compacted} cannot start with entry {self._entries[0].index}")

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self.compacted_term

    @property
    def durable_commit(self) -> int:
        """The last committed entry that a crash cannot lose, because a quorum has written it."""
        return self.committed if self.committed > self._committed_alone else min(self.committed, self.stable)

    @property
    def size_bytes(self) -> int:
        """The size of all entries in memory."""
        return self.bytes_after(self.compacted)

    def bytes_after(self, index: int) -> int:
        """The size in memory of the entries after ``index``, which must not be above the last one."""
        position = index - self.compacted
        return self._totals[-1] - self._totals[position if position > 0 else 0]

    def term(self, index: int) -> int:
        """The term of the entry at ``index``, or 0 if the log does not have it (no entry has term 0)."""
        position = index - self.compacted
        if 0 < position <= len(self._entries):
            return self._entries[position - 1].term
        return self.compacted_term if position == 0 else 0

    def slice(self, first: int, last: int, limit_bytes: int = NO_LIMIT) -> list[Entry]:
        """Entries ``first`` to ``last``, both inclusive, limited to ``limit_bytes`` but at least one.

        Raises:
            ValueError: the log does not have all of them.
        """
        if first <= self.compacted or last > self.last_index:
            raise ValueError(f"entries {first} to {last}, but the log has {self.compacted + 1} to {self.last_index}")
        entries = self._entries[first - self.compacted - 1 : last - self.compacted]
        if limit_bytes == NO_LIMIT or first == last:
            return entries
        count = count_within(entries, limit_bytes)
        return entries if count == len(entries) else entries[:count]

    def to_persist(self) -> Sequence[Entry]:
        """Entries that are not durable yet."""
        return self.slice(self.stable + 1, self.last_index) if self.stable < self.last_index else ()

    def to_apply(self) -> list[Entry]:
        """The committed entries that are not applied yet. Empty while a new snapshot must be applied first."""
        if self.applied >= self.committed or self.snapshot is not None:
            return []
        return self.slice(self.applied + 1, self.committed)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether this node may vote for a candidate with this last entry (Raft §5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that follow the last one."""
        self._entries += entries
        self._add_totals(entries)
        self.last_index += len(entries)

    def _add_totals(self, entries: Sequence[Entry]) -> None:
        totals = self._totals
        total = totals[-1]
        for entry in entries:
            total += len(entry.data) + ENTRY_MEMORY_BYTES
            totals.append(total)

    def maybe_append(self, index: int, term: int, entries: Sequence[Entry]) -> bool:
        """Append entries from the leader if this log matches the leader's at ``index`` (Raft §5.3).

        Existing entries are kept; a conflicting suffix is replaced.

        Raises:
            InvariantError: this would replace a committed entry.
        """
        if index < self.compacted or self.term(index) != term or index > self.last_index:
            return False
        for position, entry in enumerate(entries):
            if entry.index > self.last_index or self.term(entry.index) != entry.term:
                if entry.index <= self.committed:
                    raise InvariantError(f"entry {entry.index} of term {entry.term} would replace a committed entry")
                if entry.index <= self.last_index:
                    kept = entry.index - self.compacted - 1
                    del self._entries[kept:]
                    del self._totals[kept + 1 :]
                    self.last_index = entry.index - 1
                    self.stable = min(self.stable, self.last_index)
                self.append(entries[position:])
                break
        return True

    def conflict_hint(self, index: int, term: int) -> tuple[int, int]:
        """Return the last index up to ``index`` whose term is at most ``term``, and its term, or 0 if that is unknown.

        No entry after it can match a log that has ``term`` at ``index``, so the search for the last common entry can
        skip a whole term at a time (Raft §5.3, last paragraph; etcd raft/log.go, findConflictByTerm).
        """
        held = min(index, self.last_index) - self.compacted
        if held >= 0:
            index = self.compacted + bisect_right(self._entries, term, hi=held, key=lambda entry: entry.term)
            if index > self.compacted or self.compacted_term <= term:
                return index, self.term(index)
            index -= 1
        return index, 0

    def commit_to(self, index: int) -> None:
        """Raise the commit index to ``index``; never lowers it.

        Raises:
            LostEntriesError: the log is shorter, so it has lost entries that it had acknowledged.
        """
        if index > self.committed:
            if index > self.last_index:
                raise LostEntriesError(index, self.last_index)
            self.committed = index

    def commit_alone(self) -> None:
        """Commit all entries, even those that are not durable yet. Only the sole member of a cluster may do that."""
        self.committed = self._committed_alone = self.last_index

    def stable_to(self, entries: Sequence[Entry]) -> None:
        """Mark ``entries``, returned by :meth:`to_persist`, as durable.

        Entries that were replaced in the meantime are ignored, because their replacements are not durable yet.
        """
        for entry in reversed(entries):
            if entry.index <= self.stable:
                break
            if self.term(entry.index) == entry.term:
                self.stable = entry.index  # All earlier entries are then durable, too (Raft §5.3, Log Matching).
                break

    def applied_to(self, index: int) -> None:
        """Mark the log up to ``index`` as applied."""
        if not self.applied <= index <= self.committed:
            raise InvariantError(f"cannot apply up to {index}: applied {self.applied}, committed {self.committed}")
        self.applied = index

    def compact(self, index: int) -> None:
        """Remove the entries up to ``index``, but keep the term of the last one.

        It may be called again for the same index.

        Raises:
            ValueError: some of them are not applied yet.
        """
        if index > self.applied:
            raise ValueError(f"entry {index} is not applied yet, only up to {self.applied}")
        if index > self.compacted:
            self.compacted_term = self.term(index)
            del self._entries[: index - self.compacted]
            del self._totals[: index - self.compacted]
            self.compacted = index

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the log with ``snapshot``, which the leader sent because it has compacted the entries before it."""
        index = snapshot.meta.index
        self._entries.clear()
        self._totals = [0]
        self.compacted, self.compacted_term = index, snapshot.meta.term
        self.last_index = self.stable = self.committed = index
        self.snapshot = snapshot
