"""Checks the guarantees of Raft (Raft, figure 3) and of the store while the members run.

Election safety, log matching, leader completeness and state machine safety are checked when a member becomes leader,
writes to its log or applies an entry. Its term, indexes and revision are checked after each of its calls.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple
from zlib import crc32

from tests.simulation.checks.durability import DurabilityChecks
from tests.simulation.checks.quotas import QuotaHistory
from tests.simulation.checks.truth import AppliedEntry, Truth, V2Facts, Violation
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.raft.messages import Entry, EntryType, Message, MessageType, Role
from twistedkv.server.member import Member
from twistedkv.state.apply import LoadedState
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import RevisionRow, main_of
from twistedkv.storage.mvcc.chunks import NUMBERS
from twistedkv.storage.mvcc.store import Store


class AppliedResult(NamedTuple):
    """The result of applying a request."""

    answer: str
    rows: tuple[RevisionRow, ...]
    changes_members: bool  # their names or client URLs
    revoked: int  # the revoked lease; 0 if none
    v2_event: V2Facts | None = None
    shuts_out: str = ""  # the user or role whose permissions the request has taken away


NOTHING = AppliedResult("", (), False, 0)


class Watched:
    """The last observed state of one process."""

    def __init__(self, name: str, member_id: int) -> None:
        self.name = name
        self.member_id = member_id
        self.term = 0
        self.commit = 0
        self.written = 0  # the last index of the WAL
        self.applied = 0
        self.revision = 0
        self.told = 0  # the last index passed to Checks.applied()
        self._tree = (-1, 0)  # index and digest of the v2 store

    def tree(self, directory: V2Store) -> int:
        """The :func:`digest` of a v2 store, calculated once per index."""
        if self._tree[0] != directory.index:
            self._tree = directory.index, digest(directory)
        return self._tree[1]


class RunChecks:
    """All checks that are made during the run.

    Args:
        lease_ended: called when a lease is revoked.
        wall_s: returns the true time of day.
        durability: the checks of the disks.
    """

    def __init__(
        self, lease_ended: Callable[[int], None], wall_s: Callable[[], float], durability: DurabilityChecks
    ) -> None:
        self.truth = Truth(wall_s)
        self.quotas = QuotaHistory(self.truth)
        self._lease_ended = lease_ended
        self.leaders: dict[int, int] = {}  # by term
        self.elections = 0
        self.revocations: dict[int, int] = {}  # by lease: the index of the entry
        self.commit_at_renewal: dict[int, int] = {}  # by lease: the leader's commit index at the first renewal
        self._durability = durability
        self._votes: dict[tuple[int, int], int] = {}  # by member and term
        self._applied_before: dict[bytes, int] = {}  # the last applied index when each read request was first sent
        self._applied_at: dict[bytes, int] = {}  # by the data of the entry, which has the id of its request
        # By term and index, with the previous entry's term.
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}

    # --- messages ------------------------------------------------------------------------------------

    def sent(self, message: Message) -> None:
        """Check a vote, an acknowledgement, a commit index or a read index."""
        self._durability.sent(message)
        if message.type is MessageType.VOTE_RESPONSE and not message.reject:
            self._voted(message.sender, message.term, message.to)
        elif message.type is MessageType.READ_INDEX:
            self._applied_before.setdefault(message.entries[0].data, self.truth.last)
        elif message.type is MessageType.READ_INDEX_RESPONSE:
            self._answered_read(message)

    def _answered_read(self, response: Message) -> None:
        """Raft thesis §6.4: a read index covers every entry that any member had applied before the request."""
        applied = self._applied_before[response.entries[0].data]
        if response.index < applied:
            raise Violation(f"{response.sender:x} sends the stale read index {response.index}: {applied} was applied")

    def _voted(self, member: int, term: int, candidate: int) -> None:
        """Raft §5.2: a member votes at most once per term, even if it restarts."""
        if self._votes.setdefault((member, term), candidate) != candidate:
            raise Violation(f"{member:x} votes for {candidate:x} in term {term}, and for {self._votes[member, term]:x}")

    # --- writes to the log ---------------------------------------------------------------------------

    def persists(self, entries: Sequence[Entry], term_before: int) -> None:
        """Raft §5.3, Log Matching: entries with equal term and index are equal, and so are all entries before them."""
        for entry in entries:
            known = self._entries.setdefault((entry.term, entry.index), (entry, term_before))
            if known != (entry, term_before):
                raise Violation(f"log matching: {entry} after term {term_before}, and elsewhere {known}")
            term_before = entry.term

    # --- state ---------------------------------------------------------------------------------------

    def looks_like(self, watched: Watched, member: Member) -> None:
        """Check the member's state after one of its calls: terms, indexes and revisions must not decrease."""
        node = member.wal.node
        if node.role is Role.LEADER and self.leaders.get(node.term) != member.cluster.member_id:
            self._leads(member)
        if node.role is Role.LEADER:
            self._durability.leads(member)
        committed, applied, revision = (
            node.commit,
            member.state.applier.applied_index,
            member.state.applier.store.revision,
        )
        if node.term < watched.term:
            raise Violation(f"{watched.name} goes from term {watched.term} to {node.term}")
        if committed < watched.commit:
            raise Violation(f"the commit index of {watched.name} goes from {watched.commit} to {committed}")
        if applied > committed:
            raise Violation(f"{watched.name} has applied {applied}, and {committed} is committed")
        if applied < watched.applied or revision < watched.revision:
            raise Violation(
                f"{watched.name} goes from index {watched.applied} and revision {watched.revision} to {applied} and "
                f"{revision}"
            )
        watched.term, watched.commit, watched.applied, watched.revision = node.term, committed, applied, revision

    def _leads(self, member: Member) -> None:
        """Raft §5.2, Election Safety, and §5.4, Leader Completeness."""
        node, truth = member.wal.node, self.truth
        term, me = node.term, member.cluster.member_id
        if self.leaders.setdefault(term, me) != me:
            raise Violation(f"{me:x} and {self.leaders[term]:x} lead in term {term}")
        self.elections += 1
        self._voted(me, term, me)
        log = node.log
        for index in range(truth.last, log.compacted, -1):
            if truth.applied_in[index] < term and log.term(index) != truth.entries[index].term:
                raise Violation(f"{me:x} leads in term {term} without the committed entry {index}")

    def applied(self, watched: Watched, member: Member, outcome: AppliedResult = NOTHING) -> None:
        """Check the entry at the member's applied index.

        For requests, this is called before the client gets the response. It is called again after every applied entry,
        and then ignored if the index was already checked.
        """
        index = member.state.applier.applied_index
        if index == watched.told:
            return
        watched.told = index
        if index > watched.written:
            raise Violation(f"{watched.name} applies entry {index}, but its log ends at {watched.written}")
        # Use the entry as it was written, because the log in memory may have been replaced since it was committed.
        entry, _ = self._entries[member.state.applier.applied_term, index]
        store = member.state.applier.store
        applied = AppliedEntry(
            entry.term,
            entry.type,
            entry.data,
            outcome.answer,
            outcome.rows,
            store.revision,
            store.compacted,
            member.state.applier.cluster_version,
            member.state.applier.feature_level,
            outcome.v2_event,
            watched.tree(member.state.applier.v2),
        )
        is_first = self.truth.apply(index, applied, member.wal.node.term)
        if is_first:
            self._durability.first_applied(watched.name, index, entry.term)
        if is_first and entry.data and self._applied_at.setdefault(entry.data, index) != index:
            raise Violation(f"a request is applied twice, at {self._applied_at[entry.data]} and at {index}")
        if is_first and outcome.revoked:
            self.revocations.setdefault(outcome.revoked, index)
            self._lease_ended(outcome.revoked)
        if is_first and outcome.shuts_out:
            self.truth.revoked_at.setdefault(outcome.shuts_out, store.revision)
        if entry.type is not EntryType.NORMAL or outcome.changes_members:
            self.truth.members_after(index, member.cluster.membership)
            if is_first:
                self._durability.members_changed(index, entry.term)

    def loaded(self, name: str, loaded: LoadedState) -> None:
        """Check a state that a member has loaded from its database or from a snapshot.

        Raises:
            Violation: the cluster never had this state.
        """
        truth = self.truth
        index, store = loaded.applied_meta.index, loaded.store
        if not index:
            return
        entry = truth.entries.get(index)
        if entry is None:
            raise Violation(f"{name} has the state after {index}, and nobody applied that")
        found = (store.revision, store.compacted, loaded.cluster_version, digest(loaded.v2))
        if found != (entry.revision, entry.compacted, entry.version, entry.tree):
            raise Violation(f"{name} has revision, compact revision, version and tree {found} after {index}: {entry}")
        membership = loaded.membership
        picture = (tuple(membership.listed()), tuple(sorted(membership.removed)))
        if picture != truth.members_at(index):
            raise Violation(f"{name} has the members {picture} after {index}: {truth.members_at(index)}")
        self.has_keys_and_leases(name, loaded)
        self.quotas.check_loaded(name, loaded)

    def has_keys_and_leases(self, name: str, loaded: LoadedState) -> None:
        """Check the keys of a state, and the leases to which they are attached.

        Raises:
            Violation: they were different at its revision.
        """
        store, truth = loaded.store, self.truth
        self.has_state(name, store)
        for lease in loaded.lessor:
            hanging = {key for key, event in truth.live(store.revision).items() if event.lease == lease.id}
            if hanging != lease.keys:
                raise Violation(
                    f"{name} has the keys {sorted(lease.keys)} on a lease, and {sorted(hanging)} hang on it"
                )

    def has_state(self, name: str, store: Store) -> None:
        """Check that a store has exactly the keys that exist at its revision.

        Raises:
            Violation: it has others.
        """
        live = self.truth.live(store.revision)
        if list(store.index) != list(live):
            raise Violation(f"{name} has the keys {list(store.index)} at {store.revision}, and there are {list(live)}")
        for chunk in store.index.chunks:
            for key, encoded, numbers in zip(chunk.keys, chunk.pairs, NUMBERS.iter_unpack(chunk.numbers), strict=True):
                event = live[key]
                expected = (event.revision, event.create_revision, event.version, event.lease)
                packed, *others, value_bytes = numbers
                if (main_of(packed), *others) != expected or value_bytes != len(event.value):
                    raise Violation(f"{name} has {key!r} with {numbers}, and it is {event}")
                pair = encoded and KeyValue.FromString(encoded)
                found = pair and (pair.mod_revision, pair.create_revision, pair.version, pair.lease, pair.value)
                if found not in (None, (*expected, event.value)):
                    raise Violation(f"{name} has {key!r} as {pair}, and it is {event}")


def digest(directory: V2Store) -> int:
    """A checksum of the v2 store's tree, index and history."""
    nodes = [(node.path, node.value, node.created, node.modified, node.expires_ns) for node in directory.nodes()]
    events = [(event.index, event.action, event.node.key) for event in directory.hub.history.events]
    return crc32(repr((directory.index, nodes, events)).encode())
