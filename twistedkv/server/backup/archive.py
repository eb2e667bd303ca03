"""Writes, lists, reads and deletes the backups in a backup store, with compression and encryption.

:mod:`twistedkv.server.backup.names` describes the objects.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from twistedkv.config.types import RetentionPolicy
from twistedkv.server.backup.names import (
    BEFORE_BASES,
    COMPRESSED,
    Backup,
    BaseSnapshot,
    LogSegment,
    PendingSnapshot,
    before_segments,
    folder_of,
)
from twistedkv.server.backup.retention import bases_in, select_snapshots, surplus_changes
from twistedkv.server.backup.s3 import SCHEME, S3Store
from twistedkv.server.backup.store import (
    INCOMPLETE,
    PART_BYTES,
    BackupError,
    BackupStore,
    DamagedBackupError,
    DirectoryStore,
    explained,
)
from twistedkv.storage.encryption.scratch import temporary_file
from twistedkv.storage.encryption.streams import AUTHORITY_CERTIFICATES, AUTHORITY_KEY, opened_stream, sealed_stream
from twistedkv.storage.keyring import Keyring, MissingKeyError

_GZIP: Final = 31  # zlib's wbits for the gzip format, which has a CRC-32.
_STORE: Final = 0  # zlib's level without compression.
_FAST: Final = 1  # zlib's fastest level with compression.
_SAMPLE_BYTES: Final = 16 << 10
_WORTHWHILE: Final = 0.8  # A part is compressed if a sample of it shrinks below this share of its size.


class SeriesListing(NamedTuple):
    """The base snapshots and log segments in the folder of a series, both ascending."""

    bases: list[BaseSnapshot]
    segments: list[LogSegment]


class FetchedSnapshot(NamedTuple):
    """A snapshot in a temporary file."""

    path: Path
    authority: dict[str, str]  # The files of the CA by name. Only an encrypted snapshot can have them.


def open_store(where: str) -> BackupStore:
    """Return the backup store for an ``s3://`` URL or a directory's path."""
    return S3Store(where) if where.startswith(SCHEME) else DirectoryStore(Path(where))


