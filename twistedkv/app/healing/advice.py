"""Who else may have the data of a member, and what the operator can do if nobody has."""

from __future__ import annotations

from contextlib import suppress

from twisted.logger import Logger

from twistedkv.app.platform import Platform
from twistedkv.config.options import Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft import confchange
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.messages import EntryType
from twistedkv.server.backup.archive import Archive
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.format import Recovered

_log = Logger()


def has_other_voters(wal: Recovered) -> bool:
    """Whether the cluster has another member that can lead, at the end of the log."""
    configuration = Configuration.of(wal.snapshot.conf_state)
    for entry in wal.entries:
        if entry.type is not EntryType.NORMAL:
            with suppress(confchange.ConfChangeError, ValueError):  # the cluster has ignored it, too
                configuration = configuration.changed(confchange.as_v2(confchange.decode(entry)))
    return bool(configuration.all_voters - {Metadata.FromString(wal.metadata).NodeID})


def how_to_restore(config: Config, platform: Platform, keyring: Keyring | None, wal: Recovered) -> str:
    """The end of a sentence that names the backup to restore. Blocks."""
    if not config.backup_dir:
        return "restore your newest backup with `tkv snapshot restore`; this member makes none without --backup-dir"
    cluster_id = Metadata.FromString(wal.metadata).ClusterID
    newest = ""
    try:
        backups = Archive(platform.backup_place(config), keyring=keyring).backups()
        own = [backup for backup in backups if int(backup.cluster, 16) == cluster_id]
        if own:
            newest = f", whose newest snapshot is {own[-1].name}"
    except Exception as error:  # of a directory or a bucket; the advice matters more
        _log.warn("cannot list the backups: {error}", error=error)
    command = f"tkv snapshot restore {config.backup_dir} --data-dir={config.data_dir} --name={config.name}"
    steps = f"move the data directory aside, run `{command}` with this member's options for keys, storage and peer URLs"
    return f"restore the backup in {config.backup_dir}{newest}: {steps}, and copy pki back"
