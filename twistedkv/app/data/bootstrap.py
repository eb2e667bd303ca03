"""Decides how a member without a WAL begins: in a new cluster, in a running one, or alone with its database."""

from twisted.logger import Logger

from twistedkv.app.data.urls import RECORD_NAME, former_storage, recorded_storage, without_password
from twistedkv.app.data.wal import missing_wal
from twistedkv.config.options import ClusterState, Config
from twistedkv.raft.messages import HardState
from twistedkv.server.bootstrap.plan import BootstrapPlan, force_new_cluster
from twistedkv.server.ids import META_CLUSTER, META_HISTORY, META_MEMBER
from twistedkv.state.apply import LoadedState
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.format import RecoveredLog

_log = Logger()


def plan_from_database(config: Config, loaded: LoadedState, location: WALLocation) -> BootstrapPlan | None:
    """The plan for a new WAL of a member that has lost its WAL; None if the member is new.

    Raises:
        BackendError: the member is not new, and may not continue without its WAL.
        BootstrapError: ``--force-new-cluster`` would fail.
    """
    _check_same_storage(config, location)
    meta, applied = loaded.meta, loaded.applied_meta
    if not (config.force_new_cluster and applied.index and META_MEMBER in meta):
        _check_new(config, loaded, location)
        return None
    member_id, cluster_id = int(meta[META_MEMBER], 16), int(meta[META_CLUSTER], 16)
    check_can_be_alone(config, loaded, RecoveredLog(snapshot=applied), member_id)
    _log.warn(
        "there is no log, so changes that were not in the database yet are lost: it is at index {index}",
        index=applied.index,
    )
    state = HardState(applied.term, commit=applied.index)
    return BootstrapPlan(member_id, cluster_id, (), state, {}, meta.get(META_HISTORY, b""))


def check_can_be_alone(config: Config, loaded: LoadedState, recovered: RecoveredLog, member_id: int) -> None:
    """Try ``--force-new-cluster`` without writing anything.

    Raises:
        BootstrapError: it would fail.
    """
    urls = tuple(map(str, config.initial_advertise_peer_urls))
    force_new_cluster(
        recovered.entries,
        recovered.hard_state,
        recovered.snapshot,
        loaded.membership,
        loaded.applied_meta.index,
        member_id,
        urls,
    )


def _check_same_storage(config: Config, location: WALLocation) -> None:
    """Check that a member without a WAL is started with the same database as the last time.

    If that is the database from before a move, ``--force-new-cluster`` would serve its outdated data.

    Raises:
        BackendError: the member had another database before.
    """
    if before := former_storage(config.data_dir, config.storage):
        raise BackendError(
            f"this member's data was in {before}, and there is no log in {location}; is --storage, --log-in-storage or "
            f"--wal-dir missing? To use {without_password(config.storage)} instead, delete "
            f"{config.data_dir / RECORD_NAME}"
        )


def _check_new(config: Config, loaded: LoadedState, location: WALLocation) -> None:
    """Check that a member without a WAL was never started, or gets its data from a cluster.

    Raises:
        BackendError: the member was started before.
    """
    if loaded.applied_meta.index:
        raise missing_wal(config, location)
    before = recorded_storage(config.data_dir)
    if before and config.initial_cluster_state is not ClusterState.EXISTING:
        raise BackendError(
            f"this member's data was in {before}, but that is empty now, and there is no log in {location}. Was it "
            "deleted, was a restore interrupted, or has PostgreSQL's search_path changed? To begin without data, "
            f"delete {config.data_dir / RECORD_NAME}"
        )
