"""Everything that a backend may add to :class:`~twistedkv.storage.backend.Backend`.

========================  ==========================================================================================
:class:`TimedBackend`     the times of revisions; all of its methods or none
:class:`AuthoredBackend`  the authors and messages of revisions; :class:`FindsOrigins` reads many in one query
:class:`FindsChanges`     the changes of some keys, for watches and ``tkv history``, without reading all others
:class:`PagedBackend`     old revisions without their values; all of its methods or none
:class:`SizedBackend`     pages that are limited by bytes; any of its methods
:class:`FindsPrevious`    the previous pairs of many events in one query
:class:`FindsRows`        the rows of many keys at old revisions in one query; any of its methods
:class:`Capabilities`     for a database on a server, compactions, and corruption; any of its attributes
========================  ==========================================================================================

With ``TimedBackend``, ``tkv history`` shows times, and ``tkv get --at "1 hour ago"`` works. ``PagedBackend`` speeds up
a start, and paginated reads of old revisions. Without ``SizedBackend``, the member reads only 32 rows at a time, so
that large values do not fill its memory. ``FindsPrevious`` speeds up watches with ``prev_kv``, and
``FindsRows`` small reads of old revisions from a distant database.

An attribute that is None counts as missing. To add an optional method, declare it in one of these classes.
"""

from collections.abc import Callable, Iterator
from inspect import isfunction
from typing import Annotated, Any, Final, NamedTuple, get_args, get_type_hints

from twistedkv.storage.backend import Backend, DatabaseFiles, PagedBackend, RevisionTime, TimedBackend
from twistedkv.storage.changes import FindsChanges
from twistedkv.storage.lookups import FindsRows
from twistedkv.storage.optional import Exposes
from twistedkv.storage.origins import AuthoredBackend, FindsOrigins
from twistedkv.storage.paging import SizedBackend
from twistedkv.storage.previous import FindsPrevious
from twistedkv.storage.wal.base import WALStorage

CompactStep = Callable[[int, int, int], tuple[int, int]]  # The signature of Backend.compact.


class Capabilities(NamedTuple):
    """The optional attributes of a backend, with their defaults. A backend declares each under the same name."""

    # The database is on a server, and may go back to an earlier state, for example in a failover. The backend notices
    # that when it reconnects. For a remote database, the member keeps more of its WAL.
    is_remote: Annotated[bool, Exposes.NOTHING] = False

    # Where the database stores the member's WAL, for --log-in-storage.
    wal_location: Annotated[WALStorage | None, Exposes.NOTHING] = None

    # The rows and records of a large batch may be any sequence and mapping. A list or dict is freed in one long call.
    takes_lazy_batches: Annotated[bool, Exposes.RAW_VALUES] = False

    # Ends a wait for the lock or the server. It is called on another thread.
    interrupt: Annotated[Callable[[], None], Exposes.NOTHING] = lambda: None

    # Takes --storage-password-command, before any connection is made.
    use_password_command: Annotated[Callable[[str], None] | None, Exposes.NOTHING] = None

    # Why a key and its value cannot have this many bytes together, and what to change; empty if they can. The member
    # then refuses the request. It is called on another thread after open(), and must not block.
    size_refusal: Annotated[Callable[[int], str], Exposes.NOTHING] = lambda size_bytes: ""

    # Runs a short check for corruption at startup. It may raise DamagedError.
    quick_check: Annotated[Callable[[], None], Exposes.NOTHING] = lambda: None

    # Reads everything in short steps. It may raise DamagedError.
    scrub: Annotated[Callable[[], Iterator[None]], Exposes.NOTHING] = lambda: iter(())

    # Deletes the times of a TimedBackend from a main revision on, and stores the given times, in one transaction.
    replace_times: Annotated[Callable[[int, list[RevisionTime]], None] | None, Exposes.NOTHING] = None

    # Follows ``compact(revision - 1, …)``, with the same kind of arguments and result. It examines the rows of this
    # main revision, and deletes the rows that their keys had before it. The examined rows stay, even tombstones.
    # Without this, the values that the compact revision has deleted or replaced stay until the next compaction.
    compact_replaced: Annotated[CompactStep, Exposes.NOTHING] = lambda revision, after, limit: (0, 0)

    # Describes the oldest transaction of another program, which may keep deleted rows; empty if there is none.
    oldest_transaction: Annotated[Callable[[], str], Exposes.NOTHING] = lambda: ""

    # Lets a repair keep a corrupt database under another name.
    files: Annotated[DatabaseFiles | None, Exposes.NOTHING] = None

    # Makes a closed database usable again that is too corrupt for open() or replace(). It may lose all data.
    recreate_tables: Annotated[Callable[[], None] | None, Exposes.NOTHING] = None

    # Whether several database servers accept writes while this member keeps running. It is called on another thread.
    has_several_primaries: Annotated[Callable[[], bool], Exposes.NOTHING] = lambda: False

    # The size of the volume of a database on this machine, for a warning if it is too small; 0 if it is unknown.
    volume_bytes: Annotated[Callable[[], int], Exposes.NOTHING] = lambda: 0

    @classmethod
    def of(cls, backend: Backend) -> Capabilities:
        """The capabilities that ``backend`` declares, and the defaults for the others."""
        found = {name: getattr(backend, name, None) for name in cls._fields}
        return cls(**{name: value for name, value in found.items() if value is not None})


def declared_in(*classes: type) -> dict[str, Exposes]:
    """The names that these classes declare, and what each exposes.

    Raises:
        TypeError: a declaration does not say what it exposes, so encryption could not wrap it.
    """
    declared: dict[str, Any] = {}
    for base in classes:
        for name, member in vars(base).items():
            if isfunction(member) and not name.startswith("_"):
                declared[name] = getattr(member, "exposes", None)
        for name, hint in get_type_hints(base, include_extras=True).items():
            declared[name] = next((part for part in get_args(hint) if isinstance(part, Exposes)), None)
    unmarked = [name for name, exposes in declared.items() if exposes is None]
    if unmarked:
        raise TypeError(f"declare what these expose, with @optional or Annotated: {', '.join(unmarked)}")
    return declared


OPTIONAL: Final = declared_in(
    TimedBackend,
    AuthoredBackend,
    FindsOrigins,
    FindsChanges,
    PagedBackend,
    SizedBackend,
    FindsPrevious,
    FindsRows,
    Capabilities,
)
