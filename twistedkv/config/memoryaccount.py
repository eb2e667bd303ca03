"""The account of a member's memory: what clients have made it hold, and how much more each part may take.

DESIGN.md has the rules ("Keep one account of memory").
"""

from collections.abc import Callable
from enum import StrEnum, auto
from functools import partial
from typing import Final

from twistedkv.config.memory import UNLIMITED, MemoryLimit

NEARLY_FULL: Final = 0.8  # Warnings begin when the data take this share of their room.
_SNAPSHOT_BYTES: Final = 96 << 20  # The memory for requests while a member holds its data twice.


class Part(StrEnum):
    """What the memory is used for."""

    KEYS = auto()
    V2 = auto()
    LEASES = auto()
    USERS = auto()
    CONNECTIONS = auto()
    WATCHES = auto()  # This includes long polls.
    REQUESTS = auto()  # These are incomplete, or wait for their response.
    RESPONSES = auto()  # These are being built, or are unread.
    EVENTS = auto()  # These are unread by watches.
    WRITES = auto()  # These are in the log, and not yet in the database.
    SNAPSHOT = auto()  # This is the second copy of the data while a snapshot is installed.
    CACHE = auto()


DATA: Final = (Part.KEYS, Part.V2, Part.LEASES, Part.USERS)  # These parts are the same on all members.
_GUARANTEED_SHARES: Final = {Part.CONNECTIONS: 1 / 16, Part.WATCHES: 1 / 32}


class MemoryAccount:
    """Adds up what the parts of one member report. Freed memory counts as free at once.

    A call asks the parts for their sizes, which takes some microseconds. So small requests should not make one.

    Attributes:
        room_bytes: the memory for all parts.
        unseen_bytes: how much more the cgroup uses than the parts and the base explain, such as for sockets.
    """

    def __init__(self, limit: MemoryLimit = UNLIMITED) -> None:
        self.limit = limit
        self.room_bytes = limit.room_bytes
        self.unseen_bytes = 0
        self._lasting_bytes = self.room_bytes * 5 // 6  # The room for data, connections and watches.
        self._sizes: dict[Part, list[Callable[[], int]]] = {part: [] for part in Part}

    def add(self, part: Part, size_bytes: Callable[[], int]) -> Callable[[], None]:
        """Count what ``size_bytes`` returns, which must be quick. Returns a function that ends this."""
        self._sizes[part].append(size_bytes)
        return partial(self._sizes[part].remove, size_bytes)

    def used_bytes(self, *parts: Part) -> int:
        """The memory of these parts, or of all."""
        return sum(size_bytes() for part in parts or Part for size_bytes in self._sizes[part])

    @property
    def free_bytes(self) -> int:
        """The room that no part uses. It is negative if they exceed it."""
        return self.room_bytes - self.used_bytes() - self.unseen_bytes

    def data_room_bytes(self, *, is_alone: bool) -> int:
        """The most that :data:`DATA` may take. A member with others needs it twice to install a snapshot."""
        room_bytes = self._lasting_bytes - sum(map(self._excess_bytes, _GUARANTEED_SHARES))
        if not is_alone:
            room_bytes = min(room_bytes, max(self._lasting_bytes, self.room_bytes - _SNAPSHOT_BYTES) // 2)
        return max(room_bytes, 1)

    def admits(self, part: Part, size_bytes: int) -> bool:
        """Whether there is room for another connection or watch of this size."""
        if not self.limit.is_limited:
            return True
        wanted_bytes = self.used_bytes(part) + size_bytes - self.room_bytes * _GUARANTEED_SHARES[part]
        if wanted_bytes <= 0:
            return True
        others_bytes = sum(self._excess_bytes(other) for other in _GUARANTEED_SHARES if other is not part)
        left_bytes = self._lasting_bytes - self.used_bytes(*DATA) - others_bytes
        if part is Part.CONNECTIONS and wanted_bytes <= self._lasting_bytes // 2:
            return wanted_bytes <= left_bytes  # Someone must be able to connect to a full member, to delete keys.
        return wanted_bytes <= left_bytes * 3 // 4

    def allowance(self, full_bytes: int, held_bytes: int) -> int:
        """The :meth:`share` of a buffer that has ``full_bytes`` without a memory limit."""
        return self.share(self.limit.scaled(full_bytes), held_bytes)

    def share(self, usual_bytes: int, held_bytes: int) -> int:
        """How much a buffer may hold now: its usual size, but only half of the room that everything else leaves.

        It may always hold an eighth of its usual size, so that no kind of work stops the others.

        Args:
            held_bytes: what it holds, as far as the account knows that.
        """
        if not self.limit.is_limited:
            return usual_bytes
        return min(max((held_bytes + self.free_bytes) // 2, usual_bytes // 8), usual_bytes)

    def _excess_bytes(self, part: Part) -> int:
        """What a part takes from the others. The second half of its guaranteed share stays free for it."""
        return max(self.used_bytes(part) - int(self.room_bytes * _GUARANTEED_SHARES[part] / 2), 0)
