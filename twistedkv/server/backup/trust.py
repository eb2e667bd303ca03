"""Backs up the cluster's current trust data: its CAs, their keys, and the revoked keys.

A snapshot has the trust of its own point in time, but a restore to any point needs the latest. So each member writes a
*trust file* within seconds of a change, and deletes its earlier ones. Its name in the folder of the series is
``trust-INDEX-MEMBER``, and it has a line with a SHA-256, and then JSON. The CA's key is only in the head of an
encrypted file, as in a snapshot. :mod:`twistedkv.app.restore.trustplan` decides what a restore makes of it.
"""

import hashlib
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.pb.certificates_pb2 import Record
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.backup.archive import BackupArchive, authority_files
from twistedkv.server.backup.names import folder_of
from twistedkv.server.backup.store import BackupError, StoreAccessError, explained
from twistedkv.server.etcdfiles.database import EtcdFile, SnapshotCorruptError
from twistedkv.server.parts import ClusterParts
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import FEATURE_LEVEL, Applier
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.levels import FIRST_LEVEL
from twistedkv.storage.encryption.streams import AUTHORITY_KEY

CHECK_S: Final = 1.0
RETRY_S: Final = 2.0
# The time between two checks that the file still exists. A rule of the bucket may delete old objects.
RECHECK_S: Final = 600.0
STOP_S: Final = 2.0  # The time allowed for writing the last file.

REVOKED: Final = "revoked"
MEMBER_CERTIFICATES: Final = ("server.crt", "peer.crt")

_FORMAT: Final = 1
_PREFIX: Final = "trust-"
_NAME: Final = re.compile(rf"{_PREFIX}(?P<index>\d+)-(?P<member>[0-9a-f]{{1,16}})")

_log = Logger()


@dataclass(frozen=True, slots=True, repr=False)
class TrustCopy:
    """The CAs and revocations of a cluster, as known to one member, snapshot or directory."""

    records: Mapping[bytes, Record]  # The records of the certificate registry, by their keys in the database.
    files: Mapping[str, str]  # Some of the files that pki_files() returns.
    feature_level: int = FIRST_LEVEL

    @classmethod
    def in_snapshot(cls, file: EtcdFile, authority: Mapping[str, str]) -> TrustCopy:
        """The trust data as of a snapshot. ``authority`` has the files from the head of an encrypted snapshot."""
        stored = dict(file.items("cluster"))
        try:
            level = int(stored.get(FEATURE_LEVEL, FIRST_LEVEL))
            return cls(CertificateRegistry(stored).records(), authority, level)
        except (DecodeError, ValueError) as error:
            raise SnapshotCorruptError(f"bucket cluster is damaged: {error}") from error


class TrustFile(NamedTuple):
    """The name of a trust file. The files of a series sort by their position in the log."""

    last: int  # The index of the last applied entry.
    member: int  # The ID of the member that wrote the file.
    series: str

    @property
    def name(self) -> str:
        """The name in the backup store."""
        return f"{folder_of(self.series)}{_PREFIX}{self.last}-{self.member:x}"


def pki_files(directory: Path) -> dict[str, str]:
    """The files of the CA in a directory, the revoked keys, and the member's certificates, as far as they exist.

    Raises:
        OSError: a file cannot be read.
    """
    files = authority_files(directory)
    for name in (REVOKED, *MEMBER_CERTIFICATES):
        with suppress(FileNotFoundError):
            files[name] = (directory / name).read_text("latin-1")
    return files


def trust_files(archive: BackupArchive, series: str) -> list[TrustFile]:
    """The trust files of a series, oldest first. Earlier releases have written none."""
    matches = map(_NAME.fullmatch, archive.store.names(folder_of(series), after=_PREFIX))
    return sorted(TrustFile(int(match["index"]), int(match["member"], 16), series) for match in matches if match)


def write_trust(archive: BackupArchive, file: TrustFile, copy: TrustCopy) -> None:
    """Store a trust file. Without encryption, the CA's key is left out."""
    records = {key.decode(): b64encode(record.SerializeToString()).decode() for key, record in copy.records.items()}
    public = dict(copy.files)
    secret = {AUTHORITY_KEY: public.pop(AUTHORITY_KEY)} if AUTHORITY_KEY in public else {}
    content = {"format": _FORMAT, "name": file.name, "level": copy.feature_level, "records": records, "files": public}
    text = json.dumps(content).encode()
    archive.write(file.name, [_checksum(text), b"\n", text], authority=secret)


def read_trust(archive: BackupArchive, file: TrustFile) -> TrustCopy:
    """Read a trust file that :func:`write_trust` has stored.

    Raises:
        BackupError: the file cannot be read, or is corrupt.
    """
    path = f"{archive.store}/{file.name}"
    secret: dict[str, str] = {}
    checksum, _, text = b"".join(archive.read(file.name, secret)).partition(b"\n")
    try:
        if checksum != _checksum(text):
            raise ValueError("it does not match its checksum")
        content = json.loads(text)
        if content["format"] != _FORMAT:
            raise BackupError(f"{path} was written by a later release of twistedkv; use that one")
        if content["name"] != file.name:
            raise ValueError("its content does not fit its name")
        records = {key.encode(): Record.FromString(b64decode(value)) for key, value in content["records"].items()}
        return TrustCopy(records, content["files"] | secret, int(content["level"]))
    except (ValueError, KeyError, TypeError, DecodeError) as error:
        raise BackupError(f"{path} is damaged: {error}") from error


