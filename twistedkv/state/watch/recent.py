"""The changes that are in memory: those that wait for delivery, and the newest ones for watches that are behind.

Both are limited in bytes, and share the encoded pairs with the store.
"""

from collections import deque
from collections.abc import Callable, Sequence

from twistedkv.scheduling.slices import Steps
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange

RECENT_REVISIONS = 10_000
RECENT_BYTES = 16 << 20
PENDING_BYTES = 64 << 20  # The limit for undelivered changes. Beyond it, watches read the changes from the database.
BATCH_BYTES = 4 << 20  # A batch, which is delivered together, ends with the revision that reaches this size.
CHANGE_BYTES = 200  # The approximate memory of a change, in addition to its pairs.

_BATCH_REVISIONS = 1_000  # The most revisions in a batch of pending changes.
# The size of a large revision is estimated from a few runs of changes, because the store creates them in runs.
_SAMPLE_RUNS, _RUN_CHANGES = 4, 64


class RecentChanges:
    """The most recent revisions, without gaps.

    Attributes:
        pending: the revisions that wait for :meth:`take`; the store appends to it.
        first: the oldest revision that was taken and is still held; the next one to be taken if there is none.
        bytes: the size of these revisions.
        revision_bytes: the limit for one pending revision; 0 if there is none.
    """

    def __init__(
        self,
        max_revisions: int = RECENT_REVISIONS,
        max_bytes: int = RECENT_BYTES,
        pending_bytes: int = PENDING_BYTES,
        revision_bytes: int = 0,
    ) -> None:
        self.revision_bytes = revision_bytes
        self.pending: list[ChangeSet] = []
        self.first = 0
        self.bytes = 0
        self._max_revisions = max_revisions
        self._max_bytes = max_bytes
        self._max_pending_bytes = pending_bytes
        self._taken: deque[ChangeSet] = deque()
        self._sizes: deque[int] = deque()  # The size of each revision in _taken.
        self._pending_sizes: deque[int] = deque()  # The sizes of the first pending revisions.
        self._pending_bytes = 0  # The sum of those sizes.
        self._largest = 0  # The largest of those sizes since the last time that nothing was pending.

    def copy_from(self, other: RecentChanges) -> None:
        """Hold the same revisions as ``other``, and share their changes with it. Nothing must be held yet."""
        self.pending += other.pending
        self.first = other.first
        self.bytes = other.bytes
        self._taken = other._taken.copy()
        self._sizes = other._sizes.copy()
        self._pending_sizes = other._pending_sizes.copy()
        self._pending_bytes = other._pending_bytes
        self._largest = other._largest

    def holds(self, revision: int) -> bool:
        """Whether ``revision`` is pending, or was taken and not dropped yet."""
        is_pending = bool(self.pending) and revision >= self.pending[0].revision
        return is_pending or self.first <= revision < self.first + len(self._taken)

    def overflows(self) -> bool:
        """Whether the pending revisions exceed their limit. The largest revision has a limit of its own."""
        for change_set in self.pending[len(self._pending_sizes) :]:
            size = _size(change_set.changes)
            self._pending_sizes.append(size)
            self._pending_bytes += size
            self._largest = max(self._largest, size)
        return self._pending_bytes - self._largest > self._max_pending_bytes or 0 < self.revision_bytes < self._largest

    def take(self, last: int) -> list[ChangeSet]:
        """Take a batch of the pending revisions up to ``last``, and hold them until :meth:`trim` drops them."""
        batch: list[ChangeSet] = []
        batch_bytes = 0
        for change_set in self.pending:
            if change_set.revision > last or batch_bytes >= BATCH_BYTES or len(batch) == _BATCH_REVISIONS:
                break
            if self._pending_sizes:
                size = self._pending_sizes.popleft()
                self._pending_bytes -= size
            else:
                size, self._largest = _size(change_set.changes), 0
            batch.append(change_set)
            batch_bytes += size
            self._sizes.append(size)
        del self.pending[: len(batch)]
        self._taken += batch
        self.bytes += batch_bytes
        return batch

    def since(self, revision: int) -> list[ChangeSet]:
        """A batch of the taken revisions from ``revision`` on, which must not be before :attr:`first`.

        The batch is valid only until :attr:`first` passes ``revision``: a revision that is dropped loses its changes.
        """
        batch: list[ChangeSet] = []
        batch_bytes = 0
        for position in range(revision - self.first, len(self._taken)):
            batch.append(self._taken[position])
            batch_bytes += self._sizes[position]
            if batch_bytes >= BATCH_BYTES:
                break
        return batch

    def trim(self) -> list[ChangeSet]:
        """Drop the oldest revisions above the limits. Returns them, for :func:`release`."""
        dropped: list[ChangeSet] = []
        while len(self._taken) > self._max_revisions or self.bytes > self._max_bytes:
            dropped.append(self._taken.popleft())
            self.bytes -= self._sizes.popleft()
            self.first += 1
        return dropped

    def drop_taken(self, next_revision: int) -> list[ChangeSet]:
        """Drop all revisions that were taken; ``next_revision`` is taken next. Returns them, for :func:`release`."""
        dropped = list(self._taken)
        self._taken.clear()
        self._sizes.clear()
        self.bytes = 0
        self.first = next_revision
        return dropped

    def drop_pending(self) -> list[ChangeSet]:
        """Drop the pending revisions. Returns them, for :func:`release`."""
        dropped = self.pending.copy()
        self.pending.clear()
        self._pending_sizes.clear()
        self._pending_bytes = self._largest = 0
        return dropped


def release(
    change_sets: list[ChangeSet], budget: SliceBudget, is_held: Callable[[int], bool] = lambda _: False
) -> Steps[None]:
    """Free revisions in slices. Empties the list, and the changes of each large revision unless it ``is_held``."""
    while change_sets:
        revision, changes = change_sets.pop()
        if len(changes) > budget.size.items and isinstance(changes, list) and not is_held(revision):
            yield from budget.empty(changes)
        elif budget.spend(len(changes)):
            yield


def _size(changes: Sequence[KeyChange]) -> int:
    count = len(changes)
    if count > _SAMPLE_RUNS * _RUN_CHANGES:
        starts = (run * count // _SAMPLE_RUNS for run in range(_SAMPLE_RUNS))
        sample = [change for start in starts for change in changes[start : start + _RUN_CHANGES]]
        return _size(sample) * count // len(sample)
    size = count * CHANGE_BYTES
    for _, pair, previous, _ in changes:
        size += len(pair)
        if previous is not None:  # An evicted pair counts, too, because it is read for the watches that want it.
            size += len(previous) if isinstance(previous, bytes) else previous.value_bytes
    return size
