"""The true history: each log entry with its result on the first member that has applied it.

The results on other members and all responses to clients are compared with it.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import NamedTuple

from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.raft.messages import EntryType
from twistedkv.state.cluster.members import Membership
from twistedkv.storage.backend import RevisionRow, main_of


class Violation(AssertionError):
    """A guarantee of the cluster was violated."""


class V2Facts(NamedTuple):
    """One change of a key in the v2 store."""

    at: int  # index of the v2 store
    action: str
    key: str
    value: str | None


class AppliedEntry(NamedTuple):
    """One log entry and its result."""

    term: int
    type: EntryType
    data: bytes
    outcome: str  # the response or the error
    rows: tuple[RevisionRow, ...]  # the changed keys
    revision: int  # of the store, after this entry
    compacted: int  # the compact revision, after this entry
    version: str  # of the cluster, after this entry
    level: int  # the feature level, after this entry
    v2_event: V2Facts | None  # of a request to the v2 keys API
    tree: int  # checksum of the v2 store, after this entry


class KeyEvent(NamedTuple):
    """One change of one key, as in a watch."""

    revision: int
    key: bytes
    value: bytes | None  # None if deleted
    version: int
    create_revision: int
    lease: int

    @classmethod
    def of(cls, pair: KeyValue) -> KeyEvent:
        """The put that has made a pair what it is."""
        return cls(pair.mod_revision, pair.key, pair.value, pair.version, pair.create_revision, pair.lease)


class Truth:
    """The history so far."""

    def __init__(self, wall_s: Callable[[], float]) -> None:
        self._wall_s = wall_s
        self.reached_s = {1: 0.0}  # by revision: the true time of day at which the first member applied it
        self.entries: dict[int, AppliedEntry] = {}
        self.applied_in: dict[int, int] = {}  # the lowest term in which a member has applied an entry
        self.members: dict[int, tuple[object, ...]] = {}  # the members after each entry that changed them
        self.membership = Membership()  # after the last of these entries
        self.last = 0  # index
        self.revision = 1
        self.events: list[KeyEvent] = []
        self.first_event: dict[int, int] = {}  # position in events, by revision
        self.v2_events: dict[int, V2Facts] = {}  # by index
        self.v2_acknowledged = 0  # the highest index in a response to a client
        self.revoked_at: dict[str, int] = {}  # by user: the revision at which the permission to read was taken away
        self._by_key: dict[bytes, list[KeyEvent]] = {}

    def apply(self, index: int, applied: AppliedEntry, term: int) -> bool:
        """Record that a member with current ``term`` has applied an entry. Returns whether it was the first one.

        Raises:
            Violation: another member has applied a different entry at this index, or with a different result.
        """
        known = self.entries.get(index)
        is_first = known is None
        if is_first:
            if index != self.last + 1:
                raise Violation(f"entry {index} is applied, and nobody applied {self.last + 1}")
            self.entries[index] = applied
            self.applied_in[index] = term
            self.last = index
            self._extend(applied)
        elif known != applied:
            raise Violation(f"state machine safety: at index {index} there is {applied}, and elsewhere {known}")
        elif term < self.applied_in[index]:
            self.applied_in[index] = term
        return is_first

    def _extend(self, applied: AppliedEntry) -> None:
        if applied.v2_event is not None:
            self.v2_events[applied.v2_event.at] = applied.v2_event
        for row in applied.rows:
            revision = main_of(row.revision)
            if revision != self.revision + 1:
                raise Violation(f"revision {revision} comes after {self.revision}")
            event = KeyEvent(
                revision,
                row.key,
                None if row.tombstone else row.value,
                row.version,
                row.create_revision,
                row.lease,
            )
            self.first_event.setdefault(revision, len(self.events))
            self.events.append(event)
            self._by_key.setdefault(row.key, []).append(event)
        if applied.revision != self.revision + bool(applied.rows):
            raise Violation(f"the revision goes from {self.revision} to {applied.revision} by {len(applied.rows)} rows")
        self.revision = applied.revision
        self.reached_s.setdefault(self.revision, self._wall_s())

    def members_after(self, index: int, membership: Membership) -> None:
        """Record the members after an entry that changed them.

        Raises:
            Violation: another member had a different list after this entry.
        """
        picture = (tuple(membership.listed()), tuple(sorted(membership.removed)))
        if index not in self.members:
            self.membership = Membership(membership.members, membership.removed)
        if self.members.setdefault(index, picture) != picture:
            raise Violation(f"the members after {index} are {picture}, and elsewhere {self.members[index]}")

    def members_at(self, index: int) -> tuple[object, ...]:
        """The members after the entry at ``index``."""
        return self.members[max(each for each in self.members if each <= index)]

    def at(self, key: bytes, revision: int) -> KeyEvent | None:
        """The newest change of a key up to ``revision``; None if the key does not exist at that revision."""
        events = self._by_key.get(key, [])
        position = bisect_right(events, revision, key=lambda event: event.revision)
        if not position or events[position - 1].value is None:
            return None
        return events[position - 1]

    def end_of(self, key: bytes, revision: int) -> int | None:
        """The first revision after ``revision`` that deletes or creates a key; None if there is none yet."""
        events = self._by_key.get(key, [])
        later = events[bisect_right(events, revision, key=lambda event: event.revision) :]
        return next((event.revision for event in later if event.value is None or event.version == 1), None)

    def live(self, revision: int) -> dict[bytes, KeyEvent]:
        """All keys that exist at a revision, with their newest changes."""
        found = ((key, self.at(key, revision)) for key in sorted(self._by_key))
        return {key: event for key, event in found if event is not None}

    def check_listing(self, who: str, pairs: Iterable[KeyValue], revision: int) -> None:
        """Check a list of all keys.

        Raises:
            Violation: the keys were different at this revision.
        """
        shown, live = [KeyEvent.of(pair) for pair in pairs], list(self.live(revision).values())
        if shown != live:
            raise Violation(f"{who} was shown {shown} at revision {revision}, and there were {live}")

    def check_compacted(self, who: str, revision: int) -> None:
        """Check the claim that a revision has been compacted.

        Raises:
            Violation: it has not.
        """
        compacted = self.entries[self.last].compacted
        if revision >= compacted:
            raise Violation(
                f"{who} was told that revision {revision} is compacted, and only those below {compacted} are"
            )

    def events_of(self, revision: int) -> list[KeyEvent]:
        """The changes of one revision."""
        first = self.first_event.get(revision)
        if first is None:
            return []
        events = []
        while first < len(self.events) and self.events[first].revision == revision:
            events.append(self.events[first])
            first += 1
        return events

    def position_after(self, revision: int) -> int:
        """The position in :attr:`events` of the first event after a revision, which may not exist yet."""
        return bisect_right(self.events, revision, key=lambda event: event.revision)
