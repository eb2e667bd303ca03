"""Finds out who else may have the data of a member under repair, and advises the operator if nobody has."""

import shlex
from contextlib import suppress
from typing import Final

from twisted.internet.defer import TimeoutError
from twisted.logger import Logger

from twistedkv.app.platform import Platform
from twistedkv.config.options import Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft import confchange
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.messages import EntryType
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import Backup
from twistedkv.server.backup.store import BackupError
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.format import RecoveredLog

LISTING_S: Final = 5.0

_ALL_MEMBERS: Final = "NAME1=PEER_URL1,NAME2=PEER_URL2,..."
_FOR_A_CLUSTER: Final = (
    ". Restore the same backup on every member, with the same --initial-cluster, which must list all members. "
    "Then start them without --join"
)

_log = Logger()


def has_other_voters(recovered: RecoveredLog) -> bool:
    """Whether the cluster has another member that can lead, at the end of the log."""
    return bool(_last_configuration(recovered).all_voters - {Metadata.FromString(recovered.metadata).NodeID})


def other_learners(recovered: RecoveredLog) -> frozenset[int]:
    """The learners and replicas at the end of the log, except this member."""
    return _last_configuration(recovered).learners - {Metadata.FromString(recovered.metadata).NodeID}


def _last_configuration(recovered: RecoveredLog) -> Configuration:
    configuration = Configuration.of(recovered.snapshot.conf_state)
    for entry in recovered.entries:
        if entry.type is not EntryType.NORMAL:
            with suppress(confchange.ConfChangeError, ValueError):  # The cluster has ignored this change, too.
                configuration = configuration.changed(confchange.as_v2(confchange.decode(entry)))
    return configuration


async def how_to_restore(config: Config, platform: Platform, keyring: Keyring | None, recovered: RecoveredLog) -> str:
    """Return advice that names the backup to restore, worded as the end of a sentence."""
    options, others, then = "", "keys, storage and peer URLs", ""
    if has_other_voters(recovered):
        options, others, then = f" {_cluster_options(config, recovered)}", "keys and storage", _FOR_A_CLUSTER
    if not config.backup_dir:
        command = f"tkv snapshot restore FILE --name={config.name}{options}" if options else "tkv snapshot restore FILE"
        return f"restore your newest backup with `{command}`; this member makes none without --backup-dir{then}"
    cluster_id = Metadata.FromString(recovered.metadata).ClusterID
    own = [backup for backup in await _list_backups(config, platform, keyring) if int(backup.cluster, 16) == cluster_id]
    newest = f", whose newest snapshot is {own[-1].name}" if own else ""
    words = [config.backup_dir, f"--data-dir={config.data_dir}", f"--name={config.name}"]
    command = f"tkv snapshot restore {shlex.join(words)}{options}"
    steps = f"move the data directory aside, run `{command}` with this member's options for {others}"
    # If the member has the CA's key, a restore revokes the member's keys.
    has_authority = (config.own_certificates_directory / "ca.key").exists()
    pki = "with --ca for its old pki" if has_authority else "copy pki back"
    return f"restore the backup in {config.backup_dir}{newest}: {steps}, and {pki}{then}"


def _cluster_options(config: Config, recovered: RecoveredLog) -> str:
    """The cluster options for a restore. Without them, each restored member is its own cluster, and accepts writes."""
    members, voters = _ALL_MEMBERS, _last_configuration(recovered).all_voters
    if len(config.initial_cluster) == len(voters):  # The list of members itself is in the corrupt database.
        members = str(config.initial_cluster)
    own = ",".join(map(str, config.initial_advertise_peer_urls))
    return f"--initial-cluster={members} --initial-advertise-peer-urls={own}"


async def _list_backups(config: Config, platform: Platform, keyring: Keyring | None) -> list[Backup]:
    """The backups; empty if their store fails or hangs. It may share the database's disk, and the repair must go on."""
    worker = platform.new_worker("backup")
    worker.start()
    try:
        listing = worker.run(lambda: BackupArchive(platform.backup_store(config), keyring).backups())
        return await listing.addTimeout(LISTING_S, platform.reactor)
    except (BackupError, TimeoutError) as error:
        reason = f"no answer for {LISTING_S:g} s" if isinstance(error, TimeoutError) else error
        _log.warn("cannot list the backups: {reason}", reason=reason)
        return []
    finally:
        worker.stop()  # Do not wait for the thread, which may hang.
