"""Creates the data of a member from an etcd database file.

A restored cluster has the snapshot's keys with their history, its leases, alarms and users, and the v2 keys and v2
users if twistedkv has written it. It has new members with new ids. Their effect is already in the database, and the log
starts after the entries that add them. So a member that joins later gets a snapshot, not a log that lacks the restored
keys. It also begins a new series, so that it never deletes the backups from before the restore.

Source: etcd ``etcdutl/snapshot/v3_snapshot.go``, Restore.
"""

from collections.abc import Iterator, Mapping
from typing import Final, Protocol

from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.server.bootstrap.firststart import create_wal
from twistedkv.server.bootstrap.plan import BootstrapPlan
from twistedkv.server.etcdfiles.database import ClusterPart, EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.saved import OnProgress
from twistedkv.server.ids import new_history, owner_records
from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.clusternodes import create_nodes
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import Backend, Batch, Bucket
from twistedkv.storage.wal.base import WALLocation

META_ORIGIN: Final = b"origin"
"""In ``Bucket.META`` after a restore or an import: the applied index then, a space, and a hash of what was restored."""

ROW_BYTES: Final = 50  # The approximate size of a row in the file without key and value, for progress reports.
_MAX_V2_INDEX: Final = 1 << 63  # The index is stored in 64 bits, and needs room to grow.


class MemberDataSource(Protocol):
    """The data that a member is created from. :class:`EtcdFile` describes the methods."""

    @property
    def size_bytes(self) -> int: ...

    def v2_store(self) -> V2Store: ...

    def batches(self, cluster: ClusterPart, marks: Mapping[bytes, bytes], bump_revision: int) -> Iterator[Batch]: ...


class WithRecords:
    """A :class:`MemberDataSource` with changed records of ``Bucket.CLUSTER``. The value None deletes a record."""

    def __init__(self, source: MemberDataSource, changes: Mapping[bytes, bytes | None]) -> None:
        self._source = source
        self._changes = changes

    @property
    def size_bytes(self) -> int:
        return self._source.size_bytes

    def v2_store(self) -> V2Store:
        return self._source.v2_store()

    def batches(self, cluster: ClusterPart, marks: Mapping[bytes, bytes], bump_revision: int) -> Iterator[Batch]:
        changed = {(Bucket.CLUSTER, key) for key in self._changes}
        added = {(Bucket.CLUSTER, key): value for key, value in self._changes.items() if value is not None}
        if added:
            yield Batch(records=dict(added))
        for batch in self._source.batches(cluster, marks, bump_revision):
            for key in changed.intersection(batch.records):
                del batch.records[key]
            yield batch


def begin_anew(plan: BootstrapPlan, source: MemberDataSource, bump_revision: int) -> tuple[BootstrapPlan, ClusterPart]:
    """Move the effect of a new cluster's first entries, which add its members, from the log to the database.

    Args:
        bump_revision: also raises the index of the v2 store, which clients remember as they do revisions.

    Raises:
        SnapshotCorruptError: the v2 keys in ``source`` are corrupt.
    """
    members = Membership()
    for entry in plan.entries:
        members.apply(ConfChange.FromString(entry.data))
    meta = SnapshotMeta(plan.hard_state.commit, plan.hard_state.term, members.conf_state())
    v2_store = source.v2_store()
    v2_store.index += bump_revision
    if v2_store.index > _MAX_V2_INDEX:
        raise SnapshotCorruptError(f"v2 index {v2_store.index} would be too high; the highest is {_MAX_V2_INDEX}")
    create_nodes(v2_store, members, "")
    return plan._replace(entries=()), ClusterPart(meta, members, "", v2_store)


def try_restore(file: EtcdFile, progress: OnProgress) -> None:
    """Convert a file as a restore does, but write nothing.

    Raises:
        SnapshotCorruptError: a restore would reject it.
    """
    _, cluster = begin_anew(BootstrapPlan(0, 0, (), HardState(), {}), file, 0)
    for _batch in observed(file.batches(cluster, {}), file.size_bytes, progress):
        pass


def write_member(
    source: MemberDataSource,
    cluster: ClusterPart,
    plan: BootstrapPlan,
    backend: Backend,
    wal: WALLocation,
    bump_revision: int,
    origin: bytes,
    progress: OnProgress,
) -> None:
    """Write a member's database and WAL. Blocks. After an error both are empty again.

    Args:
        plan: the member's identity, and the log after the state in ``source``.
        backend: an open database, whose content is replaced.
        wal: where to create the WAL, which must not exist.
        bump_revision: see :meth:`EtcdFile.batches`.
        origin: the value of :data:`META_ORIGIN`.

    Raises:
        BackendError: the database cannot be written.
        SnapshotCorruptError: the file is corrupt.
        OSError, WALError: the file cannot be read, or the WAL cannot be written.
    """
    plan = plan._replace(history=new_history())
    marks = owner_records(plan.member_id, plan.cluster_id, plan.history) | {META_ORIGIN: origin}
    backend.replace(observed(source.batches(cluster, marks, bump_revision), source.size_bytes, progress))
    try:
        backend.sync()
        create_wal(wal, plan, cluster.meta)
    except BaseException:
        backend.replace(())
        raise


def observed(batches: Iterator[Batch], total: int, progress: OnProgress) -> Iterator[Batch]:
    """The batches of a file with ``total`` bytes; reports the progress after each."""
    done = 0
    for batch in batches:
        yield batch
        done += sum(len(row.key) + len(row.value) + ROW_BYTES for row in batch.rows)
        progress(done, total)
