"""Plans: the changes that an operation on many keys will make, and the keys that it leaves out."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from twistedkv.keyspace.consulkeys import ATTRIBUTES
from twistedkv.keyspace.plans.units import AtomicUnits
from twistedkv.pb.kv_pb2 import KeyValue

MAX_SHOWN: Final = 100  # A plan keeps the values of this many changes for its preview.
MAX_SHOWN_BYTES: Final = 8 << 20  # No more changes are kept once their values have this size.
MAX_NAMED: Final = 20  # This many keys are named for each reason to leave keys out, and in warnings.
ENTRY_BYTES: Final = 120  # The memory that Python needs for a key in a dictionary, besides its content.


class KeyAction(StrEnum):
    """What a plan does to a key."""

    CREATE = "created"
    CHANGE = "changed"
    DELETE = "deleted"


@dataclass(frozen=True, slots=True)
class PlannedChange:
    """One key before and after the plan; None where it does not exist.

    Attributes:
        after: the key's new value, and the lease that it will have.
        loses_lease: whether the value comes from a key that had a lease, although this key will never expire.
        end_s: see :class:`ExpiringKey`. None leaves the lease to ``after``.
    """

    key: bytes
    before: KeyValue | None
    after: KeyValue | None
    loses_lease: bool = False
    end_s: int | None = None

    @property
    def action(self) -> KeyAction:
        """What happens to the key."""
        if self.before is None:
            return KeyAction.CREATE
        return KeyAction.DELETE if self.after is None else KeyAction.CHANGE

    @property
    def new_lease(self) -> int:
        """The lease to which the change attaches the key; 0 if it needs none, or already has it."""
        lease = 0 if self.after is None else self.after.lease
        return 0 if self.before is not None and self.before.lease == lease else lease

    @property
    def size_bytes(self) -> int:
        """The size of the key and of both values."""
        before_bytes = 0 if self.before is None else self.before.ByteSize()
        return len(self.key) + before_bytes + (0 if self.after is None else self.after.ByteSize())


@dataclass(frozen=True, slots=True)
class ExpiringKey:
    """A key to import, with a lease of its own that is granted when the plan is applied.

    It replaces the lease of an existing key, if the user has asked to include such keys. An undo does not restore that.

    Attributes:
        end_s: when the key expires, as ``time.monotonic()``; 0 for never.
    """

    key: bytes
    value: bytes
    end_s: int


class OmissionReason(StrEnum):
    """Why a plan leaves a key out."""

    LIVE_LEASE = "live-lease"  # The key belongs to a running program.
    HAD_LEASE = "had-lease"  # The key was meant to expire, but its lease has ended or is that of another key.
    EXISTS = "exists"  # Another key already has the new name, or the key has been created again.
    CHANGED_SINCE = "changed-since"  # Somebody has changed the key since the change that is being undone.
    FORBIDDEN = "forbidden"
    TOO_LARGE = "too-large"


@dataclass(slots=True)
class OmittedKeys:
    """The keys that are left out for one reason, and the first of their names."""

    count: int = 0
    keys: list[bytes] = field(default_factory=list)

    def add(self, key: bytes) -> None:
        """Count a key."""
        self.count += 1
        if len(self.keys) < MAX_NAMED:
            self.keys.append(key)


@dataclass(eq=False, slots=True)
class Plan:
    """The changes of many keys that a :class:`~twistedkv.keyspace.plans.planner.Planner` has prepared.

    Attributes:
        revision: the revision at which the keys were read. A key that has changed since then stops the plan.
        same: the number of keys that need no change.
        shown: the first changes.
        warnings: the warnings about the first values that the plan would break, by their keys.
        warning_count: the number of all values that the plan would break.
        kept: the keys that an import leaves although its file lacks them, by their folder.
        shared_folders: the folders in which the import has found a key of its file.
        partners: for the old and the new name of each key that moves, all names that change with it, in order.
        kept_leases: the leases of the keys that get another value and keep their lease.
        ends_s: the expiry times of the keys that get a new lease; see :class:`ExpiringKey`.
        parts: the units of each transaction.
    """

    revision: int = 0
    counts: Counter[KeyAction] = field(default_factory=Counter)
    same: int = 0
    shown: list[PlannedChange] = field(default_factory=list)
    warnings: dict[bytes, str] = field(default_factory=dict)
    warning_count: int = 0
    omitted: dict[OmissionReason, OmittedKeys] = field(default_factory=dict)
    kept: dict[bytes, OmittedKeys] = field(default_factory=dict)
    shared_folders: set[bytes] = field(default_factory=set)
    units: AtomicUnits = field(default_factory=AtomicUnits)
    partners: dict[bytes, tuple[bytes, ...]] = field(default_factory=dict)
    kept_leases: dict[bytes, int] = field(default_factory=dict)
    ends_s: dict[bytes, int] = field(default_factory=dict)
    parts: Sequence[range] = ()
    _shown_bytes: int = 0
    _entries_bytes: int = 0  # The memory that partners, kept_leases and ends_s take.
    _common: bytes | None = None  # The first key, or a folder, with which all keys that change begin.
    _has_other_keys: bool = False  # Whether a key outside the attributes of Consul's keys changes.

    @property
    def count(self) -> int:
        """The number of keys that change. A key that moves counts once."""
        return self.counts.total() - (self.counts[KeyAction.DELETE] if self.partners else 0)

    @property
    def size_bytes(self) -> int:
        """About how much memory the plan takes, unless its units are in a file."""
        return self.units.size_bytes + self._shown_bytes + self._entries_bytes

    @property
    def place(self) -> bytes:
        """The only key that changes, or else the deepest folder that contains all; empty if there is none."""
        common = self._common or b""
        return common if self.counts.total() == 1 else common[: common.rfind(b"/") + 1]

    def note(self, change: PlannedChange) -> None:
        """Count a change, and keep it for the preview if it is among the first."""
        self.counts[change.action] += 1
        if len(self.shown) < MAX_SHOWN and self._shown_bytes < MAX_SHOWN_BYTES:
            self.shown.append(change)
            self._shown_bytes += change.size_bytes
        if change.end_s:
            self.ends_s[change.key] = change.end_s
            self._entries_bytes += len(change.key) + ENTRY_BYTES
        elif change.before is not None and change.after is not None and change.after.lease:
            self.kept_leases[change.key] = change.after.lease
            self._entries_bytes += len(change.key) + ENTRY_BYTES
        # Consul's flags count only if nothing else changes. Otherwise the place to revert would be all keys.
        is_attribute = change.key.startswith(ATTRIBUTES)
        if is_attribute and self._has_other_keys:
            return
        if self._common is None or not (is_attribute or self._has_other_keys):
            self._common, self._has_other_keys = change.key, not is_attribute
        while not change.key.startswith(self._common):
            self._common = self._common[: self._common.rfind(b"/", 0, -1) + 1]

    def link(self, *names: bytes) -> None:
        """Note the names of a move: those of one key, or of several keys of which each takes the name of the next."""
        self.partners |= dict.fromkeys(names, tuple(sorted(names)))
        self._entries_bytes += sum(map(len, names)) + len(names) * ENTRY_BYTES

    def warn(self, key: bytes, warning: str) -> None:
        """Count a value that the plan would break."""
        self.warning_count += 1
        if len(self.warnings) < MAX_NAMED:
            self.warnings[key] = warning

    def omit(self, key: bytes, reason: OmissionReason) -> None:
        """Count a key that is left out."""
        self.omitted.setdefault(reason, OmittedKeys()).add(key)
