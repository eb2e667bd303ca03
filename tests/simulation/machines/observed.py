"""Subclasses of a member's parts that report their actions to the checks."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from tests.simulation.checks.raft import AppliedResult
from tests.simulation.checks.truth import V2Facts
from tests.simulation.machines.disk import SimulatedDisk
from twistedkv.errors import KVError
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.raft.messages import Entry, HardState
from twistedkv.scheduling.slices import Steps
from twistedkv.server.core.events import MemberEvents
from twistedkv.state.apply import Applier, LoadedState
from twistedkv.state.operations import Transaction
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Action, V2Event
from twistedkv.state.v2.requests import ValueSet
from twistedkv.storage.backend import BackendError, SyncFailedError, last_of
from twistedkv.storage.mvcc.spliced import SplicedSequence
from twistedkv.storage.wal.files import WAL


class ObservedLog(WAL):
    """A log that reports written entries, and measures its syncs in simulated time."""

    persists: Callable[[Sequence[Entry], int], None] | None = None
    writes: Callable[[], None] | None = None

    @property  # type: ignore[override]
    def sync_s(self) -> float:
        assert isinstance(self._disk, SimulatedDisk)
        return self._disk.sync_s

    @sync_s.setter
    def sync_s(self, value: float) -> None:
        """Ignores the real duration."""

    @property
    def synced_index(self) -> int:
        """The last index. The base class changes it only after a sync."""
        return self._last_index

    @property
    def synced_term(self) -> int:
        """The term of the last hard state that was synced."""
        return self._durable_state.term

    def has_synced(self, index: int, term: int) -> bool:
        """Whether this entry was synced, or a snapshot that replaces it."""
        return index <= self._snapshot.index or self._term(index) == term

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        self.report(entries)
        super().append(hard_state, entries)

    def _write(self, *record) -> None:
        if self.writes is not None:
            self.writes()
        super()._write(*record)

    def report(self, entries: Sequence[Entry]) -> None:
        """Report entries that follow those in the log."""
        if entries and self.persists is not None:
            before = entries[0].index - 1
            term = self._snapshot.term if before == self._snapshot.index else self._term(before)
            self.persists(entries, term or 0)


class ObservedApplier(Applier):
    """An applier that reports the result of each request."""

    outcome: Callable[[AppliedResult], None]

    def apply(self, request: InternalRaftRequest | PutRequest | Transaction) -> ApplyResult | Steps[ApplyResult]:
        entry = request if isinstance(request, InternalRaftRequest) else InternalRaftRequest()
        report = partial(self._report, entry, (self.applied_index, self.applied_term), last_of(self.store.revision))
        try:
            done = super().apply(request)
        except KVError as error:
            report(error)
            raise
        return report(done) if isinstance(done, ApplyResult) else self._observed(done, report)

    def _observed(self, steps, report):
        try:
            return report((yield from steps))
        except KVError as error:
            report(error)
            raise

    def _report(self, entry, applied, last_row, done):
        """Report a result. Its response may exist only on one member, so its client checks that."""
        self.applied_index, self.applied_term = applied  # as the queue does next
        store, changes_members = self.store, entry.HasField("cluster_member_attr_set")
        if isinstance(done, KVError):
            self.outcome(AppliedResult(repr(done), (), changes_members, 0))
        else:
            rows = tuple(
                row for row in SplicedSequence(store.batch.rows, store._later_rows, []) if row.revision > last_row
            )
            revoked = entry.lease_revoke.ID
            self.outcome(
                AppliedResult(str(done.revision), rows, changes_members, revoked, shuts_out=_shut_out_by(entry))
            )
        return done

    def apply_v2(self, request: Request | ValueSet) -> V2Event | None:
        try:
            event = super().apply_v2(request)
        except V2Error as error:
            self.outcome(AppliedResult(str(error), (), False, 0))
            raise
        return self._report_v2(request, event)

    def apply_large_v2(self, request: Request) -> Steps[V2Event | None]:
        event = yield from super().apply_large_v2(request)
        self.applied_index += 1  # as the queue does next
        return self._report_v2(request, event)

    def _report_v2(self, request: Request | ValueSet, event: V2Event | None) -> V2Event | None:
        facts = None
        if event is not None and event.action is not V2Action.GET:
            facts = V2Facts(event.index, event.action, event.node.key, event.node.value)
        method = "PUT" if isinstance(request, ValueSet) else request.Method
        self.outcome(AppliedResult(method, (), False, 0, facts))
        return event


def _shut_out_by(entry: InternalRaftRequest) -> str:
    """The user or role whose permissions an entry takes away; empty for other entries."""
    user = entry.auth_user_delete.name or entry.auth_user_revoke_role.name
    return user or entry.auth_role_delete.role or entry.auth_role_revoke_permission.role


class ObservedMemberEvents(MemberEvents):
    """Reports applied entries and installed snapshots."""

    applied_one: Callable[[], None]
    has_loaded: Callable[[LoadedState], None]

    def entry_applied(self, size_bytes: int) -> None:
        super().entry_applied(size_bytes)
        self.applied_one()

    def restored(self, loaded: LoadedState) -> None:
        self.has_loaded(loaded)
        super().restored(loaded)


@dataclass(frozen=True, slots=True)
class Parts:
    """The classes that processes use. Tests can replace them by faulty ones."""

    log: type[ObservedLog] = ObservedLog
    applier: type[ObservedApplier] = ObservedApplier
    events: type[ObservedMemberEvents] = ObservedMemberEvents
    sync_error: type[BackendError] = SyncFailedError  # of the database
