"""The names of the objects in a backup store. The names alone tell what can be restored.

A snapshot's name is like ``twistedkv-20261224T050000Z-r1234-8e9e05c52164694d-cdf818194e3a8c32-5be1f0a29c7d3e48.db``:
time in UTC, revision, the IDs of the member and its cluster, as ``endpoint status`` prints them, and the cluster's
series. A snapshot has the format of ``snapshot save``; a compressed one ends with ``.db.gz``. The time may be wrong.

Several clusters can share a backup store. Their IDs follow from their URLs and are often equal, but the series is
random (:mod:`twistedkv.state.cluster.levels`). Backups of etcd and of earlier releases have none. Their cluster is
unknown, so a cluster with a series neither counts nor deletes them.

The folder ``changes/SERIES`` has the *segments* of the log. For each snapshot it also has an empty object, the *base*,
whose name says where in the log the snapshot is. Another empty object, a *link*, names the series that this one was
made from.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final, NamedTuple

from twistedkv.server.backup.store import INCOMPLETE

DATABASE: Final = ".db"
COMPRESSED: Final = ".gz"
BEFORE_BASES: Final = "base"  # The names of segments sort before this, because they begin with a digit.

_TIME: Final = "%Y%m%dT%H%M%SZ"
_SNAPSHOT: Final = re.compile(
    r"twistedkv-(?P<time>\d{8}T\d{6}Z)-r(?P<revision>\d{1,19})"
    r"-(?P<member>[0-9a-f]{1,16})-(?P<cluster>[0-9a-f]{1,16})(?:-(?P<series>[0-9a-f]{16}))?"
    r"\.db(?:\.gz)?(?:\.part)?"
)
_SEGMENT: Final = re.compile(
    r"(?P<last>\d{20})-(?P<first>\d+)-r(?P<revision>\d+)-t(?P<time_ms>\d+)"
    r"-(?P<checksum>[0-9a-f]{8})-(?P<member>[0-9a-f]{1,16})\.gz(?:\.part)?"
)
_BASE: Final = re.compile(r"base-(?P<last>\d+)-t(?P<time_ms>\d+)-(?P<snapshot>.+)")
_LINK: Final = re.compile(r"follows-(?P<parent>[0-9a-f]{16})-(?P<last>\d+)-t(?P<time_ms>\d+)")


class Backup(NamedTuple):
    """A snapshot in the backup store. Backups sort by time."""

    taken_s: float  # In seconds since 1970.
    revision: int
    name: str
    member: str  # The ID in hex.
    cluster: str  # The ID in hex.
    series: str  # The series, or empty if the name has none.

    @classmethod
    def named(cls, name: str) -> Backup | None:
        """The snapshot with this name, which may be incomplete; None for any other object."""
        found = _SNAPSHOT.fullmatch(name)
        if found is None:
            return None
        try:
            taken = datetime.strptime(found["time"], _TIME).replace(tzinfo=UTC)
        except ValueError:  # The digits are not a date.
            return None
        return cls(
            taken_s=taken.timestamp(),
            revision=int(found["revision"]),
            name=name,
            member=found["member"],
            cluster=found["cluster"],
            series=found["series"] or "",
        )

    @property
    def is_complete(self) -> bool:
        """False while the snapshot is being written, and if its writer was killed."""
        return not self.name.endswith(INCOMPLETE)

    @property
    def is_compressed(self) -> bool:
        """Whether the name ends like that of a compressed snapshot."""
        return self.name.removesuffix(INCOMPLETE).endswith(COMPRESSED)

    @property
    def plain_name(self) -> str:
        """The name without compression. It stays the same if somebody packs or unpacks the snapshot."""
        return self.name.removesuffix(COMPRESSED)


class PendingSnapshot(NamedTuple):
    """The metadata of a snapshot that is not in a backup store yet."""

    began_s: float  # In seconds since 1970.
    done_s: float  # A time by which the snapshot was complete.
    revision: int
    last: int  # The index of the snapshot's last entry.
    member_id: int
    cluster_id: int
    series: str  # The series, or empty if the cluster has none.

    def as_backup(self, *, is_compressed: bool) -> Backup:
        """Return the :class:`Backup` that names this snapshot in a backup store."""
        time = datetime.fromtimestamp(self.began_s, UTC).strftime(_TIME)
        member = f"{self.member_id:x}"
        cluster = f"{self.cluster_id:x}"
        name = f"twistedkv-{time}-r{self.revision}-{member}-{cluster}"
        if self.series:
            name += f"-{self.series}"
        name += DATABASE + COMPRESSED if is_compressed else DATABASE
        return Backup(int(self.began_s), self.revision, name, member, cluster, self.series)


class BaseSnapshot(NamedTuple):
    """The position of a snapshot in the log. Bases sort by that position."""

    last: int  # The index of the snapshot's last entry.
    time_ms: int  # In milliseconds since 1970. The snapshot has no later change.
    snapshot: str  # The name of the snapshot.

    @classmethod
    def named(cls, name: str) -> BaseSnapshot | None:
        """The base with this name in the folder of a series; None for any other object, or an incomplete one."""
        found = _BASE.fullmatch(name)
        if found is None or name.endswith(INCOMPLETE):
            return None
        return cls(last=int(found["last"]), time_ms=int(found["time_ms"]), snapshot=found["snapshot"])

    @property
    def name(self) -> str:
        """The name in the folder of the series."""
        return f"base-{self.last}-t{self.time_ms}-{self.snapshot}"

    @property
    def plain_name(self) -> str:
        """The :attr:`Backup.plain_name` of the snapshot."""
        return self.snapshot.removesuffix(COMPRESSED)


class SeriesLink(NamedTuple):
    """A marker that a series was made from another one, for example by a restore."""

    parent: str  # The series that this one was made from.
    last: int  # The index up to which this series has the changes of the parent.
    time_ms: int  # When this series began, in milliseconds since 1970.

    @classmethod
    def named(cls, name: str) -> SeriesLink | None:
        """The link with this name in the folder of a series; None for any other object."""
        found = _LINK.fullmatch(name)
        if found is None:
            return None
        return cls(parent=found["parent"], last=int(found["last"]), time_ms=int(found["time_ms"]))

    @property
    def name(self) -> str:
        """The name in the folder of the series. It sorts after :data:`BEFORE_BASES`."""
        return f"follows-{self.parent}-{self.last}-t{self.time_ms}"


class LogSegment(NamedTuple):
    """A stored run of log entries; see :mod:`twistedkv.server.backup.segments`. Segments may overlap."""

    last: int  # The index of the last entry, inclusive.
    first: int
    revision: int  # The revision after the last entry.
    time_ms: int  # The time of the last entry.
    checksum: int  # The checksum of the last entry, by which a member recognizes its own history.
    member: int  # The ID of the member that wrote the segment.

    @classmethod
    def named(cls, name: str) -> LogSegment | None:
        """The segment with this name in the folder of a series, which may be incomplete; None for any other object."""
        found = _SEGMENT.fullmatch(name)
        if found is None:
            return None
        return cls(
            last=int(found["last"]),
            first=int(found["first"]),
            revision=int(found["revision"]),
            time_ms=int(found["time_ms"]),
            checksum=int(found["checksum"], 16),
            member=int(found["member"], 16),
        )

    @property
    def name(self) -> str:
        """The name in the folder of the series. Names sort by ``last``."""
        indexes = f"{before_segments(self.last)}-{self.first}"
        return f"{indexes}-r{self.revision}-t{self.time_ms}-{self.checksum:08x}-{self.member:x}{COMPRESSED}"

    def continues(self, index: int) -> bool:
        """Whether this segment has the entry that follows the one at ``index``."""
        return self.first <= index + 1 <= self.last


class SnapshotPosition(NamedTuple):
    """The sort key of a snapshot: its position in the log, and its time only among snapshots of the same state."""

    revision: int
    last: int
    taken_s: float
    name: str


def positions_of(
    backups: Iterable[Backup], bases: Iterable[BaseSnapshot], unknown: int = 0
) -> dict[Backup, SnapshotPosition]:
    """The position of each snapshot. A snapshot that has no base gets the index ``unknown``."""
    indexes = {base.plain_name: base.last for base in bases}
    return {
        backup: SnapshotPosition(backup.revision, indexes.get(backup.plain_name, unknown), backup.taken_s, backup.name)
        for backup in backups
    }


def folder_of(series: str) -> str:
    """The folder with the changes of a series."""
    return f"changes/{series}/"


def before_segments(last: int) -> str:
    """A name that sorts right before the names of all segments that end at the index ``last`` or later."""
    return f"{last:020}"
