"""Reads the data directory of a stopped etcd member, version 3.4 or later, so that twistedkv can take its place.

The database has the keys as of some log entry. The members and the v2 store as of that entry are rebuilt: they are
loaded from the last snapshot file, and the entries after it that change them are applied. All later entries are copied
to the new member's log.

Source: etcd ``server/etcdserver/{bootstrap,server}.go``, ``server/etcdserver/api/snap/snapshotter.go``.
"""

from pathlib import Path

import google_crc32c

from twistedkv.errors import KVError
from twistedkv.pb.etcdfiles_pb2 import SavedSnapshot
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, Snapshot
from twistedkv.raft.messages import Entry, EntryType, HardState
from twistedkv.server.bootstrap.plan import BootstrapPlan
from twistedkv.server.etcdfiles.database import ClusterPart, EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.wal import read_wal
from twistedkv.state.apply import Alarms, Applier
from twistedkv.state.cluster.members import Membership
from twistedkv.state.lease import Lessor
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.requests import decode_entry
from twistedkv.state.v2.text import decode
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store

_OF_THE_CLUSTER = ("cluster_version_set", "cluster_member_attr_set")


def read_member(snapshots: Path, wal_dir: Path, file: EtcdFile) -> tuple[BootstrapPlan, ClusterPart]:
    """Read the member's identity, the end of its log, and the cluster's state as of its database.

    Args:
        snapshots: the member's directory ``member/snap``.
        wal_dir: usually ``member/wal``.
        file: the member's database.

    Raises:
        SnapshotCorruptError: a file is corrupt, or the files do not belong together.
        OSError: a file cannot be read.
    """
    applier = Applier(Store(KeyIndex(0)), Lessor(), Alarms(), Membership())
    _load_snapshot(snapshots, applier, file.index)
    begin = applier.applied_index

    def keep(entry: Entry) -> Entry:
        return entry if entry.index > file.index or _concerns_cluster(entry) else entry._replace(data=b"")

    wal = read_wal(wal_dir, begin, keep)
    count = file.index - begin
    if len(wal.entries) < count:
        raise SnapshotCorruptError(
            f"the database is at index {file.index}, but the log ends at {begin + len(wal.entries)}"
        )
    for entry in wal.entries[:count]:
        _apply(applier, entry)
    term, vote, commit = wal.hard_state
    plan = BootstrapPlan(
        wal.metadata.NodeID,
        wal.metadata.ClusterID,
        wal.entries[count:],
        HardState(term, vote, max(commit, file.index)),  # etcd writes the commit index only with the next entries.
        {},
    )
    version = applier.cluster_version or file.cluster_version
    cluster = ClusterPart(applier.describe(), applier.membership, version, applier.v2)
    return plan, cluster


def _load_snapshot(directory: Path, applier: Applier, index: int) -> None:
    """Load the newest valid snapshot file that is not newer than the database."""
    for path in sorted(directory.glob("*.snap"), reverse=True):
        saved = SavedSnapshot.FromString(path.read_bytes())
        if int(google_crc32c.value(saved.data)) != saved.crc:
            continue
        snapshot = Snapshot.FromString(saved.data)
        if snapshot.metadata.index > index:
            continue
        try:
            facts, applier.v2 = decode(snapshot.data)
        except ValueError as error:
            raise SnapshotCorruptError(f"{path} is damaged: {error}") from error
        applier.membership.restore(facts.membership)
        applier.cluster_version = facts.cluster_version
        applier.applied_index, applier.applied_term = snapshot.metadata.index, snapshot.metadata.term
        return


def _concerns_cluster(entry: Entry) -> bool:
    if entry.type is not EntryType.NORMAL or not entry.data:
        return True
    request = decode_entry(entry.data)
    return isinstance(request, Request) or any(map(request.HasField, _OF_THE_CLUSTER))


def _apply(applier: Applier, entry: Entry) -> None:
    """Apply an entry that concerns the cluster or v2 keys. Ignores requests that etcd refused, too."""
    applier.applied_index, applier.applied_term = entry.index, entry.term
    try:
        if entry.type is EntryType.CONF_CHANGE:
            applier.apply_conf_change(ConfChange.FromString(entry.data))
        elif entry.type is EntryType.NORMAL and entry.data:
            request = decode_entry(entry.data)
            if isinstance(request, InternalRaftRequest):
                applier.apply(request)
            else:
                applier.apply_v2(request)
    except KVError, V2Error, ValueError:
        return
