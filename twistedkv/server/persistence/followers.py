"""Keeps the leader's log for followers that are behind but make progress, so that a burst causes no snapshot.

A follower that is disconnected or stuck keeps nothing. The limit is that of :class:`WALCompactor`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.server.persistence.walcompaction import WALCompactor

CHECK_S: Final = 1.0
PROGRESS_S: Final = 5.0  # A follower that acknowledges no entry for this long makes no progress.


@dataclass(kw_only=True, eq=False)
class LaggingFollowers:
    """Tells the compactor which entries the followers still need.

    Args:
        connected_since: returns None for a member that is not connected.
        later: calls a function after a delay, unless the member stops first.
    """

    node: RaftNode
    compactor: WALCompactor
    connected_since: Callable[[int], float | None]
    applied_index: Callable[[], int]
    now_s: Callable[[], float]
    later: Callable[..., None]

    def __post_init__(self) -> None:
        self._seen: dict[int, tuple[int, float]] = {}  # The last index of each follower, and when it was first seen.
        self._has_timer = False

    def indexes(self) -> list[int]:
        """The last index of each follower that makes progress, but needs more entries than the log always keeps."""
        node, now_s, seen = self.node, self.now_s(), self._seen
        self._seen = {}
        found = []
        for member, progress in node.progress.items() if node.role is Role.LEADER else ():
            if self.compactor.always_keeps_after(progress.match):
                continue
            index, since_s = seen.get(member, (progress.match, now_s))
            if index != progress.match:
                since_s = now_s
            self._seen[member] = (progress.match, since_s)
            if now_s - since_s < PROGRESS_S and not progress.is_stuck and self.connected_since(member) is not None:
                found.append(progress.match)
        if found and not self._has_timer:
            self._has_timer = True
            self.later(CHECK_S, self._trim)
        return found

    def _trim(self) -> None:
        """Free the entries that are no longer needed, even if nobody writes any more."""
        self._has_timer = False
        self.compactor.trim(self.applied_index())
