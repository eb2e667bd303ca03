"""Checks that a database and a WAL belong together, and to this member. All of them raise ``BackendError``."""

import os
import shlex
from collections.abc import Mapping

from twisted.logger import Logger

from twistedkv.app.data.urls import RECORD_NAME, former_storage, shown_storage, without_password
from twistedkv.app.hints import tkv
from twistedkv.config.options import Config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.server.ids import META_CLUSTER, META_HISTORY, META_MEMBER
from twistedkv.state.apply import META_APPLIED_INDEX, META_APPLIED_TERM, META_INSTALLED
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALLocation
from twistedkv.storage.wal.format import RecoveredLog

Meta = Mapping[bytes, bytes]  # The records of Bucket.META.

_log = Logger()


class MismatchError(BackendError):
    """The database does not belong to this WAL. It may be somebody's only copy, so the member must not replace it."""


class TooOldError(BackendError):
    """The database ends before its WAL begins."""

    def __init__(self, message: str, *, advice: str, is_empty: bool) -> None:
        super().__init__(message, advice=advice)
        self.is_empty = is_empty


def check_not_forgotten(config: Config, meta: Meta, recovered: RecoveredLog) -> None:
    """Check that a member that had its data in another database is not started with an empty or outdated one.

    Otherwise, the member would fill the wrong database from the WAL, or report that the WAL is too short.
    """
    before = former_storage(config.data_dir, config.storage)
    if before is None or not (recovered.entries or recovered.snapshot.index):
        return
    now, applied = without_password(config.storage), _number(meta, META_APPLIED_INDEX)
    if applied and applied >= recovered.snapshot.index:  # The database was moved, or its server has another name.
        if applied < recovered.hard_state.commit:
            _log.warn(
                "this member's data was in {before}; it is in {now} from now on, which gets the later changes from the "
                "log. If that is not what you want, check --storage",
                before=before,
                now=now,
            )
        return
    on_purpose = _how_to_copy(config, before, is_empty=not applied)
    if not recovered.snapshot.index:
        on_purpose += f", or delete {config.data_dir / RECORD_NAME} to have it filled from the log, which is complete"
    raise MismatchError(
        f"this member's data was in {before}, but {now} is {'outdated' if applied else 'empty'}; is --storage missing "
        f"or wrong? To use {now} from now on, {on_purpose}"
    )


def _how_to_copy(config: Config, before: str, *, is_empty: bool) -> str:
    """The command that copies the member's data from ``before`` to its storage. It has no password."""
    target = shown_storage(config.storage)
    words = ["storage", "copy", before, target.url]
    if config.config_file:
        words.append(f"--config-file={os.path.abspath(config.config_file)}")
    elif config.encryption_key_file:
        words.append(f"--encryption-key-file={os.path.abspath(config.encryption_key_file)}")
    # Commands may contain secrets. tkv finds them in the member's file and variables.
    has_secrets = not target.is_complete or config.storage_password_command or config.encryption_key_command
    missing = [] if before.startswith("sqlite:") else ["the first database's user and password"]
    if has_secrets and not config.config_file:
        missing.append("this member's password and commands, unless they are in variables")
    note = f" (add {' and '.join(missing)})" if missing else ""
    return f"{'' if is_empty else 'empty it, and '}run `{shlex.join([*tkv(), *words])}`{note} first"


def check_owner(config: Config, meta: Meta, recovered: RecoveredLog, location: WALLocation) -> None:
    """Check that database and WAL belong to one member, and were created together, or a replay would corrupt data."""
    storage, identity = without_password(config.storage), Metadata.FromString(recovered.metadata)
    owner, cluster = meta.get(META_MEMBER), meta.get(META_CLUSTER)
    if owner is not None and (owner, cluster) != (b"%x" % identity.NodeID, b"%x" % identity.ClusterID):
        raise MismatchError(
            f"{storage} belongs to member {owner.decode()} and not to {identity.NodeID:x}, whose log this is"
        )
    history = meta.get(META_HISTORY, b"")
    # An earlier release drops the ID when it installs a snapshot.
    is_unknown = not history and _number(meta, META_INSTALLED)
    if _number(meta, META_APPLIED_INDEX) and history != identity.History and not is_unknown:
        raise MismatchError(
            f"{storage} is not the database of this write-ahead log ({location}): one of them comes from a restore or "
            "a new start, and the other one is from before. Use the --data-dir and --storage that the restore was "
            "given. If the database's own log is lost, move this log away; the next start says how to continue"
        )


def is_ahead(meta: Meta, recovered: RecoveredLog) -> bool:
    """Whether the database has changes that the WAL has lost."""
    return _number(meta, META_APPLIED_INDEX) > recovered.last_index and not _is_installing(meta, recovered)


def check_continues(config: Config, meta: Meta, recovered: RecoveredLog) -> None:
    """Check that the WAL continues where the database ends, or can be made to.

    Raises:
        TooOldError: there is a gap between them.
        MismatchError: the WAL ends earlier, or has another entry there.
    """
    if _is_installing(meta, recovered) or (config.force_new_cluster and is_ahead(meta, recovered)):
        return
    storage, applied = without_password(config.storage), _number(meta, META_APPLIED_INDEX)
    if applied < recovered.snapshot.index:
        question = "" if applied else "Is --storage missing or wrong? "
        problem = (
            f"is too old for its write-ahead log: it is at index {applied}, and the log"
            if applied
            else "is empty or was deleted, and its write-ahead log"
        )
        raise TooOldError(
            f"{storage} {problem} has only what came after {recovered.snapshot.index}",
            advice=f"the member cannot start with it. {question}If other members have the data, "
            "remove this one from the cluster and add it again with an empty database and data directory; otherwise "
            "restore a later copy of the database",
            is_empty=not applied,
        )
    if applied > recovered.last_index:
        raise MismatchError(
            f"{storage} is newer than its write-ahead log: it is at index {applied}, the log at "
            f"{recovered.last_index}. The log is an old copy, or has lost its end, as in a dump that was inconsistent "
            "or restored only in part. If there is no better copy, replace this member or, if it is the only one, "
            "start it once with --force-new-cluster to continue from the database"
        )
    position = applied - recovered.snapshot.index
    in_log = recovered.entries[position - 1].term if position else recovered.snapshot.term
    in_database = _number(meta, META_APPLIED_TERM)
    if applied and in_log != in_database:
        raise MismatchError(
            f"{storage} is not the database of this write-ahead log: entry {applied} has term {in_database} there and "
            f"{in_log} in the log, because this member has run with copies of its data; use both from one copy"
        )


def _is_installing(meta: Meta, recovered: RecoveredLog) -> bool:
    """Whether the database has a snapshot that the WAL does not know of yet."""
    return recovered.snapshot.index < _number(meta, META_INSTALLED) == _number(meta, META_APPLIED_INDEX)


def _number(meta: Meta, name: bytes) -> int:
    return int(meta.get(name, b"0"))
