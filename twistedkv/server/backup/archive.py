"""The objects in a place: how they are named, written, read and deleted.

A snapshot's name is like ``twistedkv-20261224T050000Z-r1234-8e9e05c52164694d-cdf818194e3a8c32-5be1f0a29c7d3e48.db``:
time in UTC, revision, the IDs of the member and its cluster, as ``endpoint status`` prints them, and the cluster's
series. So names sort by time. It has the format of ``snapshot save``; in a bucket, it is compressed, as ``.db.gz``.

Several clusters can share a place. Their IDs follow from their URLs and are often equal, but the series is random
(:mod:`twistedkv.state.cluster.levels`). Backups of etcd and of earlier releases have none. Their cluster is unknown,
so a cluster with a series neither counts nor deletes them.

The folder ``changes/SERIES`` has the *pieces* of the log, and for each snapshot an empty object, its *base*, whose name
says where in the log the snapshot is. So the names alone tell what can be restored.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from twistedkv.config.types import Retention
from twistedkv.server.backup.bucket import SCHEME, Bucket
from twistedkv.server.backup.place import INCOMPLETE, PART_BYTES, BackupError, Directory, Place, explained
from twistedkv.storage.encryption.streams import AUTHORITY_FILES, opened_stream, sealed_stream
from twistedkv.storage.keyring import Keyring, MissingKeyError

_TIME: Final = "%Y%m%dT%H%M%SZ"
_SNAPSHOT: Final = re.compile(
    r"twistedkv-(\d{8}T\d{6}Z)-r(\d{1,19})-([0-9a-f]{1,16})-([0-9a-f]{1,16})(?:-([0-9a-f]{16}))?"
    r"(\.db(?:\.gz)?)(?:\.part)?"
)
_PIECE: Final = re.compile(r"(\d{20})-(\d+)-r(\d+)-t(\d+)-([0-9a-f]{8})-([0-9a-f]{1,16})\.gz(?:\.part)?")
_BASE: Final = re.compile(r"base-(\d+)-t(\d+)-(.+)")
_COMPRESSED: Final = ".gz"
_GZIP: Final = 31  # zlib's wbits for that format, which has a CRC-32
_SAMPLE_BYTES: Final = 16 << 10
_HOUR_S, _DAY_S, _WEEK_S = 3600, 86_400, 7 * 86_400
_MONDAY_S: Final = 4 * _DAY_S  # the first one in 1970


class Backup(NamedTuple):
    """A snapshot in the place. Backups sort by time."""

    taken_s: float  # since 1970
    revision: int
    name: str
    member: str
    cluster: str
    series: str  # empty if the name has none


class Base(NamedTuple):
    """The position of a snapshot in the log."""

    last: int  # index of its last entry
    time_ms: int  # since 1970; it has no later change
    snapshot: str  # the name

    @property
    def name(self) -> str:
        """In the folder of the series."""
        return f"base-{self.last}-t{self.time_ms}-{self.snapshot}"


class Piece(NamedTuple):
    """Consecutive entries of the log; see :mod:`twistedkv.server.backup.changes`. Pieces may overlap."""

    last: int  # index, inclusive
    first: int
    revision: int  # after the last entry
    time_ms: int  # of the last entry
    checksum: int  # of the last entry, by which a member recognizes its own history
    member: int  # that wrote it

    @property
    def name(self) -> str:
        """In the folder of the series. Names sort by ``last``."""
        return f"{self.last:020}-{self.first}-r{self.revision}-t{self.time_ms}-{self.checksum:08x}-{self.member:x}.gz"


def place_at(where: str) -> Place:
    """The bucket at an ``s3://`` URL, or the directory at a path."""
    return Bucket(where) if where.startswith(SCHEME) else Directory(Path(where))


