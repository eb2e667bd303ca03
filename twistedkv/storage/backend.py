"""The interface between the store and its database, and the values that cross it.

All methods of a :class:`Backend` block and are called on the storage thread. A backend stores rows and records without
knowing what they mean. ``twistedkv.storage.contract`` is a test suite for implementations.

Revisions cross this interface *packed*: ``main << 22 | sub``, a 63-bit integer that sorts like (main, sub). So a
transaction can have up to 4,194,304 changes, and the last main revision is 2**41 - 1, after two years of 30,000 writes
a second.
"""

from collections.abc import Iterable, MutableMapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, Protocol, runtime_checkable

from twistedkv.errors import MustStopError
from twistedkv.pb.keys import FROM_KEY as FROM_KEY  # Plugins import it from here.
from twistedkv.storage.optional import Exposes, optional

SUB_BITS = 22
SUB_MASK = (1 << SUB_BITS) - 1
MAX_MAIN = (1 << (63 - SUB_BITS)) - 1

# A member stops applying entries while more than this waits to be written to its database.
BACKLOG_ROWS = 50_000
BACKLOG_BYTES = 64 << 20


def pack(main: int, sub: int = 0) -> int:
    """Pack revision (main, sub)."""
    return main << SUB_BITS | sub


def last_of(main: int) -> int:
    """The highest packed revision of ``main``."""
    return pack(main + 1) - 1


def main_of(packed: int) -> int:
    """The main part of a packed revision."""
    return packed >> SUB_BITS


class RevisionRow(NamedTuple):
    """One change of one key. Its mod_revision is ``main_of(revision)``."""

    revision: int  # The packed revision, which is unique.
    key: bytes
    create_revision: int  # It is 0 in a tombstone.
    version: int  # It is 0 in a tombstone.
    lease: int  # A signed 64-bit ID, or 0 for no lease.
    value: bytes  # It is empty in a tombstone.
    tombstone: bool  # This may be an int, 0 or 1, because converting a million flags to bool would delay startup.


class RevisionTime(NamedTuple):
    """A second in which keys changed, with the first revision of that second.

    A revision was reached in the second of the last RevisionTime whose ``revision`` is not higher.
    """

    revision: int  # A main revision, not a packed one.
    second: int  # The Unix time, which is higher than in the previous RevisionTime.


class OriginRecord(NamedTuple):
    """The authors and the message of consecutive main revisions; see :mod:`twistedkv.storage.origins`."""

    last: int
    first: int
    data: bytes


class Bucket(Enum):
    """The tables of (key, value) records, named after etcd's bbolt buckets that hold the same data.

    All are small except DIRECTORY, which may have 100,000 records with keys of up to 1,000 bytes.
    """

    # It has applied_index, applied_term, the compaction state and more; see mvcc/store.py and state/apply.py.
    META = "meta"
    LEASES = "leases"
    ALARMS = "alarms"
    MEMBERS = "members"
    MEMBERS_REMOVED = "members_removed"
    CLUSTER = "cluster"
    AUTH = "auth"
    AUTH_USERS = "auth_users"
    AUTH_ROLES = "auth_roles"
    DIRECTORY = "directory"  # The nodes and latest events of the v2 store; see state/v2/records.py.
    DIRECTORY_EVENTS = "directory_events"


@dataclass(slots=True)
class Batch:
    """Changes that are written in one transaction."""

    # The rows ascend, and are newer than all rows written before.
    rows: list[RevisionRow] = field(default_factory=list)
    # A value of None deletes the record.
    records: MutableMapping[tuple[Bucket, bytes], bytes | None] = field(default_factory=dict)
    # The times ascend like the rows. Only a TimedBackend stores them.
    times: list[RevisionTime] = field(default_factory=list)
    # These ascend, too. Only an AuthoredBackend stores them.
    origins: list[OriginRecord] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.rows or self.records or self.times or self.origins)


class Size(NamedTuple):
    """The size of the database on disk, and how much of it is in use, in bytes."""

    total: int
    in_use: int
    # The part of the total that does not count against the quota, such as what grows while another program reads.
    held: int = 0


