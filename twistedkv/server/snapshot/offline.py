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
    """

    def __init__(self, backend: Backend, loaded: LoadedState) -> None:
        self.applier = Applier.of(loaded)
        self._backend = backend
        self._times = TimeRecorder(loaded.store, now=lambda: 0, is_prompt=lambda: False)
        self._times.begin(loaded)

    def apply(self, entry: Entry, second: int = 0, is_exact: bool = False) -> None:
        """Apply the next entry.

        Args:
            second: when a member has applied it; 0 if that is unknown.
            is_exact: whether the member has applied it promptly.
        """
        applier, times = self.applier, self._times
        times.now, times.is_prompt = lambda: second, lambda: is_exact
        times.enter(entry.data)
        applier.applied_index, applier.applied_term = entry.index, entry.term
        with suppress(KVError, V2Error):  # The members have refused such an entry, too.
            self._carry_out(entry)
        times.record()
        if applier.store.batch_bytes + applier.v2.hub.history.fresh_bytes > _BATCH_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the changes so far to the database."""
        applier, store = self.applier, self.applier.store
        record_changes(applier.v2, store.record)
        store.record(Bucket.META, META_APPLIED_INDEX, b"%d" % applier.applied_index)
        store.record(Bucket.META, META_APPLIED_TERM, b"%d" % applier.applied_term)
        batch = store.take_batch()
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