class Archive:
    """The backups in a directory, or at an ``s3://`` URL. Other objects there are ignored.

    All methods raise :class:`BackupError`.

    Args:
        keyring: encrypts what is written. Objects without encryption can still be read.
        certificates: the directory with the CA that encrypted snapshots include.
    """

    def __init__(self, where: str, keyring: Keyring | None = None, certificates: Path | None = None) -> None:
        self.keyring = keyring
        self.authority: dict[str, str] = {}  # the files of the CA in the snapshot that was read last
        self._certificates = certificates
        self.place: Place = place_at(where)
        self._ending = ".db" + (_COMPRESSED if where.startswith(SCHEME) else "")

    # --- the content of every object passes through these two methods -------------------------------------

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        """Store an object, compressed if its name says so, and then encrypted; see :meth:`Place.write`."""
        parts = _compressed(parts) if name.endswith(_COMPRESSED) else parts
        if self.keyring is not None:
            parts = sealed_stream(self.keyring, parts, self._read_authority() if _SNAPSHOT.fullmatch(name) else {})
        self.place.write(name, parts, reread)

    def read(self, name: str) -> Iterator[bytes]:
        """The content that :meth:`write` was given. Damage may show only after the last part."""
        parts = opened_stream(self.keyring, self.place.read(name), f"{self.place}/{name}", self.authority)
        try:
            yield from _decompressed(parts) if name.endswith(_COMPRESSED) else parts
        except MissingKeyError as error:
            raise BackupError(str(error)) from error
        except (zlib.error, ValueError) as error:
            raise BackupError(f"{self.place}/{name} is damaged: {error}") from error

    def _read_authority(self) -> dict[str, str]:
        """Nothing if the member has no CA of its own, or lacks its key."""
        if (home := self._certificates) is not None:
            with explained(home), suppress(FileNotFoundError):
                return {name: (home / name).read_text("latin-1") for name in AUTHORITY_FILES}
        return {}

    # --- snapshots and changes ---------------------------------------------------------------------------

    def backups(self) -> list[Backup]:
        """The complete snapshots of all clusters, oldest first."""
        return [each for each in self._snapshots() if not each.name.endswith(INCOMPLETE)]

    def add(self, backup: Backup, parts: Iterable[bytes], index: int, done_s: float) -> Backup:
        """Store a snapshot, and return it with its name.

        Args:
            parts: the database and its SHA-256.
            index: of its last entry.
            done_s: a time at which it had been taken.
        """
        time = datetime.fromtimestamp(backup.taken_s, UTC).strftime(_TIME)
        words = ("twistedkv", time, f"r{backup.revision}", backup.member, backup.cluster, backup.series)
        name = "-".join(filter(None, words)) + self._ending
        self.write(name, parts)
        if backup.series:
            self.place.write(folder_of(backup.series) + Base(index, int(done_s * 1000), name).name, (), reread=False)
        return backup._replace(name=name, taken_s=int(backup.taken_s))

    def changes(self, series: str, first: int = 0) -> tuple[list[Base], list[Piece]]:
        """The bases of a series, and its pieces that end at the index ``first`` or later. Both ascend."""
        names = self.place.names(folder_of(series), f"{first:020}" if first else "") if series else []
        names = [name for name in names if not name.endswith(INCOMPLETE)]
        bases = [Base(int(found[1]), int(found[2]), found[3]) for found in map(_BASE.fullmatch, names) if found]
        return sorted(bases), list(filter(None, map(_piece, names)))

    def bases(self, series: str) -> list[Base]:
        """Like :meth:`changes`, without listing the pieces."""
        return self.changes(series, 10**19)[0]

    def delete_incomplete(self, member: str, series: str) -> None:
        """Delete the incomplete snapshots of a member. Call this before it writes the first one."""
        for each in self._snapshots():
            if each.name.endswith(INCOMPLETE) and (each.member, each.series) == (member, series):
                self.place.delete(each.name)

    def prune(self, newest: Backup, keep: Retention) -> None:
        """Delete what the series of ``newest`` no longer needs. Raises the first error after all else is done.

        Backups with a later time stay: the clock was wrong when they were written, or is wrong now.
        """
        found, own, surplus = self._snapshots(), [], []
        for each in found:
            if each.cluster != newest.cluster:
                continue
            if not each.name.endswith(INCOMPLETE):
                own += [each] if each.series == newest.series and each <= newest else []
            elif each.taken_s < newest.taken_s - _DAY_S:  # its process was killed
                surplus.append(each.name)
        recent = {*own[-keep.newest :], *_last_of_each(own, _HOUR_S, keep.hours)}
        kept = {*recent, *_last_of_each(own, _DAY_S, keep.days), *_last_of_each(own, _WEEK_S, keep.weeks)}
        surplus += [each.name for each in own if each not in kept]
        if newest.series:
            remaining = {each.name for each in found}.difference(surplus)
            surplus += self._surplus_changes(newest, {each.name for each in recent}, remaining)
        errors = []
        for name in surplus:
            try:
                self.place.delete(name)
            except BackupError as error:
                errors.append(error)
                if len(errors) > len(own):  # the place is down, and thousands of attempts would take hours
                    break
        if errors:
            raise errors[0]

    def _surplus_changes(self, newest: Backup, recent: set[str], remaining: set[str]) -> list[str]:
        """The bases of deleted snapshots, and the pieces before all recent ones."""
        folder = folder_of(newest.series)
        bases = self.bases(newest.series)
        # Not those of later snapshots, which another member may have written just now.
        gone = [each.name for each in bases if each.snapshot not in remaining and each.snapshot < newest.name]
        needed = min((each.last for each in bases if each.snapshot in recent), default=0)
        # The last piece before a base stays, so that members can tell that the log has arrived up to there.
        old = [name for name in self.place.names(folder) if (piece := _piece(name)) and piece.last <= needed][:-1]
        return [folder + name for name in (*gone, *old)]

    def _snapshots(self) -> list[Backup]:
        found = []
        for match in filter(None, map(_SNAPSHOT.fullmatch, self.place.names())):
            time, revision, member, cluster, series, ending = match.groups("")
            if ending != self._ending:  # a copy that somebody has packed or unpacked
                continue
            try:
                taken_s = datetime.strptime(time, _TIME).replace(tzinfo=UTC).timestamp()
            except ValueError:  # not a date
                continue
            found.append(Backup(taken_s, int(revision), match[0], member, cluster, series))
        return sorted(found)


