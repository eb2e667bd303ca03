"""Loads a member's state from its database, at startup and after a snapshot was installed.

All functions block; call them on the storage thread.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Final

from google.protobuf.message import DecodeError
from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.errors import MustStopError
from twistedkv.raft.messages import Snapshot
from twistedkv.scheduling.slices import Steps
from twistedkv.server.etcdfiles.database import EtcdFile, SnapshotCorruptError
from twistedkv.server.etcdfiles.reader import SnapshotReader
from twistedkv.server.etcdfiles.writer import crc32c_of
from twistedkv.state.apply import CLUSTER_VERSION, DOWNGRADE, FEATURE_LEVEL, Alarms, LoadedState
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import FIRST_LEVEL, check_known
from twistedkv.state.cluster.members import Membership
from twistedkv.state.cluster.quotas import QuotaStore
from twistedkv.state.lease import Lessor, load_leases, min_ttl_s
from twistedkv.state.v2.records import META_DIRECTORY_INDEX, load_or_create
from twistedkv.storage.backend import Backend, Batch, Bucket, DamagedError, TimedBackend
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.encryption.database import needed_keys
from twistedkv.storage.encryption.scratch import ScratchFile, open_content
from twistedkv.storage.mvcc.consistency import check_store
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import META_COMPACTION_DONE, Store

# A standby must take over at once, so it leaves the check of a larger database to the background scan.
TAKEOVER_CHECK_ROWS: Final = 50_000
LOADING_BYTES: Final = 4 << 20  # The memory for the next page of keys, or for the rest of the start.

_log = Logger()


def load_state(backend: Backend, config: Config, keys: Store | None = None) -> LoadedState:
    """Load the whole state from an open database.

    Args:
        keys: the store with the database's keys, if they are loaded already.

    Raises:
        BackendError: the database cannot be read.
        DamagedError: it is corrupt.
        MustStopError: its keys do not fit in the memory limit.
        NewerClusterError: a later release of twistedkv has written it.
    """
    meta = backend.records(Bucket.META)
    needed_keys(meta, None)  # A backend that has the encryption keys hides their record.
    swept = int(meta.get(META_COMPACTION_DONE, b"0"))  # The rows of an unfinished compaction would be read, too.
    if keys is None or len(keys.index) + keys.revision - swept <= TAKEOVER_CHECK_ROWS:
        Capabilities.of(backend).quick_check()
    store = keys or load(backend, config.value_cache_bytes, cache_beside=_KeyRoom(config).cache_beside)
    check_store(backend, store)
    shortest_s = min_ttl_s(config.election_timeout_ms // config.heartbeat_interval_ms, config.heartbeat_interval_ms)
    lessor = Lessor(shortest_s, load_leases(backend.records(Bucket.LEASES)))
    lessor.reattach(store.index.leased())
    cluster = backend.records(Bucket.CLUSTER)
    members, removed = backend.records(Bucket.MEMBERS), backend.records(Bucket.MEMBERS_REMOVED)
    membership = Membership.from_records(members, removed, config.max_learners)
    version = cluster.get(CLUSTER_VERSION, b"").decode()
    nodes, events = dict(backend.records(Bucket.DIRECTORY)), dict(backend.records(Bucket.DIRECTORY_EVENTS))
    last_time = backend.last_time() if isinstance(backend, TimedBackend) else None
    try:
        v2_store = load_or_create(nodes, events, meta.get(META_DIRECTORY_INDEX), membership, version, consume=True)
        registry = CertificateRegistry(cluster)
        quotas = QuotaStore(cluster)
    except (ValueError, DecodeError) as error:
        raise DamagedError(f"the database is damaged: {error}") from error
    return LoadedState(
        store,
        lessor,
        Alarms(backend.records(Bucket.ALARMS)),
        membership,
        version,
        Downgrade.from_json(cluster.get(DOWNGRADE, b"{}")),
        v2_store,
        AuthStore(
            store.record, *(backend.records(bucket) for bucket in (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES))
        ),
        check_known(int(cluster.get(FEATURE_LEVEL, b"%d" % FIRST_LEVEL))),
        registry,
        quotas,
        meta,
        last_time.second if last_time else 0,
    )


@dataclass
class _KeyRoom:
    """Checks the memory while keys are loaded. In a cgroup, the kernel would kill the process without a message."""

    config: Config
    has_warned: bool = False

    def cache_beside(self, key_bytes: int) -> int:
        memory = self.config.memory
        if key_bytes > memory.room_bytes:
            if memory.free_bytes() < LOADING_BYTES:
                raise MustStopError(
                    f"the keys do not fit in memory: even without their values, they fill {memory}; raise the limit"
                )
            if not self.has_warned:
                self.has_warned = True
                _log.warn("the keys may not fit in {limit}; raise it, or the member may be killed", limit=str(memory))
        return self.config.cache_bytes_beside(key_bytes)


def check_snapshot_file(snapshot: Snapshot, path: Path, crc32c: int | None) -> Steps[None]:
    """Check a received snapshot by reading all of it, in steps.

    Args:
        crc32c: the file's checksum; ``None`` if the sender, such as etcd, did not give one.

    Raises:
        SnapshotCorruptError: the snapshot is corrupt.
        OSError: the file cannot be read.
    """
    with open_content(path) as file:
        if crc32c is not None and (found := (yield from crc32c_of(file))) != crc32c:
            raise SnapshotCorruptError(f"the database has the checksum {found:08x} and was sent with {crc32c:08x}")
        yield from SnapshotReader(_Content(file), snapshot.meta, snapshot.data).examine(is_intact=crc32c is not None)


@contextmanager
def read_snapshot(path: Path, snapshot: Snapshot, marks: Mapping[bytes, bytes]) -> Iterator[Iterator[Batch]]:
    """The rows and records that replace the whole content of our database; see :meth:`SnapshotReader.batches`.

    The state in memory must be replaced in the same reactor turn that learns of the new database. Otherwise requests
    that use both would mix two states.

    Raises:
        SnapshotCorruptError, OSError: see :func:`check_snapshot_file`; also while iterating.
    """
    with open_content(path) as file:
        yield SnapshotReader(_Content(file), snapshot.meta, snapshot.data).batches(marks)


@contextmanager
def open_etcd_file(path: Path) -> Iterator[EtcdFile]:
    """Open an etcd database file, such as a saved snapshot.

    Raises:
        SnapshotCorruptError, OSError: see :class:`EtcdFile`; also while reading.
    """
    with open_content(path) as file:
        yield EtcdFile(_Content(file))


class _Content:
    """An open file with the interface of ``bytes``, read on access.

    This is not an ``mmap``, because a read error would then kill the process instead of raising :class:`OSError`.
    """

    def __init__(self, file: IO[bytes]) -> None:
        raw = getattr(file, "raw", None)
        self._read = raw.read_at if isinstance(raw, ScratchFile) else partial(os.pread, file.fileno())
        self._size = file.seek(0, os.SEEK_END)

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, key: slice, /) -> bytes:
        start, stop, _ = key.indices(self._size)
        return self._read(max(0, stop - start), start)
