"""Restores backups into a database that can be compared with the original cluster."""

from twistedkv.config.options import Config
from twistedkv.server.backup.archive import BackupArchive, no_progress
from twistedkv.server.backup.replay import RestoredState, cluster_of, rebuilt
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.server.snapshot.load import open_etcd_file
from twistedkv.storage.backend import Backend


def restore_to(
    archive: BackupArchive, target: RestoreTarget, backend: Backend, config: Config, series: str = ""
) -> RestoredState:
    """Replace the content of an open database with the state at the target, with its members and applied index."""
    with rebuilt(archive, target, series, config, no_progress) as found, open_etcd_file(found.path) as file:
        backend.replace(file.batches(cluster_of(file), {}))
        return found.restored
