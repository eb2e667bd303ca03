"""Keeps the requests of a plan in little memory."""

import weakref
from array import array
from bisect import bisect_right
from collections.abc import Sequence
from tempfile import TemporaryFile
from typing import IO, Final

from twistedkv.pb import rpc_pb2 as pb

ITEM_BYTES: Final = 50  # The memory that Python needs for a byte string in a list, besides its content.
SPILL_BYTES: Final = 4 << 20
# Watchers get a transaction in one message, and most gRPC libraries accept 4 MiB. The limit is lower, because other
# writes wait while the server deletes the keys and builds that message: see `make bench-plans`.
MAX_RUN_BYTES: Final = 1 << 20
_EVENT_BYTES: Final = 14  # The size of a deletion in that message, besides the key.


class ByteSpool:
    """A list of byte strings that can spill to a temporary file.

    Args:
        spills: whether to move the items to an unnamed temporary file when they exceed :data:`SPILL_BYTES`.
    """

    def __init__(self, *, spills: bool) -> None:
        self._spills = spills
        self._items: list[bytes] = []
        self._file: IO[bytes] | None = None
        self._starts = array("q", [0])  # The offset of each item, and of the next item to be added.

    def __len__(self) -> int:
        return len(self._starts) - 1

    def size_of(self, part: range) -> int:
        """The size of these items."""
        return self._starts[part.stop] - self._starts[part.start]

    def end_within(self, first: int, max_bytes: int) -> int:
        """The exclusive end of the longest run of items that starts at ``first`` and fits into ``max_bytes``."""
        return _end_within(self._starts, first, max_bytes)

    def add(self, item: bytes) -> None:
        """Append an item."""
        self._starts.append(self._starts[-1] + len(item))
        if self._file is not None:
            self._file.write(item)
            return
        self._items.append(item)
        if self._spills and self._starts[-1] > SPILL_BYTES:
            self._file = TemporaryFile()  # noqa: SIM115 - it is open as long as the spool exists
            weakref.finalize(self, self._file.close)
            self._file.writelines(self._items)
            self._items = []

    def read(self, part: range) -> bytes:
        """These items, joined. Add no items afterwards."""
        if self._file is None:
            return b"".join(self._items[part.start : part.stop])
        self._file.seek(self._starts[part.start])
        return self._file.read(self.size_of(part))

    def release(self, number: int) -> None:
        """Free the memory of an item that will not be read again."""
        if self._file is None:
            self._items[number] = b""


class AtomicUnits:
    """The parts of a plan that no transaction may split: a change, the changes of a move, or a run of deletions.

    Each is a serialized TxnRequest with its conditions, and so is a sequence of them. As messages, they would take
    2 kB each.

    Args:
        spills: see :class:`ByteSpool`.

    Attributes:
        size_bytes: the size of all requests, and of the keys of all runs.
    """

    def __init__(self, *, spills: bool = False) -> None:
        self._requests = ByteSpool(spills=spills)
        self._runs: dict[int, Sequence[bytes]] = {}  # The keys of the units that delete a range.
        # For each unit and for the next one to be added, the bytes of the events of all earlier runs.
        self._event_starts = array("q", [0])
        self._operation_starts = array("q", [0])  # The same for the operations of all earlier units.
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._requests)

    def add(self, request: bytes, run: Sequence[bytes] = (), operations: int = 1) -> None:
        """Add a unit, with a condition for each operation. If it deletes a range, ``run`` has the keys in it."""
        self._operation_starts.append(self._operation_starts[-1] + operations)
        keys_bytes = sum(map(len, run))
        self._event_starts.append(self._event_starts[-1] + keys_bytes + _EVENT_BYTES * len(run))
        if run:
            self._runs[len(self)] = run
            self.size_bytes += keys_bytes + ITEM_BYTES * len(run)
        self._requests.add(request)
        self.size_bytes += len(request) + ITEM_BYTES

    def request(self, part: range) -> pb.TxnRequest:
        """The transaction of these units."""
        return pb.TxnRequest.FromString(self._requests.read(part))

    def request_bytes(self, part: range) -> int:
        """The size of the transaction of these units."""
        return self._requests.size_of(part)

    def operations(self, part: range) -> int:
        """The number of operations in the transaction of these units."""
        return self._operation_starts[part.stop] - self._operation_starts[part.start]

    def runs(self, part: range) -> dict[bytes, Sequence[bytes]]:
        """The keys that these units delete by ranges, by the start of each range."""
        return {self._runs[number][0]: self._runs[number] for number in part if number in self._runs}

    def parts(self, max_operations: int, max_bytes: int) -> list[range]:
        """Divide the units into transactions.

        The bounds are found by bisection, because a loop over all units would stall a member.
        """
        parts: list[range] = []
        first = 0
        while first < len(self):
            fitting = min(
                _end_within(self._operation_starts, first, max_operations),
                self._requests.end_within(first, max_bytes),
                _end_within(self._event_starts, first, MAX_RUN_BYTES),
            )
            parts.append(range(first, max(fitting, first + 1)))
            first = parts[-1].stop
        return parts


def _end_within(starts: Sequence[int], first: int, limit: int) -> int:
    """The exclusive end of the longest run of items that starts at ``first`` and fits into ``limit``."""
    return bisect_right(starts, starts[first] + limit) - 1