class Backend(Protocol):
    """An ordered, transactional database of revisions and records. All calls block and must come from one thread.

    :mod:`twistedkv.storage.capabilities` lists the methods and attributes that a backend may add.
    """

    def open(self) -> None:
        """Open or create the database, lock it, and migrate its schema if necessary.

        Raises:
            BackendError: the database cannot be used. The message is one line for the operator.
        """

    def close(self) -> None:
        """Close the database and release its lock. Data already written survives the process.

        Does nothing if the database is not open, because ``open`` has failed or this is the second call.
        """

    def write(self, batch: Batch) -> None:
        """Apply ``batch`` in one transaction. It may become durable only at the next :meth:`sync`, but never in part,
        and never before an earlier batch.

        Raises:
            BackendError: nothing was written, or the answer was lost; the same object is written again until that
                succeeds, and must not take effect twice.
        """

    def replace(self, batches: Iterable[Batch]) -> None:
        """Replace all rows and records by those in ``batches``, in one transaction.

        Batches are requested and released one at a time, so together they may be larger than memory. Their revisions
        ascend from batch to batch, but may be lower than the replaced ones. The iterable must not use this backend.
        After a crash the database has either the old state or the new one; after :meth:`sync` the new one.

        Raises:
            BackendError: nothing was changed.
            Exception: any error from the iterable; nothing was changed.
        """

    def sync(self) -> None:
        """Return when all batches written so far are durable.

        Raises:
            SyncFailedError: the disk has failed a sync. Any other call that syncs raises it, too.
            BackendError: the batches are not durable yet, but nothing is lost, and the call may be repeated.
        """

    def records(self, bucket: Bucket) -> dict[bytes, bytes]:
        """Return all records of one bucket."""

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        """Return up to ``limit`` rows with ``first <= revision <= last`` (packed, both inclusive), ascending."""

    def rows(self, revisions: Sequence[int]) -> list[RevisionRow]:
        """Return the rows with exactly these packed revisions, ascending. Unknown revisions are ignored."""

    def range_at(self, key: bytes, range_end: bytes | None, last: int) -> list[RevisionRow]:
        """Return the newest row of each key with ``revision <= last``, except tombstones, in bytewise key order.

        Args:
            range_end: exclusive; ``None`` for the single key; ``b"\\0"`` for all keys from ``key`` on.
        """

    def surviving(self, first: int, last: int, compacted: int, limit: int) -> list[RevisionRow]:
        """Like :meth:`scan`, but without the rows up to main revision ``compacted`` that a compaction at ``last`` would
        drop: tombstones, and rows with a newer row of their key up to ``last``.

        Source: etcd 3.5 ``mvcc/kvstore.go``, hashByRev with ``kvindex.Keep(rev)``.
        """

    def compact(self, compacted: int, after: int, limit: int) -> tuple[int, int]:
        """Delete one batch of the rows that a compaction at main revision ``compacted`` drops: among the rows up to
        that revision, tombstones and rows with a newer row of their key.

        Examines at most ``limit`` rows with revision > ``after``, in order. ``after`` is 0 in the first step, and then
        the result of the previous one. A backend may instead store its position with the deletions, and begin the next
        compaction there. It must then also delete the earlier rows of each key that it examines.

        Returns:
            How many rows were deleted, and the last revision examined, or 0 when the compaction is complete.
        """

    def size(self) -> Size:
        """Return the size on disk. Must be cheap: it is called once a second.

        It is also called while nothing is written, so a backend may use it to release space.
        """

    def defragment(self) -> bool:
        """Release some unused space to the file system. Returns whether that is complete.

        Each call is short, so that other calls can run in between; it is repeated until complete.
        """


@runtime_checkable
class TimedBackend(Backend, Protocol):
    """A backend that also stores :attr:`Batch.times`. Other backends do not know when revisions were reached.

    Its :meth:`compact` also deletes each time whose revisions have no rows left, except the last one.
    """

    @optional(Exposes.NOTHING)
    def last_time(self) -> RevisionTime | None:
        """Return the time with the highest revision; ``None`` if there is none."""

    @optional(Exposes.NOTHING)
    def times(self, revisions: Sequence[int]) -> list[int]:
        """Return the second in which each of these main revisions was reached.

        It is 0 if that is unknown, or if the revision has no rows.
        """

    @optional(Exposes.NOTHING)
    def first_after(self, seconds: Sequence[int]) -> list[int]:
        """Return the first main revision that was reached after the end of each second; 0 if there is none."""

    @optional(Exposes.NOTHING)
    def scan_times(self, first: int, last: int, limit: int) -> list[RevisionTime]:
        """Return up to ``limit`` times with ``first <= revision <= last`` (main, both inclusive), ascending."""


@runtime_checkable
class PagedBackend(Backend, Protocol):
    """A backend that can read old revisions without the values. With other backends, each page of a range at an old
    revision costs as much as the whole range.
    """

    @optional(Exposes.NOTHING)
    def keys_at(self, key: bytes, range_end: bytes | None, last: int, limit: int) -> list[RevisionRow]:
        """Like :meth:`range_at`, but with empty values, and only the first ``limit`` rows unless it is 0.

        Must not read the rows after them.
        """

    @optional(Exposes.NOTHING)
    def count_at(self, key: bytes, range_end: bytes | None, last: int) -> int:
        """Return the number of rows that :meth:`range_at` would return."""


class DatabaseFiles(Protocol):
    """The files of a closed database, for automatic repair. All methods block, and may raise OSError."""

    def check_readable(self) -> None:
        """Read the files from the disk itself, bypassing any cache.

        Raises:
            UnreadableError: the disk fails in a way that may be temporary.
        """

    def set_aside(self, stamp: str) -> str:
        """Rename the database durably, so that an empty one is opened next. Returns a new name that has ``stamp``."""

    def put_back(self, name: str) -> None:
        """Delete the database, and durably replace it with the database that was set aside as ``name``."""

    def kept(self) -> list[str]:
        """The names of the databases that were set aside, the newest first."""

    def url_of(self, name: str) -> str:
        """The storage URL of a database that was set aside."""


class BackendError(Exception):
    """The database failed or rejected a call. The message is one line that names the database and gives the reason.

    Attributes:
        advice: what the operator can do, which ``str(error)`` appends. A member that repairs its database by itself
            logs only :attr:`without_advice`.
    """

    advice = ""

    def __init__(self, *arguments: object, advice: str = "") -> None:
        super().__init__(*arguments)
        self.advice = advice

    def __str__(self) -> str:
        return f"{self.without_advice}; {self.advice}" if self.advice else self.without_advice

    @property
    def without_advice(self) -> str:
        """The part of the message that says what has failed."""
        return super().__str__()


class DatabaseInUseError(BackendError):
    """Another process has locked the database."""


class SyncFailedError(BackendError, MustStopError):
    """The disk has failed to sync the database, which refuses all calls until it is opened again.

    The kernel may have dropped the data, so a second sync could succeed without writing it.
    """


class DatabaseUnavailableError(BackendError):
    """The database server cannot be reached, or accepts no connection at the moment."""


class UnreadableError(BackendError):
    """The disk has failed to read the database. The failure may be temporary, and does not imply corruption."""


class DamagedError(BackendError, MustStopError):
    """The database returned something other than was written to it, or found its own file malformed.

    The member stops using the database, and runs an integrity check to confirm the corruption.
    """
