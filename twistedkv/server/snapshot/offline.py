"""Applies committed entries to a database outside of a running member."""

from contextlib import suppress
from typing import Any, Final

from twistedkv.errors import KVError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.scheduling.slices import Steps, asking, at_once
from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, Applier, LoadedState
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.records import record_changes
from twistedkv.state.v2.requests import decode_entry
from twistedkv.storage.backend import Backend, Bucket
from twistedkv.storage.mvcc.fetching import StorageQuery

_BATCH_BYTES: Final = 4 << 20


class OfflineApplier:
    """Applies entries like a member's apply queue, but without pauses and clients. All methods block.

    Args:
        loaded: the state in ``backend``.
        times: records when revisions were reached, if that is known.
    """

    def __init__(self, backend: Backend, loaded: LoadedState, times: TimeRecorder | None) -> None:
        self.applier = Applier.of(loaded)
        self._backend = backend
        self._times = times

    def apply(self, entry: Entry) -> None:
        """Apply the next entry."""
        applier = self.applier
        applier.applied_index, applier.applied_term = entry.index, entry.term
        with suppress(KVError, V2Error):  # The members have refused such an entry, too.
            self._carry_out(entry)
        if self._times is not None:
            self._times.record(applier.store.revision, entry.index)
        if applier.store.batch_bytes + applier.v2.hub.history.fresh_bytes > _BATCH_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the changes so far to the database."""
        applier, store = self.applier, self.applier.store
        record_changes(applier.v2, store.record)
        store.record(Bucket.META, META_APPLIED_INDEX, b"%d" % applier.applied_index)
        store.record(Bucket.META, META_APPLIED_TERM, b"%d" % applier.applied_term)
        batch = store.take_batch()
        if self._times is not None:
            batch.times = self._times.take()
        self._backend.write(batch)
        store.trash.clear()
        store.index.evict()

    def _carry_out(self, entry: Entry) -> None:
        if entry.type is EntryType.CONF_CHANGE:  # A membership change also counts in the index of the v2 store.
            with suppress(ValueError):
                self.applier.apply_conf_change(ConfChange.FromString(entry.data))
        elif entry.type is EntryType.NORMAL and entry.data:
            request = decode_entry(entry.data)
            if not isinstance(request, InternalRaftRequest):
                self.applier.apply_v2(request)
                return
            steps = self.applier.apply(request)
            if not isinstance(steps, ApplyResult):
                at_once(asking(steps, self._ask))

    def _ask(self, query: StorageQuery) -> Steps[Any]:
        yield
        self.flush()
        return query.run(self._backend)
