"""Keeps a record of each restore beside the backups, because a record on a volume would be lost with that volume.

Each restore has a *decision*, which names the restore point for all pods, and an empty object for each pod that has got
its data.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final

from twistedkv.server.backup.store import BackupError, BackupStore

_FOLDER: Final = "restores/"
_DECISION: Final = "plan"  # No pod has this name, because theirs end in a number.


@dataclass(frozen=True, slots=True)
class RestoreDecision:
    """The restore point that the first pod has chosen for all pods."""

    values: str  # The pods and the request for which the decision was made.
    moment: list[str]  # The options of `tkv snapshot restore` that name the restore point exactly.
    time_ms: int  # The time of the restore point.
    has_authority: bool  # Whether the backup has the CA.


class RestoreRecords:
    """The records of one restore. Methods raise :class:`BackupError`, and may block for ever.

    Args:
        release: tells this cluster from others that share the backup store.
    """

    def __init__(self, store: BackupStore, release: str, restore_id: str) -> None:
        self._store = store
        self._prefix = f"{_FOLDER}{release}_{restore_id}_"

    def decision(self) -> RestoreDecision | None:
        """The first pod's decision; None if there is none yet."""
        name = self._prefix + _DECISION
        if self._store.size(name) is None:
            return None
        try:
            return RestoreDecision(**json.loads(b"".join(self._store.read(name))))
        except (ValueError, TypeError) as error:
            raise BackupError(f"{self._store}/{name} is damaged; choose another restore.id") from error

    def save_decision(self, decision: RestoreDecision) -> None:
        """Record the decision. Only the first pod does, and only before any pod has finished."""
        self._store.write(self._prefix + _DECISION, [json.dumps(asdict(decision)).encode()])

    def finish(self, pod: str) -> None:
        """Record that a pod has data, so that it never makes this restore again."""
        if self.unfinished([pod]):
            self._store.write(self._prefix + pod, [b""])

    def unfinished(self, pods: Sequence[str]) -> list[str]:
        """The given pods that have not had data yet."""
        return [pod for pod in pods if self._store.size(self._prefix + pod) is None]