class BackupArchive:
    """The backups in a backup store. Other objects there are ignored.

    All methods block, and raise :class:`BackupError`.

    Args:
        keyring: encrypts what is written; None for no encryption. Objects without encryption can always be read.
        certificates: the directory with the CA that encrypted snapshots include.
    """

    def __init__(self, store: BackupStore, keyring: Keyring | None, certificates: Path | None = None) -> None:
        self.store = store
        self.keyring = keyring
        self._certificates = certificates

    # --- the content of objects --------------------------------------------------------------------------

    def write(
        self, name: str, parts: Iterable[bytes], reread: bool = True, authority: Mapping[str, str] | None = None
    ) -> None:
        """Store an object, compressed if its name says so, and then encrypted; see :meth:`BackupStore.write`.

        Args:
            authority: files of the CA, which are stored only with encryption. For a snapshot, the files of the member's
                own CA are stored instead.
        """
        if name.endswith(COMPRESSED):
            parts = _compressed(parts)
        if self.keyring is not None:
            if Backup.named(name) is not None:
                authority = self._own_authority()
            parts = sealed_stream(self.keyring, parts, authority or {})
        self.store.write(name, parts, reread)

    def read(self, name: str, authority: dict[str, str] | None = None) -> Iterator[bytes]:
        """Return the content of an object, decrypted and decompressed. Corruption may show only after the last part.

        Args:
            authority: is filled with the files of the CA, if the object has them.
        """
        path = f"{self.store}/{name}"
        parts = opened_stream(self.keyring, self.store.read(name), path, {} if authority is None else authority)
        if name.endswith(COMPRESSED):
            parts = _decompressed(parts)
        try:
            yield from parts
        except MissingKeyError as error:
            raise BackupError(str(error)) from error
        except (zlib.error, ValueError) as error:
            raise DamagedBackupError(f"{path} is damaged: {error}") from error

    @contextmanager
    def fetched(self, name: str, progress: Callable[[int, int], None]) -> Iterator[FetchedSnapshot]:
        """The content of a snapshot in a temporary file without a name.

        Raises:
            OSError: that file cannot be written.
        """
        authority: dict[str, str] = {}
        with temporary_file(is_encrypted=self.keyring is not None) as file:
            for part in self.read(name, authority):
                file.write(part)
                progress(file.tell(), 0)
            yield FetchedSnapshot(path_of(file), authority)

    def _own_authority(self) -> dict[str, str]:
        """The files of the member's CA; none if it has no CA of its own, or lacks the CA's key."""
        if self._certificates is None:
            return {}
        with explained(self._certificates):
            files = authority_files(self._certificates)
        return files if files.keys() >= {AUTHORITY_CERTIFICATES, AUTHORITY_KEY} else {}

    # --- snapshots and changes ---------------------------------------------------------------------------

    def add(self, snapshot: PendingSnapshot, parts: Iterable[bytes]) -> Backup:
        """Store a snapshot and the marker of its position in the log, the :class:`BaseSnapshot`.

        Args:
            parts: the database and its SHA-256.
        """
        backup = snapshot.as_backup(is_compressed=self.store.wants_compression)
        self.write(backup.name, parts)
        if snapshot.series:
            base = BaseSnapshot(last=snapshot.last, time_ms=int(snapshot.done_s * 1000), snapshot=backup.name)
            self.store.write(folder_of(snapshot.series) + base.name, (), reread=False)
        return backup

    def backups(self) -> list[Backup]:
        """The complete snapshots of all clusters, sorted by the times in their names, which may be wrong.

        Both compressed and uncompressed snapshots are listed, because the backup store may be a copy of another kind of
        store.
        """
        found = [
            backup for backup in map(Backup.named, self.store.names()) if backup is not None and backup.is_complete
        ]
        found.sort(key=lambda backup: backup.is_compressed == self.store.wants_compression)  # The original wins.
        return sorted({backup.plain_name: backup for backup in found}.values())

    def changes(self, series: str) -> SeriesListing:
        """All bases and segments of a series."""
        return self._changes(series, after="")

    def segments(self, series: str, reaching: int) -> list[LogSegment]:
        """The segments of a series that end at the index ``reaching`` or later, ascending."""
        return self._changes(series, after=before_segments(reaching)).segments

    def bases(self, series: str) -> list[BaseSnapshot]:
        """The bases of a series, ascending. This does not list the segments, of which there may be thousands."""
        return self._changes(series, after=BEFORE_BASES).bases

    def _snapshots(self) -> list[Backup]:
        """The snapshots that may be deleted, also the incomplete ones."""
        found = [backup for backup in map(Backup.named, self.store.names()) if backup is not None]
        # A snapshot with the other ending is a copy that somebody has packed or unpacked.
        return sorted(backup for backup in found if backup.is_compressed == self.store.wants_compression)

    def _changes(self, series: str, after: str) -> SeriesListing:
        listed = self.store.names(folder_of(series), after) if series else []
        names = [name for name in listed if not name.endswith(INCOMPLETE)]
        bases = [base for base in map(BaseSnapshot.named, names) if base is not None]
        segments = [segment for segment in map(LogSegment.named, names) if segment is not None]
        return SeriesListing(sorted(bases), segments)

    # --- deleting ----------------------------------------------------------------------------------------

    def delete_incomplete(self, member_id: int, series: str) -> None:
        """Delete the incomplete snapshots of a member. Call this before the member writes its first one."""
        for backup in self._snapshots():
            is_own = backup.member == f"{member_id:x}" and backup.series == series
            if is_own and not backup.is_complete:
                self.store.delete(backup.name)

    def prune(self, newest: Backup, policy: RetentionPolicy) -> None:
        """Delete the objects that the series of ``newest`` no longer needs.

        If a deletion fails, the other objects are still tried, and then the first error is raised.
        """
        snapshots = self._snapshots()
        folder = folder_of(newest.series)
        names = self.store.names(folder) if newest.series else []
        decision = select_snapshots(snapshots, bases_in(names), newest, policy)
        surplus = decision.surplus + [folder + name for name in surplus_changes(names, newest, decision)]
        errors = []
        for name in surplus:
            try:
                self.store.delete(name)
            except BackupError as error:
                errors.append(error)
            if len(errors) > len(snapshots):  # The backup store is down, and thousands of attempts would take hours.
                break
        if errors:
            raise errors[0]


def authority_files(directory: Path) -> dict[str, str]:
    """The CA's files in a ``pki`` directory, by name: its certificate and key, and all certificates without a key.

    Raises:
        OSError: a file cannot be read. A missing directory is not an error.
    """
    further = [path.name for path in directory.glob("*.crt") if not path.with_suffix(".key").exists()]
    files = {}
    for name in (*sorted(further), AUTHORITY_CERTIFICATES, AUTHORITY_KEY):  # A new CA's key is saved first.
        with suppress(FileNotFoundError):
            files[name] = (directory / name).read_text("latin-1")
    return files


def path_of(file: IO[bytes]) -> Path:
    """Flush a file that has no name, and return a path through which it can be read."""
    file.flush()
    return Path(f"/dev/fd/{file.fileno()}")


def no_progress(done: int, total: int) -> None:
    """Ignore a progress report, for callers that show none."""


def _compressed(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Encode each part as a gzip member.

    A part that hardly shrinks, such as encrypted values, is stored without compression, to save CPU time.
    """
    for part in parts:
        middle = len(part) // 2
        sample = part[middle : middle + _SAMPLE_BYTES]
        shrinks = len(zlib.compress(sample, _FAST)) < _WORTHWHILE * len(sample)
        yield zlib.compress(part, _FAST if shrinks else _STORE, _GZIP)


def _decompressed(parts: Iterable[bytes]) -> Iterator[bytes]:
    member = zlib.decompressobj(_GZIP)
    for part in parts:
        while part:
            if member.eof:
                member = zlib.decompressobj(_GZIP)
            yield member.decompress(part, PART_BYTES)  # The output is limited, because a part can grow a thousandfold.
            part = member.unused_data if member.eof else member.unconsumed_tail
    if not member.eof:
        raise zlib.error("it ends too early")
