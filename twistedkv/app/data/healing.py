"""Replaces a damaged database. A note in the data directory lets the next start continue after a crash at any step.

1. ``note_damage`` writes the note, with the time. From then on, the database is not read again.
2. ``discard`` sets the database aside, and then empties the note.
3. The start fills the new database: from the member's log, or by :mod:`twistedkv.app.data.fetching`. Tables on a
   server cannot be set aside, so they stay until the data has arrived, and only then is the note emptied.
4. ``finish`` deletes the note, when the database is durable and continues the log.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.config.options import Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.privatefiles import replace_file, sync_directory
from twistedkv.raft import confchange
from twistedkv.raft.confchange import Configuration
from twistedkv.raft.messages import EntryType
from twistedkv.server.backup.archive import Archive, place_at
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.wal.format import Recovered

NOTE_NAME: Final = f"{DATABASE_NAME}.healing"

_log = Logger()


def note_damage(data_dir: Path, error: BaseException) -> None:
    """Record durably that the database is damaged. Blocks, as do all functions here."""
    replace_file(data_dir / NOTE_NAME, f"{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ} {error}".encode())


def read_note(data_dir: Path) -> str | None:
    """None if the member is not healing; empty if the damaged database is set aside already."""
    try:
        return (data_dir / NOTE_NAME).read_text(errors="replace")
    except FileNotFoundError:
        return None


def discard(config: Config, backend: Backend, wal: Recovered, note: str) -> bool:
    """Set the closed, damaged database aside, so that an empty one is opened next.

    Args:
        backend: without encryption, because the check of the keys would read the damaged data.

    Returns:
        False if it is still there, and open, because it cannot be set aside and may be the last copy of the data.

    Raises:
        BackendError: neither the log nor another member has the data. The database is left as it is.
    """
    time, _, reason = note.partition(" ")
    reason = reason.partition("; ")[0]  # without the advice, which is for a database that does not heal
    if wal.snapshot.index and (config.force_new_cluster or not _has_others(wal)):
        finish(config.data_dir)  # the operator may put a good copy in its place
        raise BackendError(f"{reason}; neither its log nor another member has all the data, so {_advice(config, wal)}")
    if set_aside := Capabilities.of(backend).set_aside:
        _log.warn("healing: {reason}; it is kept as {kept}", reason=reason, kept=set_aside(f"damaged-{time}"))
    else:
        _log.warn("healing: {reason}; replacing the member's tables, without keeping a copy", reason=reason)
        backend.open()
        if wal.snapshot.index:  # the same statement of an administrator may have damaged every member
            return False
        backend.replace(())
        backend.sync()
        backend.close()
    note_discarded(config.data_dir)
    return True


def note_discarded(data_dir: Path) -> None:
    """Record durably that the damaged data is gone."""
    replace_file(data_dir / NOTE_NAME, b"")


def finish(data_dir: Path) -> None:
    """Delete the note."""
    (data_dir / NOTE_NAME).unlink(missing_ok=True)
    sync_directory(data_dir)


def _has_others(wal: Recovered) -> bool:
    """Whether the cluster has another voter, which can lead, at the end of the log."""
    configuration = Configuration.of(wal.snapshot.conf_state)
    for entry in wal.entries:
        if entry.type is not EntryType.NORMAL:
            try:
                configuration = configuration.changed(confchange.as_v2(confchange.decode(entry)))
            except (confchange.ConfChangeError, ValueError):  # the cluster has ignored it, too
                continue
    return bool(configuration.all_voters - {Metadata.FromString(wal.metadata).NodeID})


def _advice(config: Config, wal: Recovered) -> str:
    if not config.backup_dir:
        return "restore your newest backup with `tkv snapshot restore`; this member makes none without --backup-dir"
    cluster, newest = Metadata.FromString(wal.metadata).ClusterID, ""
    try:
        archive = Archive(place_at(config.backup_dir), keyring=None)  # listing the backups needs no key
        own = [each for each in archive.backups() if int(each.cluster, 16) == cluster]
        newest = f", whose newest snapshot is {own[-1].name}" if own else ""
    except Exception as error:  # a directory or a bucket; the advice matters more
        _log.warn("cannot list the backups: {error}", error=error)
    command = f"tkv snapshot restore {config.backup_dir} --data-dir={config.data_dir} --name={config.name}"
    steps = f"move the data directory aside, run `{command}` with this member's options for keys, storage and peer URLs"
    return f"restore the backup in {config.backup_dir}{newest}: {steps}, and copy pki back"
