"""Decides which watches get which changes. Watches that get the same events form a group and share the work."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator

from twistedkv.scheduling.slices import Steps
from twistedkv.state.watch.budget import SliceBudget
from twistedkv.state.watch.events import EncodedResponse, EventList, WatchOptions
from twistedkv.state.watch.ranges import RangeIndex, positions_in
from twistedkv.storage.mvcc.chunks import EvictedValue
from twistedkv.storage.mvcc.spliced import Insertion, SplicedSequence
from twistedkv.storage.mvcc.store import ChangeSet, KeyChange

_COPIES_PER_ITEM = 16  # Adding this many changes to a group's events takes as long as one item of a slice.


class Watch(ABC):
    """Receives the changes of a key range. It is either synced or behind; see :mod:`twistedkv.server.watch.feed`."""

    __slots__ = ("behind", "closed", "group", "options", "position")

    def __init__(self, options: WatchOptions, position: int) -> None:
        self.options = options
        # The next revision that the watch needs. While the watch is synced, only its own events advance it.
        self.position = position
        self.group: WatchGroup | None = None
        self.behind = False
        self.closed = False

    def leave_group(self) -> None:
        """Leave the group, if the watch is in one."""
        if self.group is not None:
            self.group.owner.remove(self, self.group)

    def set_behind(self, behind: bool) -> None:
        """Called when ``behind`` changes."""
        self.behind = behind

    def accepts(self, batch: int = -1) -> bool:
        """Whether the watch can take events now, or at least those of the batch with this number."""
        return True

    def park(self) -> None:  # noqa: B027 - a watch that accepts everything has nothing to do here
        """Called when the watch is behind and accepts nothing. It must call ``WatchFeed.unpark`` when that changes."""

    def refuse(self, reason: str) -> None:  # noqa: B027 - only a watch with prev_kv needs it
        """End a watch with ``prev_kv``, whose next events cannot be sent."""

    @abstractmethod
    def deliver(self, batch: int, events: EventList, start: int, responses: list[EncodedResponse]) -> bool:
        """Take all events from position ``start`` on, or none. Returns whether it has taken them."""

    @abstractmethod
    def compacted(self, revision: int) -> None:
        """Called when the next revision that the watch needs was compacted; ``revision`` is the compact revision."""


class WatchGroup:
    """Watches with the same options."""

    __slots__ = ("options", "owner", "watches")

    def __init__(self, options: WatchOptions, owner: WatchGroups) -> None:
        self.options = options
        self.owner = owner
        self.watches: dict[Watch, None] = {}  # The dictionary serves as an ordered set.


class WatchGroups:
    """A set of watches, in groups that are found by key. A watch is in at most one such set.

    Attributes:
        by_range: the groups by their key range.
    """

    def __init__(self) -> None:
        self.by_range: RangeIndex[WatchGroup] = RangeIndex()
        self._groups: dict[WatchOptions, WatchGroup] = {}

    def __iter__(self) -> Iterator[Watch]:
        """The watches, which may be added and removed meanwhile. Those that were added may be left out."""
        for group in list(self._groups.values()):
            for watch in list(group.watches):
                if watch.group is group:
                    yield watch

    def __bool__(self) -> bool:
        return bool(self._groups)

    def ranges(self, limit: int) -> set[tuple[bytes, bytes]]:
        """The watched ranges, each with an end; empty if there are more than ``limit`` groups."""
        few = self._groups if len(self._groups) <= limit else {}
        return {(options.key, options.range_end or options.key + b"\0") for options in few}

    def add(self, watch: Watch) -> None:
        """Add a watch that is in no group."""
        options = watch.options
        group = self._groups.get(options)
        if group is None:
            group = self._groups[options] = WatchGroup(options, self)
            self.by_range.add(options.key, options.range_end, group)
        group.watches[watch] = None
        watch.group = group

    def remove(self, watch: Watch, group: WatchGroup) -> None:
        """Remove a watch from its group."""
        del group.watches[watch]
        watch.group = None
        if not group.watches:
            options = group.options
            del self._groups[options]
            self.by_range.discard(options.key, options.range_end, group)

    def match(
        self, change_sets: Iterable[ChangeSet], budget: SliceBudget, found: dict[WatchGroup, EventList] | None = None
    ) -> Steps[dict[WatchGroup, EventList]]:
        """The events for each group that gets any. A group that is created meanwhile lacks the earlier ones.

        Args:
            found: earlier events, to which these are added.
        """
        found = {} if found is None else found
        index = self.by_range
        for revision, changes in change_sets:
            if type(changes) is SplicedSequence:
                for part in changes.parts:
                    if part.deleted_keys:
                        yield from self._match_deletions(revision, part, budget, found)
                    else:
                        yield from self.match([ChangeSet(revision, part.make())], budget, found)
                continue
            for change in changes:
                groups = index.matching(change.key)
                for group in groups:
                    options = group.options
                    if options.deletes if change.deleted else options.puts:
                        events = found.get(group)
                        if events is None:
                            events = found[group] = EventList([revision], [change])
                        else:
                            events.revisions.append(revision)
                            events.changes.append(change)
                        if options.prev_kv and type(change.previous) is EvictedValue:
                            events.lacks_previous = True
                    if len(groups) > 1 and budget.spend(1):
                        yield
                if budget.spend(index.lookup_items):
                    yield
        return found

    def _match_deletions(
        self, revision: int, part: Insertion[KeyChange], budget: SliceBudget, found: dict[WatchGroup, EventList]
    ) -> Steps[None]:
        """Like :meth:`match`, for deletions of ascending keys.

        Each group gets a consecutive run of them. The changes are only created if some key is watched.
        """
        changes: list[KeyChange] = []
        first = 0
        while first < part.size:
            lookup_items = self.by_range.lookup_items
            keys = part.deleted_keys[first : first + max(1, budget.size.items // lookup_items)]
            for group in self.by_range.near(keys):
                options = group.options
                positions = positions_in(keys, options.key, options.range_end)
                if positions and options.deletes:
                    changes = changes or part.make()
                    run = changes[first + positions.start : first + positions.stop]
                    events = found.setdefault(group, EventList([], []))
                    events.revisions += [revision] * len(run)
                    events.changes += run
                    if options.prev_kv and any(type(change.previous) is EvictedValue for change in run):
                        events.lacks_previous = True
                if budget.spend(1 + len(positions) // _COPIES_PER_ITEM):
                    yield
            first += len(keys)
            if budget.spend(len(keys) * lookup_items):
                yield