def latest_trust(archive: BackupArchive, series: str) -> list[TrustCopy]:
    """Read the trust files of a series. Only the latest has to be readable, because others may use a former key.

    Raises:
        BackupError: the latest file is not readable, or the backup store has failed.
    """
    listed, copies = trust_files(archive, series), []
    for file in listed:
        try:
            copies.append(read_trust(archive, file))
        except StoreAccessError:
            raise
        except BackupError as error:
            if file != listed[-1]:
                continue
            if file not in trust_files(archive, series):  # A running member has replaced it during a verification.
                return latest_trust(archive, series)
            advice = "it has the latest CA and revocations, so move it away only if you can do without them"
            raise BackupError(f"{error}; {advice}") from error
    return copies


def _checksum(text: bytes) -> bytes:
    return hashlib.sha256(text).hexdigest().encode()


@dataclass(frozen=True, slots=True, repr=False)
class _TrustInputs:
    """The inputs of a trust file. While they stay the same, no new file is needed."""

    series: str
    registry_changes: int
    encryption_key: str | None  # The ID of the encryption key.
    files: Mapping[str, str]


@dataclass(kw_only=True, eq=False)
class TrustBackup(PeriodicTask):
    """The task that writes a member's CAs and revocations to the backup store.

    Args:
        worker: a thread for this task only, which the task starts and stops. It may hang.
        directory: the member's ``pki``, which need not exist.
    """

    archive: BackupArchive
    worker: StorageWorker
    directory: Path
    applier: Applier
    cluster: ClusterParts
    clock: IReactorTime

    expected_errors = (BackupError,)

    def __post_init__(self) -> None:
        super().__init__(self.clock, CHECK_S)
        self._written: TrustFile | None = None
        # Whether files before _written are still to be deleted. With this flag, a store that refuses to delete them
        # does not get a new file at each retry.
        self._has_earlier = False
        self._written_inputs: _TrustInputs | None = None
        self._seen_s = 0.0  # When the backup store was last seen to have _written.

    def startService(self) -> None:
        """Start the task, and write the first file now."""
        self.worker.start()
        super().startService()
        self.check_now()

    def stopService(self) -> Deferred[None] | None:
        """Write the last change, unless the backup store is slow. Does not wait for the thread, which may hang."""
        if not self.running:
            return None
        return self.stop_with_last_check(STOP_S).addCallback(lambda _: self.worker.stop())

    async def check(self) -> None:
        """Write a file if something has changed, or if the last one is gone."""
        if not self.applier.series:
            return
        files = await self.worker.run(self._read_files)
        keyring = self.archive.keyring
        inputs = _TrustInputs(
            series=self.applier.series,
            registry_changes=self.applier.registry.changes,
            encryption_key=keyring.current if keyring else None,
            files=files,
        )
        if inputs != self._written_inputs or await self._is_gone():
            await self._write(inputs)
        if self._written is not None and self._has_earlier:
            others = self.cluster.membership.members.keys() - {self.cluster.member_id}
            await self.worker.run(self._delete_earlier, self._written, others)
            self._has_earlier = False

    def failed(self, error: BaseException) -> None:
        self.delay_checks(RETRY_S)

    def report(self, error: BaseException) -> None:
        _log.error("cannot back up the CA and the revocations, will retry: {error}", error=error)

    async def _is_gone(self) -> bool:
        if self._written is None or self.clock.seconds() < self._seen_s + RECHECK_S:
            return False
        if await self.worker.run(self.archive.store.size, self._written.name) is None:
            return True
        self._seen_s = self.clock.seconds()
        return False

    async def _write(self, inputs: _TrustInputs) -> None:
        applier = self.applier
        file = TrustFile(applier.applied_index, self.cluster.member_id, inputs.series)
        copy = TrustCopy(applier.registry.records(), inputs.files, applier.feature_level)
        await self.worker.run(write_trust, self.archive, file, copy)
        self._written = file
        self._has_earlier = True
        self._written_inputs = inputs
        self._seen_s = self.clock.seconds()

    # --- on the task's thread ----------------------------------------------------------------------------

    def _read_files(self) -> dict[str, str]:
        with explained(self.directory):
            return pki_files(self.directory)

    def _delete_earlier(self, file: TrustFile, other_members: Collection[int]) -> None:
        """Delete the earlier trust files of this member and of removed members.

        The files of other members stay, because they may have a key that this member lacks.
        """
        for older in trust_files(self.archive, file.series):
            if older.last < file.last and older.member not in other_members:
                self.archive.store.delete(older.name)
