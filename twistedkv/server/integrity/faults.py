"""The faults that an integrity check finds in a database, and how the operator can repair them."""

from enum import Enum
from typing import Final

_SHOWN: Final = 5  # This many faults are shown for each kind of repair.
_KEY_BYTES: Final = 100


class RepairAction(Enum):
    """How to repair a fault."""

    REPLACE = (
        "The data is damaged. If it is from a dump, restore all tables from one consistent dump. A member heals itself "
        "when it finds the damage, if its log or another member has the data. Otherwise, replace it with "
        "`tkv member replace NAME`; if there are no other members, restore a backup."
    )
    COMPLETE = "Let a running restore finish, or restore the whole dump again. Without a dump, add what is missing."
    UPGRADE = "Start this member with the latest release of twistedkv."
    INDEX = "Stop the member, run `DELETE FROM key_revisions` in the database, and start it: it fills the table again."
    TIMES = (
        "Stop the member, run `DELETE FROM revision_times` in the database, and start it. The keys are not affected, "
        "but the times of their revisions so far are lost."
    )
    LEASES = "These keys will never expire. Delete them, or put them again with a new lease."


# These faults may be a result of corruption, and then disappear with its repair.
_LESSER: Final = (
    RepairAction.INDEX,
    RepairAction.TIMES,
    RepairAction.LEASES,
)


class FaultCollector:
    """Collects faults. Only the first few for each repair are kept, because every row may have a fault."""

    def __init__(self) -> None:
        self.count = 0
        self._counts: dict[RepairAction, int] = {}
        self._texts: dict[RepairAction, list[str]] = {}

    def add(self, repair: RepairAction, text: str) -> None:
        """Add a fault, described in one line."""
        self.count += 1
        self._counts[repair] = self._counts.get(repair, 0) + 1
        texts = self._texts.setdefault(repair, [])
        if len(texts) < _SHOWN or repair is RepairAction.COMPLETE:  # The operator needs the whole list of keys.
            texts.append(text)

    def lines(self) -> list[str]:
        """The text for the operator: the faults, each group followed by its repair."""
        is_corrupt = RepairAction.REPLACE in self._texts
        groups: dict[RepairAction, list[str]] = {}
        for repair, texts in self._texts.items():
            advised = RepairAction.REPLACE if is_corrupt and repair in _LESSER else repair
            group = groups.setdefault(advised, [])
            group += [f"- {text}" for text in texts]
            more = self._counts[repair] - len(texts)
            if more:
                group.append(f"- and {more:,} more")
        return [line for repair, group in groups.items() for line in (*group, repair.value)]


def shown(key: bytes) -> str:
    """Format a key for a message: the beginning of a long one, with unprintable bytes escaped."""
    return repr(key[:_KEY_BYTES])[1:] + ("…" if len(key) > _KEY_BYTES else "")
