"""Restores backups to a point in time, or a single snapshot, and verifies a backup by such a restore."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Final

from twistedkv.app.data.offline import locked_database, plan_cluster
from twistedkv.app.restore.newmember import restore_member
from twistedkv.app.restore.trustplan import RestoredTrust
from twistedkv.app.restore.trustsources import SnapshotOrigin, trust_for
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.server.backup.archive import BackupArchive, FetchedSnapshot, no_progress
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.manual import open_snapshot
from twistedkv.server.backup.replay import RebuiltSnapshot, RestoredState, rebuilt
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RecoveryWindow, RestoreTarget, recovery_windows
from twistedkv.server.etcdfiles.saved import OnProgress, verify_checksum
from twistedkv.server.snapshot.load import load_state
from twistedkv.storage.keyring import Keyring

_BUMP: Final = 1_000_000_000  # Far more revisions than a cluster makes between a backup and its loss.
_VERIFY_ATTEMPTS: Final = 3  # Members may delete old backups while they are read.
_VERIFY_OPTIONS: Final = {"allow-plaintext": "true", "value-cache-bytes": "8MiB"}

ProgressDisplay = Callable[[str], AbstractContextManager[OnProgress]]
"""Returns a context manager for one phase of a restore, given the name of that phase."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSource:
    """The backups or the single snapshot to restore, and the point in time."""

    name: str  # A path or a URL, as it was given.
    location: BackupLocation | None = None  # None for a file or a stream
    stream: IO[bytes] | None = None  # If this is set, it is read instead of the file ``name``.
    target: RestoreTarget = field(default_factory=RestoreTarget)
    series: str = ""  # The series to restore; empty for the series that has the target.
    keyring: Keyring | None = None  # The keys that decrypt the backup, and encrypt the restored data.
    ca: Path | None = None  # A directory with the CA and its key.
    check_hash: bool = True  # Whether to verify the checksum of a single snapshot.

    @property
    def archive(self) -> BackupArchive | None:
        """All backups in the directory or bucket; None for a single snapshot."""
        return (
            BackupArchive(self.location.store, self.keyring) if self.location and self.location.is_whole_store else None
        )


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """A backup, and the member to create from it."""

    source: BackupSource
    options: Mapping[str, str]  # The member's options, by flag.
    bump_revision: int | None = None  # 0 for an exact copy; None to exceed all revisions that clients have seen.
    has_none_started: bool = False  # Whether none of the other members of the new cluster has been started.


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The member that a restore has created, its point in time, and its trust."""

    config: Config
    restored: RestoredState | None  # None for a single snapshot
    trust: RestoredTrust
    bump_revision: int
    highest_revision: int  # The highest revision in all series at the backup location.
    newest_s: float  # The latest time to which the restored series can be restored; 0 for a single snapshot.


@dataclass(frozen=True, slots=True)
class VerifyResult:
    """The result of a test restore, and the data that its member has loaded."""

    restore: RestoreResult
    revision: int
    key_count: int


def _no_display(phase: str) -> AbstractContextManager[OnProgress]:
    return nullcontext(no_progress)


def restore(request: RestoreRequest, progress: ProgressDisplay = _no_display) -> RestoreResult:
    """Create a member of a new cluster from a backup. After an error nothing is left.

    Raises:
        AmbiguousError: several series or points in time could be meant. Nothing has been fetched yet.
        BackupError, SnapshotCorruptError: the backup is incomplete or corrupt, or cannot be read.
        CertificateFileError: the CA cannot be used.
        ConfigError, BootstrapError: the options are invalid.
        DataDirectoryError, BackendError, WALError, OSError: there is data already, or it cannot be written.
    """
    return _restore(request, progress, writes_certificates=True)


def verify(source: BackupSource, progress: ProgressDisplay = _no_display) -> VerifyResult:
    """Restore a member in a temporary directory, load its data as at startup, and delete it.

    A backup is restorable if this raises none of the errors of :func:`restore`.
    """
    if archive := source.archive:
        for _ in range(_VERIFY_ATTEMPTS - 1):
            before = set(archive.backups())
            try:
                return _verify_once(source, progress)
            except BackupError:
                if before == set(archive.backups()):
                    raise
    return _verify_once(source, progress)


def _verify_once(source: BackupSource, progress: ProgressDisplay) -> VerifyResult:
    with TemporaryDirectory(prefix="twistedkv-verify-") as directory:
        request = RestoreRequest(source, _VERIFY_OPTIONS | {"data-dir": directory}, bump_revision=0)
        result = _restore(request, progress, writes_certificates=False)  # The CA's key must not be written to TMPDIR.
        with locked_database(result.config, source.keyring) as backend:
            store = load_state(backend, result.config).store
            return VerifyResult(result, store.revision, len(store.index))


def _restore(request: RestoreRequest, progress: ProgressDisplay, *, writes_certificates: bool) -> RestoreResult:
    source, options = request.source, dict(request.options)
    wal_dir = Path(options.pop("wal-dir")) if "wal-dir" in options else None
    config = load_config(options, {})
    token = config.initial_cluster_token
    restored = origin = None
    windows: list[RecoveryWindow] = []
    snapshot: FetchedSnapshot | RebuiltSnapshot
    with ExitStack() as opened:
        if archive := source.archive:
            plan_cluster(config, wal_dir)  # Check the options first, because fetching a snapshot can take long.
            with progress("Replaying") as report:
                snapshot = opened.enter_context(rebuilt(archive, source.target, source.series, config, report))
            restored = snapshot.restored
            is_newest = source.target == RestoreTarget()
            origin = SnapshotOrigin(
                archive, restored.series, is_newest, may_have_own_series=not request.has_none_started
            )
            # Members that were restored to different points in time get different cluster IDs, and so refuse each
            # other.
            token += f"-{restored.series}-{restored.point.last or restored.point.time_ms}"
            windows = recovery_windows(archive)
        else:
            snapshot = opened.enter_context(open_snapshot(source.name, source.location, source.stream, source.keyring))
        report = opened.enter_context(progress("Restoring"))
        if source.check_hash and restored is None:  # rebuilt() has verified its snapshot
            verify_checksum(snapshot.path, report)
        trust = trust_for(config, snapshot.path, snapshot.authority, origin=origin, ca=source.ca)
        highest_revision = max((window.end.revision for window in windows), default=0)
        bump = _BUMP if request.bump_revision is None else request.bump_revision
        # Exceed the series of earlier restores, unless a started member of this one may have written a series already.
        if request.bump_revision is None and restored and (request.has_none_started or not config.has_others):
            bump += _BUMP * round((highest_revision - restored.point.revision) / _BUMP)
        # Members whose revisions or registries differ would apply a change differently, so they must refuse each other.
        token += f"+{bump}" if bump and config.has_others else ""
        config = load_config(options | {"initial-cluster-token": token + trust.digest}, {})
        written = trust if writes_certificates else replace(trust, files={})
        restore_member(
            config, snapshot.path, wal_dir, source.keyring, bump_revision=bump, progress=report, trust=written
        )
    ends_ms = [
        window.end.time_ms for window in windows if window.snapshots and restored and window.series == restored.series
    ]
    return RestoreResult(config, restored, trust, bump, highest_revision, max(ends_ms, default=0) / 1000)