def folder_of(series: str) -> str:
    """The folder with the changes of a series."""
    return f"changes/{series}/"


def _piece(name: str) -> Piece | None:
    found = _PIECE.fullmatch(name)
    return found and Piece(*map(int, found.groups(), (10, 10, 10, 10, 16, 16)))


def _last_of_each(backups: list[Backup], period_s: int, count: int) -> list[Backup]:
    """The newest backup in each of the last ``count`` periods that have one."""
    return list({(each.taken_s - _MONDAY_S) // period_s: each for each in backups}.values())[::-1][:count]


def _compressed(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Each part as a gzip member. What hardly shrinks, such as encrypted values, is only stored, to save CPU time."""
    for part in parts:
        sample = part[len(part) // 2 : len(part) // 2 + _SAMPLE_BYTES]
        yield zlib.compress(part, int(len(zlib.compress(sample, 1)) < 0.8 * len(sample)), _GZIP)


def _decompressed(parts: Iterable[bytes]) -> Iterator[bytes]:
    member = zlib.decompressobj(_GZIP)
    for part in parts:
        while part:
            if member.eof:
                member = zlib.decompressobj(_GZIP)
            yield member.decompress(part, PART_BYTES)  # limited, because a part can grow a thousandfold
            part = member.unused_data if member.eof else member.unconsumed_tail
    if not member.eof:
        raise zlib.error("it ends too early")
