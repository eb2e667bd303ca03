"""Resolves the name in a command to a file, one object of a bucket, or a whole backup store."""

from pathlib import Path
from typing import NamedTuple

from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import COMPRESSED, DATABASE
from twistedkv.server.backup.s3 import SCHEME, S3Store
from twistedkv.server.backup.store import BackupError, BackupStore, DirectoryStore


class BackupLocation(NamedTuple):
    """A whole backup store, or a single snapshot in a bucket."""

    store: BackupStore
    name: str = ""  # The name of the single snapshot, or empty for a whole store.

    @property
    def is_whole_store(self) -> bool:
        """Whether this is a directory or a prefix in a bucket."""
        return not self.name


def locate(where: str, *, wants_store: bool) -> BackupLocation | None:
    """Resolve a path or an ``s3://`` URL; None for a path that is not a directory. May block.

    Args:
        wants_store: the command has an option that only makes sense for a whole backup store.

    Raises:
        BackupError: the URL is invalid, or ``wants_store`` is true and the bucket cannot be listed.
    """
    if not where.startswith(SCHEME):
        return BackupLocation(DirectoryStore(Path(where))) if Path(where).is_dir() else None
    whole = BackupLocation(S3Store(where))
    has_prefix = "/" in where.removeprefix(SCHEME)
    if not has_prefix or not where.endswith((DATABASE, COMPRESSED)):
        return whole
    folder, _, name = where.rpartition("/")
    return _resolve(whole, BackupLocation(S3Store(folder), name), wants_store=wants_store)


def _resolve(whole: BackupLocation, single: BackupLocation, *, wants_store: bool) -> BackupLocation:
    """Choose between the two meanings of a URL that ends like a snapshot, because a prefix may end like that, too.

    The URL means what the bucket has under that name. If the bucket has both or neither, ``wants_store`` decides.
    """
    try:
        has_object = single.store.size(single.name) is not None
        has_backups = bool(BackupArchive(whole.store, keyring=None).backups())  # Listing them needs no key.
    except BackupError:
        if wants_store:
            raise
        return single  # A user may be allowed to read or write one object, but not to list the bucket.
    if has_object == has_backups:
        return whole if wants_store else single
    return whole if has_backups else single
