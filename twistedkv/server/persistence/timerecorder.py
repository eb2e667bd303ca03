"""Records when the store's revisions were reached, to the second. DESIGN.md explains the rules."""

from collections.abc import Callable
from dataclasses import dataclass

from twistedkv.server.clusterclock import MAX_SKEW_S
from twistedkv.state.apply import LoadedState
from twistedkv.state.entrytime import second_in, time_field
from twistedkv.storage.backend import Bucket, RevisionTime
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.mvcc.undated import UndatedRange, add_range, undated_in


@dataclass(eq=False)
class TimeRecorder:
    """Creates a :class:`~twistedkv.storage.backend.RevisionTime` for each second in which the store changes.

    A revision has the time in its log entry. Without one, it has the current time if the entry is applied promptly, and
    is otherwise undated. Seconds never decrease. For example, after a revision at 12:00:30, an entry from 12:00:29
    counts as 12:00:30, because it has only been overtaken. One from 11:00:00 is undated, because a clock was wrong.

    Args:
        now: returns the current second since 1970; 0 if it is unknown.
        is_prompt: returns whether an entry that is applied now was committed just before.

    Attributes:
        endings: entries that end with one of these have the current time, and need no call of :meth:`enter`.
    """

    store: Store
    now: Callable[[], int]
    is_prompt: Callable[[], bool]

    def __post_init__(self) -> None:
        self.endings: tuple[bytes, ...] = ()
        self.last_second = 0  # The last second in which the store changed.
        self.doubted_after = 0  # Stored times after this second may be wrong; 0 if there is no doubt.
        self.beginnings = 0  # The number of calls of begin().
        self._second = 0  # The time in the current entry.
        self._revision = 1  # Times are recorded up to this revision. Revision 1 is that of the empty store.
        self._times: list[RevisionTime] = []
        self._undated: list[UndatedRange] = []

    def begin(self, loaded: LoadedState) -> None:
        """Start with the state that the store has just taken over."""
        self._revision, self.last_second = self.store.revision, loaded.last_second
        self._times, self._undated = [], undated_in(loaded.meta)
        self.beginnings += 1
        covered = self._undated[-1].last if self._undated else 1
        if not self.last_second and covered < self._revision:  # The data is from etcd, for example.
            self.mark_undated(covered + 1)

    def enter(self, data: bytes) -> None:
        """Announce the entry that is applied next."""
        second = second_in(data)
        if second != self._second:
            self.record()
            self._second, self.endings = second, (time_field(second),) if second else ()

    def record(self) -> None:
        """Date the revisions since the last call. Called after each batch of applied entries."""
        first = self._revision + 1
        if self.store.revision < first:
            return
        self._revision = self.store.revision
        second = self._second or (self.now() if self.is_prompt() else 0)
        if second > self.last_second:
            self.last_second = second
            self._times.append(RevisionTime(first, second))
        elif not second or second < self.last_second - MAX_SKEW_S:
            self.mark_undated(first)

    def mark_undated(self, first: int) -> None:
        """Record that the times of the revisions from ``first`` on are unknown."""
        self._add(UndatedRange(first, self._revision, self._plausible_now()))

    def bound_undated(self) -> None:
        """Record that the last undated revisions were reached by now, if the time was unknown so far."""
        if self._undated and not self._undated[-1].reached_by and (now := self._plausible_now()):
            self._add(self._undated[-1]._replace(reached_by=now))

    def take(self) -> list[RevisionTime]:
        """Return the times since the last call."""
        times, self._times = self._times, []
        return times

    def _plausible_now(self) -> int:
        now = self.now()
        return now if now >= self.last_second else 0

    def _add(self, undated: UndatedRange) -> None:
        for key, value in add_range(self._undated, undated).items():
            self.store.record(Bucket.META, key, value)
