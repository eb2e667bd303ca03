"""What a change of many keys will do, and which keys it leaves out."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

MAX_SHOWN: Final = 100  # changes whose values a plan keeps for its preview
MAX_NAMED: Final = 20  # keys that are named for each reason to leave keys out


class Action(StrEnum):
    """What happens to a key."""

    CREATE = "created"
    CHANGE = "changed"
    DELETE = "deleted"


@dataclass(frozen=True, slots=True)
class Change:
    """One key before and after the plan; None where it does not exist.

    Attributes:
        after: its value, and the lease that it will have.
        loses_lease: its value comes from a key that had a lease, but it will never expire.
    """

    key: bytes
    before: KeyValue | None
    after: KeyValue | None
    loses_lease: bool = False

    @property
    def action(self) -> Action:
        """What happens to the key."""
        if self.before is None:
            return Action.CREATE
        return Action.DELETE if self.after is None else Action.CHANGE


class Reason(StrEnum):
    """Why a key is left out."""

    LIVE_LEASE = "live-lease"  # it belongs to a running program
    HAD_LEASE = "had-lease"  # it was meant to expire, but its lease has ended or is that of another key
    EXISTS = "exists"  # a key has its new name, or it has been created again
    CHANGED_SINCE = "changed-since"  # somebody has changed it since the change that is undone
    FORBIDDEN = "forbidden"
    TOO_LARGE = "too-large"


@dataclass(slots=True)
class Omitted:
    """The keys that are left out for one reason, and the first of their names."""

    count: int = 0
    keys: list[bytes] = field(default_factory=list)


class Units:
    """The parts of a plan that no transaction may split: a change, the two changes of a move, or a run of deletions.

    Each is a serialized TxnRequest with its conditions, and so is a sequence of them. As messages, they would take
    2 kB each.
    """

    def __init__(self) -> None:
        self._data = bytearray()
        self._starts = array("q", [0])  # of each unit, and of the next one
        self._runs: dict[int, Sequence[bytes]] = {}  # the keys of the units that delete a range

    def __len__(self) -> int:
        return len(self._starts) - 1

    @property
    def size_bytes(self) -> int:
        """The size of all requests."""
        return len(self._data)

    def add(self, request: pb.TxnRequest, run: Sequence[bytes] = ()) -> None:
        """Add a unit. ``run`` has the keys of one that deletes a range."""
        if run:
            self._runs[len(self)] = run
        self._data += request.SerializeToString()
        self._starts.append(len(self._data))

    def request(self, part: range) -> pb.TxnRequest:
        """The transaction of these units."""
        return pb.TxnRequest.FromString(bytes(self._data[self._starts[part.start] : self._starts[part.stop]]))

    def runs(self, part: range) -> Iterator[bytes]:
        """The keys that these units delete by ranges."""
        for number in part:
            yield from self._runs.get(number, ())

    def parts(self, max_units: int, max_bytes: int) -> list[range]:
        """The units of each transaction."""
        parts, first = [], 0
        for number in range(1, len(self) + 1):
            is_full = number == len(self) or number - first == max_units
            if is_full or self._starts[number + 1] - self._starts[first] > max_bytes:
                parts.append(range(first, number))
                first = number
        return parts


@dataclass(eq=False, slots=True)
class Plan:
    """Made by a :class:`~twistedkv.keyspace.plans.planner.Planner`.

    Attributes:
        revision: at which the keys were read. A key that has changed since then stops the plan.
        same: the number of keys that need no change.
        shown: the first changes.
        warnings: about the first values that the plan would break, by their keys.
        warning_count: the number of all such values.
        partners: for both names of each key that moves, the other one.
        parts: the units of each transaction.
    """

    revision: int = 0
    counts: Counter[Action] = field(default_factory=Counter)
    same: int = 0
    shown: list[Change] = field(default_factory=list)
    warnings: dict[bytes, str] = field(default_factory=dict)
    warning_count: int = 0
    omitted: dict[Reason, Omitted] = field(default_factory=dict)
    units: Units = field(default_factory=Units)
    partners: dict[bytes, bytes] = field(default_factory=dict)
    parts: Sequence[range] = ()
    _common: bytes | None = None  # the first key, or a folder, with which all keys that change begin

    @property
    def count(self) -> int:
        """The number of keys that change."""
        return self.counts.total()

    @property
    def place(self) -> bytes:
        """The only key that changes, or else the deepest folder that contains all; empty if there is none."""
        common = self._common or b""
        return common if self.count == 1 else common[: common.rfind(b"/") + 1]

    def note(self, change: Change) -> None:
        """Count a change, and keep it for the preview if it is among the first."""
        self.counts[change.action] += 1
        if len(self.shown) < MAX_SHOWN:
            self.shown.append(change)
        if self._common is None:
            self._common = change.key
        while not change.key.startswith(self._common):
            self._common = self._common[: self._common.rfind(b"/", 0, -1) + 1]

    def omit(self, key: bytes, reason: Reason) -> None:
        """Count a key that is left out."""
        omitted = self.omitted.setdefault(reason, Omitted())
        omitted.count += 1
        if len(omitted.keys) < MAX_NAMED:
            omitted.keys.append(key)
