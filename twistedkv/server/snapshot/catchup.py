"""Keeps the leader's log for each member that gets a snapshot, until that member has caught up.

Copying, sending and installing a snapshot can take minutes, and the member then needs all entries that were written
meanwhile. If the leader had dropped them, it would send the next snapshot, and so on for as long as clients write.

Keeping the log for a fixed time would not help a member whose installation takes longer. A new leader has not kept
these entries, so it may have to send another snapshot.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.logger import Logger

from twistedkv.raft.messages import Role
from twistedkv.raft.node import RaftNode
from twistedkv.raft.progress import ProgressState
from twistedkv.server.persistence.walcompaction import LogHold, WALCompactor

CHECK_S: Final = 1.0
# A member has caught up when it has kept up for this long. At first it may still have many entries to apply.
SETTLED_S: Final = 30.0
# The log is released if a member acknowledges no entry for this long. That includes the installation of its snapshot.
STALLED_S: Final = 600.0

_log = Logger()


@dataclass(eq=False)
class _CatchUp:
    """The progress of one member from a snapshot to the end of the log."""

    hold: LogHold
    settled_s: float = 0.0  # For how long the member has needed only entries that the log keeps anyway.
    stalled_s: float = 0.0  # For how long the member has acknowledged nothing.


@dataclass(eq=False)
class CatchUps:
    """The members that catch up after a snapshot. The log is kept for them, up to the :class:`WALCompactor`'s limit.

    Args:
        later: calls a function after a delay, unless the member stops first.
    """

    node: RaftNode
    compactor: WALCompactor
    later: Callable[..., None]

    def __post_init__(self) -> None:
        self._members: dict[int, _CatchUp] = {}

    def begin(self, member: int) -> None:
        """Keep the log, because a snapshot is about to be made for ``member``."""
        self.end(member)
        self._members[member] = _CatchUp(self.compactor.hold())

    def delivered(self, member: int) -> None:
        """The member has its snapshot. Keep the entries that it lacks, until it has caught up or has stalled."""
        self.later(CHECK_S, self._check, member, self._members[member])

    def end(self, member: int) -> None:
        """Stop keeping the log for ``member``. Does nothing if it is not kept."""
        catch_up = self._members.pop(member, None)
        if catch_up is not None:
            self.compactor.release_hold(catch_up.hold)

    def _check(self, member: int, catch_up: _CatchUp) -> None:
        if self._members.get(member) is not catch_up:
            return  # The member is getting another snapshot, or its catch-up has ended.
        progress = self.node.progress.get(member)
        if progress is None or self.node.role is not Role.LEADER:
            self.end(member)
            return

        # In the other states, the member's log may not yet continue the snapshot.
        is_replicating = progress.state is ProgressState.REPLICATE
        keeps_up = is_replicating and self.compactor.always_keeps_after(progress.match)
        reached = min(progress.match, self.node.commit)  # Another leader may remove later entries from this log.
        has_advanced = is_replicating and reached > catch_up.hold.index
        if has_advanced:
            catch_up.hold.index = reached
        catch_up.settled_s = catch_up.settled_s + CHECK_S if keeps_up else 0.0
        catch_up.stalled_s = 0.0 if has_advanced or keeps_up else catch_up.stalled_s + CHECK_S

        if catch_up.settled_s >= SETTLED_S:
            self.end(member)
        elif catch_up.stalled_s >= STALLED_S:
            _log.warn(
                "{member:x} has acknowledged no entry for {seconds:.0f} s, and may need another snapshot; see its log",
                member=member,
                seconds=STALLED_S,
            )
            self.end(member)
        else:
            self.later(CHECK_S, self._check, member, catch_up)
